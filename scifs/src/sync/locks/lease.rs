//! Withholds grants while this node has no lease. The other members may have expelled it, and granted the
//! same locks to their own processes.
//!
//! The protocol itself continues, so a withheld lock is in the table and in the client's record like any
//! other. Only the process is not told until the lease has been renewed, which proves that the node is still
//! a member.

use super::ids::{LocalOwner, Token};
use super::input::{Conflict, LockError};
use super::pending::Pending;
use super::protocol::Context;
use crate::procedure::mutant;

/// The ID of the lock that serializes the departure of nodes. No inode has it.
///
/// It alone is granted without a lease. A node gives up its lease for good when it asks to be removed, but
/// needs the lock again if it has to repeat its handover. The lock protects no data, and the cluster refuses
/// the handover of a node that it has expelled.
pub const LEAVE_LOCK_ID: u64 = 1 << 62;

/// Asks the driver to report the renewal of the lease, or else to fail the request after a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AwaitLease;

#[derive(Debug, Default)]
pub(super) struct Lease {
    has_lapsed: bool,
    /// In the order in which the requests took effect.
    withheld: Vec<Withheld>,
}

/// A request that has succeeded without a lease.
#[derive(Debug)]
struct Withheld {
    token: Token,
    inode: u64,
    owner: LocalOwner,
    reply: Option<Conflict>,
}

impl Lease {
    pub(super) fn has_lapsed(&self) -> bool {
        self.has_lapsed
    }

    pub(super) fn withheld_count(&self) -> usize {
        self.withheld.len()
    }

    /// Completes a successful request, or withholds its reply.
    pub(super) fn succeed(
        &mut self,
        cx: &mut Context,
        token: Token,
        request: Pending,
        reply: Option<Conflict>,
    ) {
        let Pending { inode, owner, .. } = request;
        // An unlock needs no lease, but must not return before the grant that it has undone.
        let follows_grant = self.withheld.iter().any(|other| other.inode == inode && other.owner == owner);
        let needs_lease = (request.kind.is_some() || follows_grant) && inode != LEAVE_LOCK_ID;
        if needs_lease && self.has_lapsed && !mutant!(cx, GrantWithoutLease) {
            self.withheld.push(Withheld { token, inode, owner, reply });
            cx.upcall(token, AwaitLease);
        } else {
            cx.complete(token, Ok(reply));
        }
    }

    pub(super) fn update(&mut self, cx: &mut Context, is_valid: bool) {
        self.has_lapsed = !is_valid;
        if is_valid {
            for withheld in self.withheld.drain(..) {
                cx.complete(withheld.token, Ok(withheld.reply));
            }
        }
    }

    /// Fails the withheld requests on a file.
    pub(super) fn revoke(&mut self, cx: &mut Context, inode: u64) {
        for withheld in self.withheld.extract_if(.., |withheld| withheld.inode == inode) {
            cx.complete(withheld.token, Err(LockError::Revoked));
        }
    }
}
