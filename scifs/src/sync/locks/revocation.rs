//! Takes away the locks of live processes at an epoch change. `PROTOCOL.md` explains when and why.
//!
//! The client leaves the locks out of its report. It also has the registrar *suspend* the file, which defers
//! all operations on it until the former holders can no longer change any data.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::input::LockError;
use super::manager::DeferredOp;
use super::message::Body;
use super::protocol::{Context, LockProtocol};
use crate::peers::MemberNo;
use crate::sync::common::mutant;

/// The number of `Revoke` inputs for each file that no `Resume` has matched yet.
pub(super) type Revocations = BTreeMap<u64, u32>;

/// The registrar's record of a suspended file.
#[derive(Debug, Default)]
pub(super) struct Suspension {
    awaiting: BTreeSet<MemberNo>,
    pub(super) ops: Vec<DeferredOp>,
}

impl LockProtocol {
    /// Forgets the local locks on a file and fails its requests. The tables end with the epoch, so they need
    /// no message.
    pub(super) fn revoke(&mut self, cx: &mut Context, inode: u64) {
        *self.revocations.entry(inode).or_default() += 1;
        self.local_locks.remove_file(inode);
        let requests = self.pending.iter().filter(|(_, request)| request.inode == inode);
        for token in requests.map(|(token, _)| *token).collect::<Vec<_>>() {
            self.finish(cx, token, Err(LockError::Revoked));
        }
        for withheld in self.lease.withheld.extract_if(.., |withheld| withheld.inode == inode) {
            cx.complete(withheld.token, Err(LockError::Revoked));
        }
    }

    pub(super) fn resume(&mut self, cx: &mut Context, inode: u64) {
        let Entry::Occupied(mut count) = self.revocations.entry(inode) else { return };
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
            cx.send(cx.registrar(inode), Body::Resume { inode });
        }
    }

    /// Suspends the revoked files in a new epoch. Must precede the reports, which let the registrars serve.
    pub(super) fn send_suspensions(&self, cx: &mut Context) {
        if mutant!(cx, DontSuspend) {
            return;
        }
        for &inode in self.revocations.keys() {
            cx.send(cx.registrar(inode), Body::Suspend { inode });
        }
    }

    pub(super) fn on_suspend(&mut self, from: MemberNo, inode: u64) {
        self.suspensions.entry(inode).or_default().awaiting.insert(from);
    }

    pub(super) fn on_resume(&mut self, cx: &mut Context, from: MemberNo, inode: u64) {
        let Entry::Occupied(mut suspension) = self.suspensions.entry(inode) else { return };
        suspension.get_mut().awaiting.remove(&from);
        if suspension.get().awaiting.is_empty() {
            for DeferredOp { requester, op } in suspension.remove().ops {
                self.on_request(cx, requester, inode, op);
            }
        }
    }
}
