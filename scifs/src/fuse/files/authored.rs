//! Files whose author this node is: nobody else has them open, so it makes them longer without asking anybody, and has the cluster
//! know later. While an authorship is closed nothing grows that way: who closes it finds the size that is to be told.

use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use rustc_hash::FxHashMap;

use super::Inner;
use super::present::{PAGES_MAX, Present};
use crate::namespace::limits::WROTE_MAX;
use crate::namespace::{Command, Inode, Wrote};

#[derive(Debug, Default)]
struct Authorship {
    is_author: bool,
    is_growing: bool,
    closed: u32,
}

impl Authorship {
    fn is_idle(&self) -> bool {
        !self.is_author && !self.is_growing && self.closed == 0
    }
}

#[derive(Debug, Default)]
pub(super) struct Authored {
    files: Mutex<FxHashMap<Inode, Authorship>>,
    changed: Condvar,
}

impl Authored {
    /// The cluster has made this node a file's author. `is_still`: whether that is so by what the node has applied.
    pub(super) fn begin(&self, inode: Inode, is_still: impl FnOnce() -> bool) {
        let mut files = self.files.lock();
        // Who has closed it tells the cluster that this node is its author no longer.
        if files.get(&inode).is_none_or(|file| file.closed == 0) && is_still() {
            files.entry(inode).or_default().is_author = true;
        }
    }

    pub(super) fn is_author(&self, inode: Inode) -> bool {
        self.files.lock().get(&inode).is_some_and(|file| file.is_author)
    }

    pub(super) fn all(&self) -> Vec<Inode> {
        self.files.lock().iter().filter(|(_, file)| file.is_author).map(|(inode, _)| *inode).collect()
    }

    /// The membership is over, and with it what was said of authors.
    pub(super) fn end_all(&self) {
        self.files.lock().retain(|_, file| {
            file.is_author = false;
            !file.is_idle()
        });
    }

    /// Nothing if the growth in progress doesn't end.
    pub(super) fn close(&self, inode: Inode) -> Option<Closed<'_>> {
        let mut files = self.files.lock();
        files.entry(inode).or_default().closed += 1;
        let is_growing =
            |files: &mut FxHashMap<_, Authorship>| files.get(&inode).is_some_and(|file| file.is_growing);
        let waited = self.changed.wait_while_for(&mut files, is_growing, PAGES_MAX);
        drop(files);
        let closed = Closed { authored: self, inode };
        (!waited.timed_out()).then_some(closed)
    }

    fn change(&self, inode: Inode, change: impl FnOnce(&mut Authorship)) {
        let mut files = self.files.lock();
        if let Some(file) = files.get_mut(&inode) {
            change(file);
            if file.closed > 0 {
                self.changed.notify_all();
            }
            if file.is_idle() {
                files.remove(&inode);
            }
        }
    }
}

/// Nothing grows by itself as long as this is there.
pub(super) struct Closed<'a> {
    authored: &'a Authored,
    inode: Inode,
}

impl Closed<'_> {
    fn end_authorship(&self) {
        self.authored.change(self.inode, |file| file.is_author = false);
    }
}

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        self.authored.change(self.inode, |file| file.closed -= 1);
    }
}

/// The one write at a time by which the author makes a file longer.
pub(super) struct Growth {
    inner: Arc<Inner>,
    inode: Inode,
}

impl Growth {
    pub(super) fn begin(inner: &Arc<Inner>, inode: Inode) -> Option<Self> {
        let mut files = inner.authored.files.lock();
        let file =
            files.get_mut(&inode).filter(|file| file.is_author && !file.is_growing && file.closed == 0)?;
        file.is_growing = true;
        Some(Self { inner: Arc::clone(inner), inode })
    }
}

impl Drop for Growth {
    fn drop(&mut self) {
        self.inner.authored.change(self.inode, |file| file.is_growing = false);
    }
}

impl Inner {
    /// Whether the cluster doesn't know all that this node has written of the file.
    pub(super) fn is_untold(&self, inode: Inode) -> bool {
        self.written.is_untold(inode) || self.has_untold_size(inode)
    }

    pub(super) fn has_untold_size(&self, inode: Inode) -> bool {
        self.files.get(inode).is_some_and(|file| file.untold_size().is_some())
    }

    /// The cluster may have made this node the file's author, which it can be only if no other node has the file open.
    pub(super) fn begin_authorship(&self, present: &Present, inode: Inode, is_open_elsewhere: bool) {
        if self.authored.is_author(inode) || !present.names.is_author(inode) {
            return;
        }
        if is_open_elsewhere {
            self.end_authorship(present, &[inode]);
        } else {
            self.authored.begin(inode, || present.names.is_author(inode));
        }
    }

    /// Has the cluster know what this node has written. It stays the files' author, if it is.
    pub(super) fn tell_written(&self, present: &Present, inodes: &[Inode]) {
        for inodes in inodes.chunks(WROTE_MAX) {
            let files = inodes.iter().map(|inode| self.wrote(present, *inode, true)).collect();
            self.tell(present, files);
        }
    }

    /// As `tell_written`, and it is their author no longer, whatever comes of telling. Waits for writes by which they grow.
    pub(super) fn end_authorship(&self, present: &Present, inodes: &[Inode]) {
        for inodes in inodes.chunks(WROTE_MAX) {
            let closed: Vec<_> = inodes.iter().filter_map(|inode| self.authored.close(*inode)).collect();
            let files = closed.iter().map(|closed| self.wrote(present, closed.inode, false)).collect();
            self.tell(present, files);
            closed.iter().for_each(Closed::end_authorship);
        }
    }

    fn wrote(&self, present: &Present, inode: Inode, stays: bool) -> Wrote {
        let nothing = (present.cluster.applied(), 0);
        let (index, size) = self.files.get(inode).and_then(|file| file.untold_size()).unwrap_or(nothing);
        Wrote { inode, written: self.written.get(inode), size, index, stays }
    }

    /// What can't be told now is told again.
    fn tell(&self, present: &Present, files: Vec<Wrote>) {
        let Some(member) = present.names.member().filter(|_| !files.is_empty()) else { return };
        if let Err(error) = present.names.run(&Command::Wrote { member, files: files.clone() }) {
            return tracing::debug!(%error, "the cluster could not be told what was written");
        }
        for wrote in files {
            if let Some(written) = wrote.written {
                self.written.told(wrote.inode, written);
            }
            if let Some(file) = self.files.get(wrote.inode).filter(|_| wrote.size > 0) {
                present.told_size(&file, wrote.size);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_was_made_an_author_and_is_none_any_more_does_not_begin() {
        let authored = Authored::default();
        let closed = authored.close(7);
        authored.begin(7, || true);
        assert!(!authored.is_author(7), "somebody tells the cluster that it is none");
        drop(closed);
        authored.begin(7, || false);
        assert!(!authored.is_author(7));
        authored.begin(7, || true);
        assert_eq!(authored.all(), [7]);
        authored.close(7).unwrap().end_authorship();
        assert!(authored.files.lock().is_empty());
    }
}
