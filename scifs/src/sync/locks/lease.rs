//! Withholds grants while this node has no lease. The other members may have expelled it, and granted the
//! same locks to their own processes.
//!
//! The protocol itself continues, so a withheld lock is in the table and in the client's record like any
//! other. Only the process is not told until the lease has been renewed, which proves that the node is still
//! a member.

use super::ids::{LocalOwner, Token};
use super::input::Conflict;
use super::pending::Pending;
use super::protocol::{Context, LockProtocol};
use crate::sync::common::mutant;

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
    pub(super) has_lapsed: bool,
    /// In the order in which the requests took effect.
    pub(super) withheld: Vec<Withheld>,
}

/// A request that has succeeded without a lease.
#[derive(Debug)]
pub(super) struct Withheld {
    pub(super) token: Token,
    pub(super) inode: u64,
    owner: LocalOwner,
    reply: Option<Conflict>,
}

impl LockProtocol {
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
        let follows_grant =
            self.lease.withheld.iter().any(|other| other.inode == inode && other.owner == owner);
        let needs_lease = (request.kind.is_some() || follows_grant) && inode != LEAVE_LOCK_ID;
        if needs_lease && self.lease.has_lapsed && !mutant!(cx, GrantWithoutLease) {
            self.lease.withheld.push(Withheld { token, inode, owner, reply });
            cx.upcall(token, AwaitLease);
        } else {
            cx.complete(token, Ok(reply));
        }
    }

    pub(super) fn on_lease(&mut self, cx: &mut Context, is_valid: bool) {
        self.lease.has_lapsed = !is_valid;
        if is_valid {
            for withheld in self.lease.withheld.drain(..) {
                cx.complete(withheld.token, Ok(withheld.reply));
            }
        }
    }
}
