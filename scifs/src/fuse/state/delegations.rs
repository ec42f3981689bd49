//! The size delegations held by this node.
//!
//! The namespace delegates a file's size to a node that is the only one to have it open. The holder appends
//! without contacting the cluster and publishes the size later. Pausing a delegation keeps the size stable
//! while it is published or changed under the resize lock.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustc_hash::FxHashMap;

use crate::namespace::Inode;

#[derive(Debug, Default)]
struct Delegation {
    is_held: bool,
    /// It has been held since the file was created, so no other node has seen the file.
    is_original: bool,
    is_appending: bool,
    pauses: u32,
}

impl Delegation {
    fn end(&mut self) {
        self.is_held = false;
        self.is_original = false;
    }

    fn is_idle(&self) -> bool {
        !self.is_held && !self.is_appending && self.pauses == 0
    }
}

#[derive(Debug, Default)]
pub(crate) struct Delegations {
    files: Mutex<FxHashMap<Inode, Delegation>>,
    changed: Condvar,
}

impl Delegations {
    /// Starts using a delegation, provided that `is_granted` confirms it against the local replica.
    pub(crate) fn accept(&self, inode: Inode, is_granted: impl FnOnce() -> bool) {
        let mut files = self.files.lock();
        // A thread that has paused the delegation may be returning it.
        if files.get(&inode).is_none_or(|file| file.pauses == 0) && is_granted() {
            files.entry(inode).or_default().is_held = true;
        }
    }

    /// Records that the delegation came with the creation of the file, if it is still held.
    pub(crate) fn mark_original(&self, inode: Inode) {
        self.update(inode, |file| file.is_original = file.is_held);
    }

    pub(super) fn is_original(&self, inode: Inode) -> bool {
        self.files.lock().get(&inode).is_some_and(|file| file.is_original)
    }

    pub(crate) fn is_held(&self, inode: Inode) -> bool {
        self.files.lock().get(&inode).is_some_and(|file| file.is_held)
    }

    pub(crate) fn inodes(&self) -> Vec<Inode> {
        self.files.lock().iter().filter(|(_, file)| file.is_held).map(|(inode, _)| *inode).collect()
    }

    /// Drops all delegations, which do not outlive an incarnation.
    pub(crate) fn clear(&self) {
        self.files.lock().retain(|_, file| {
            file.end();
            !file.is_idle()
        });
    }

    /// Starts an append under the delegation. Returns `None` if it is not held, is paused or is in use.
    pub(crate) fn begin_append(self: &Arc<Self>, inode: Inode) -> Option<AppendGuard> {
        let mut files = self.files.lock();
        let file =
            files.get_mut(&inode).filter(|file| file.is_held && !file.is_appending && file.pauses == 0)?;
        file.is_appending = true;
        Some(AppendGuard { delegations: Arc::clone(self), inode })
    }

    /// Prevents new appends and waits for the current one. Returns `None` on timeout.
    pub(crate) fn pause(&self, inode: Inode, timeout: Duration) -> Option<DelegationPause<'_>> {
        let mut files = self.files.lock();
        files.entry(inode).or_default().pauses += 1;
        let is_appending =
            |files: &mut FxHashMap<_, Delegation>| files.get(&inode).is_some_and(|file| file.is_appending);
        let waited = self.changed.wait_while_for(&mut files, is_appending, timeout);
        drop(files);
        let pause = DelegationPause { delegations: self, inode };
        (!waited.timed_out()).then_some(pause)
    }

    fn update(&self, inode: Inode, update: impl FnOnce(&mut Delegation)) {
        let mut files = self.files.lock();
        if let Some(file) = files.get_mut(&inode) {
            update(file);
            if file.pauses > 0 {
                self.changed.notify_all();
            }
            if file.is_idle() {
                files.remove(&inode);
            }
        }
    }
}

/// Prevents delegated appends to a file until it is dropped.
pub(crate) struct DelegationPause<'a> {
    delegations: &'a Delegations,
    inode: Inode,
}

impl DelegationPause<'_> {
    pub(crate) fn inode(&self) -> Inode {
        self.inode
    }

    pub(crate) fn relinquish(&self) {
        self.delegations.update(self.inode, Delegation::end);
    }
}

impl Drop for DelegationPause<'_> {
    fn drop(&mut self) {
        self.delegations.update(self.inode, |file| file.pauses -= 1);
    }
}

/// Marks a delegated append as in progress. There is at most one per file.
pub(crate) struct AppendGuard {
    delegations: Arc<Delegations>,
    inode: Inode,
}

impl Drop for AppendGuard {
    fn drop(&mut self) {
        self.delegations.update(self.inode, |file| file.is_appending = false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paused_or_recalled_delegation_is_not_accepted() {
        let delegations = Delegations::default();
        let pause = delegations.pause(7, Duration::from_secs(60));
        delegations.accept(7, || true);
        assert!(!delegations.is_held(7), "the delegation is being returned");
        drop(pause);
        delegations.accept(7, || false);
        assert!(!delegations.is_held(7));
        delegations.accept(7, || true);
        assert_eq!(delegations.inodes(), [7]);
        delegations.pause(7, Duration::from_secs(60)).unwrap().relinquish();
        assert!(delegations.files.lock().is_empty());
    }
}
