//! Buffers the attributes that the creator of a file sets while it still has the file's delegation.
//!
//! tar(1) and `cp -p` set the times, the owner and the mode before they close a file. These changes then
//! share the commit of its size. Another node that asks for the attributes recalls the delegation, and so
//! sees them.

use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use crate::namespace::{Attr, AttrChanges, Command, Inode, Permissions, Time};

/// Further changes of a file are committed one by one.
const CHANGES_MAX: usize = 8;

const SET_ID_BITS: u32 = 0o6000;
const GROUP_BITS: u32 = 0o070;

#[derive(Default)]
pub(crate) struct DeferredAttrs(Mutex<FxHashMap<Inode, DeferredFile>>);

#[derive(Default)]
struct DeferredFile {
    changes: Vec<Deferred>,
    /// Held during a commit, so that an earlier change cannot follow a later one into the log.
    publishing: Arc<Mutex<()>>,
}

#[derive(Clone, Copy)]
struct Deferred {
    changes: AttrChanges,
    at: Time,
    before: Permissions,
}

impl Deferred {
    /// Applies the change, and returns the parts that nothing has superseded. Other nodes can change the file
    /// while this one is expelled.
    fn apply(&self, attr: &mut Attr) -> AttrChanges {
        let mut changes = self.changes;
        if attr.permissions() != self.before {
            changes = AttrChanges { mode: None, uid: None, gid: None, ..changes };
        }
        changes.mtime.take_if(|_| self.at < attr.mtime_set_at);
        attr.mode = changes.mode.unwrap_or(attr.mode);
        attr.uid = changes.uid.unwrap_or(attr.uid);
        attr.gid = changes.gid.unwrap_or(attr.gid);
        attr.atime = changes.atime.unwrap_or(attr.atime);
        attr.ctime = attr.ctime.max(self.at);
        if let Some(mtime) = changes.mtime {
            attr.mtime = mtime;
            attr.mtime_set_at = self.at;
        }
        changes
    }
}

impl DeferredAttrs {
    /// Buffers a change of a file that has the attributes `old`, and returns the new ones. Returns `None` if
    /// the change must be committed at once.
    pub(super) fn insert(&self, old: &Attr, changes: AttrChanges) -> Option<Attr> {
        debug_assert!(changes.size.is_none());
        let deferred = Deferred { changes, at: Time::now().max(old.mtime_set_at), before: old.permissions() };
        let mut new = *old;
        deferred.apply(&mut new);
        // The failure of this node loses the change, which must not give anybody access that it had taken
        // away.
        let restricts_access = old.mode & !new.mode != 0
            || (new.uid != old.uid && old.uid != 0)
            || (new.gid != old.gid && old.mode & GROUP_BITS != 0);
        if restricts_access || new.mode & SET_ID_BITS != 0 {
            return None;
        }
        let mut files = self.0.lock();
        let file = files.entry(old.inode).or_default();
        if file.changes.len() >= CHANGES_MAX {
            return None;
        }
        file.changes.push(deferred);
        Some(new)
    }

    /// Adds the unpublished changes to attributes.
    pub(crate) fn merge(&self, attr: &mut Attr) {
        for change in self.0.lock().get(&attr.inode).into_iter().flat_map(|file| &file.changes) {
            change.apply(attr);
        }
    }

    pub(crate) fn is_dirty(&self, inode: Inode) -> bool {
        self.0.lock().get(&inode).is_some_and(DeferredFile::is_dirty)
    }

    /// Returns the inodes with unpublished changes, and forgets the others.
    pub(super) fn dirty(&self) -> Vec<Inode> {
        let mut files = self.0.lock();
        files.retain(|_, file| file.is_dirty() || Arc::strong_count(&file.publishing) > 1);
        files.iter().filter(|(_, file)| file.is_dirty()).map(|(inode, _)| *inode).collect()
    }

    /// Passes the commands for a file's unpublished changes to `commit`, and then forgets those.
    /// `committed` reads the attributes from the local replica, unless the file has been deleted.
    pub(super) fn publish<E>(
        &self,
        inode: Inode,
        committed: impl FnOnce() -> Option<Attr>,
        commit: impl FnOnce(Vec<Command>) -> Result<(), E>,
    ) -> Result<(), E> {
        let publishing = Arc::clone(&self.0.lock().entry(inode).or_default().publishing);
        let _guard = publishing.lock();
        let changes = self.0.lock().entry(inode).or_default().changes.clone();
        let mut commands = Vec::new();
        if let Some(mut attr) = committed() {
            for change in &changes {
                commands.push(Command::SetAttr { inode, changes: change.apply(&mut attr), now: change.at });
            }
            // These commands must not undo the `ctime` of a later rename or link.
            if changes.last().is_some_and(|last| last.at < attr.ctime) {
                commands.push(Command::SetAttr { inode, changes: AttrChanges::default(), now: attr.ctime });
            }
        }
        commit(commands)?;
        self.0.lock().entry(inode).or_default().changes.drain(..changes.len());
        Ok(())
    }
}

impl DeferredFile {
    fn is_dirty(&self) -> bool {
        !self.changes.is_empty()
    }
}
