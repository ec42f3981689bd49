//! Takes away the locks of live processes at an epoch change. `PROTOCOL.md` explains when and why.
//!
//! The client leaves the locks out of its report. It also has the registrar *suspend* the file, which defers
//! all operations on it until the former holders can no longer change any data.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::message::Body;
use super::protocol::Context;
use crate::procedure::mutant;

/// The number of `Revoke` inputs for each file that no `Resume` has matched yet.
#[derive(Debug, Default)]
pub(super) struct Revocations(BTreeMap<u64, u32>);

impl Revocations {
    pub(super) fn add(&mut self, inode: u64) {
        *self.0.entry(inode).or_default() += 1;
    }

    pub(super) fn resume(&mut self, cx: &mut Context, inode: u64) {
        let Entry::Occupied(mut count) = self.0.entry(inode) else { return };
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
        for &inode in self.0.keys() {
            cx.send(cx.registrar(inode), Body::Suspend { inode });
        }
    }
}
