//! Records a node's write intents, and the pages of replicated files that it has dirtied.
//!
//! This is the state that the replication engine shares with write requests. It uses no threads or I/O.

use roaring::RoaringBitmap;
use rustc_hash::FxHashMap;

#[derive(Clone, Debug, Default)]
pub struct WriteLedger {
    /// The files that have or need a write intent.
    files: FxHashMap<u64, FileWrites>,
    /// The files whose intent has not been requested from the cluster yet.
    wanted: Vec<u64>,
    unflushed_pages: u64,
}

/// A file with a write intent. It may have no dirty pages, in which case a flush ends the intent.
#[derive(Clone, Copy, Debug)]
pub struct DirtyFile {
    pub inode: u64,
    pub pages: u64,
}

#[derive(Clone, Debug, Default)]
struct FileWrites {
    intent: Intent,
    permits: usize,
    /// The pages that got write access since the last flush began.
    dirty: RoaringBitmap,
    flushing: Option<RoaringBitmap>,
    /// The pages that were flushed without ending the intent. No cut of the file has listed them yet.
    uncut: RoaringBitmap,
    cut: Option<JoinedCut>,
}

/// This node's part in a cut of one file.
#[derive(Clone, Debug)]
struct JoinedCut {
    /// The log index of the coordinator's claim.
    since: u64,
    is_frozen: bool,
    /// The pages that the coordinator has been told about.
    taken: RoaringBitmap,
}

/// The result of [`WriteLedger::take_for_cut`].
#[derive(Debug, PartialEq, Eq)]
pub struct CutPages {
    pub pages: Vec<u32>,
    /// The first page that did not fit.
    pub next: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Intent {
    #[default]
    None,
    Requested,
    /// Committed at this log index.
    Held(u64),
}

/// Permits and write intents.
impl WriteLedger {
    /// Counts a permit for a replicated file. Returns false if this node holds no intent for it or is frozen.
    pub fn try_count_permit(&mut self, inode: u64) -> bool {
        let Some(file) = self.files.get_mut(&inode) else { return false };
        let may_write = matches!(file.intent, Intent::Held(_)) && !file.is_frozen();
        if may_write {
            file.permits += 1;
        }
        may_write
    }

    pub fn release_permit(&mut self, inode: u64) {
        if let Some(file) = self.files.get_mut(&inode) {
            file.permits -= 1;
        }
    }

    /// Requests the intent for a write that has got no permit.
    pub fn on_write_held(&mut self, inode: u64) {
        // The commit of the cut would end an intent that began now, without this node noticing.
        if !self.files.get(&inode).is_some_and(FileWrites::is_frozen) {
            self.request_intent(inode);
        }
    }

    fn request_intent(&mut self, inode: u64) {
        let intent = &mut self.files.entry(inode).or_default().intent;
        if *intent == Intent::None {
            *intent = Intent::Requested;
            self.wanted.push(inode);
        }
    }

    pub fn has_intent_requests(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Returns up to `max` files whose intents the caller must commit.
    pub fn take_intent_requests(&mut self, max: usize) -> Vec<u64> {
        let count = self.wanted.len().min(max);
        self.wanted.drain(..count).collect()
    }

    /// Records the log index at which intents were committed, or that this failed.
    pub fn on_intents(&mut self, inodes: &[u64], index: Option<u64>) {
        for inode in inodes {
            self.files.entry(*inode).or_default().intent = index.map_or(Intent::None, Intent::Held);
        }
    }
}

/// Dirty pages.
impl WriteLedger {
    /// Records write access to a page.
    pub fn mark_dirty(&mut self, inode: u64, page: u32) {
        // The request may have been admitted before the file became replicated.
        self.request_intent(inode);
        if self.files.entry(inode).or_default().dirty.insert(page) {
            self.unflushed_pages += 1;
        }
    }

    /// Counts the pages that are dirty or being flushed. A page that is both counts twice.
    pub fn unflushed_pages(&self) -> u64 {
        self.unflushed_pages
    }

    /// Iterates over the pages that the next flush of a file would take.
    pub fn dirty_pages(&self, inode: u64) -> impl Iterator<Item = u32> {
        self.files.get(&inode).into_iter().flat_map(|file| &file.dirty)
    }

    pub fn is_flushing(&self, inode: u64) -> bool {
        self.files.get(&inode).is_some_and(|file| file.flushing.is_some())
    }

    /// Takes a file's dirty pages for a flush. Returns `None` while another flush is running.
    pub fn begin_flush(&mut self, inode: u64) -> Option<RoaringBitmap> {
        if self.is_flushing(inode) {
            return None;
        }
        let file = self.files.entry(inode).or_default();
        Some(file.flushing.insert(std::mem::take(&mut file.dirty)).clone())
    }

    /// Returns whether a page is dirty or being flushed.
    pub fn is_unflushed(&self, inode: u64, page: u32) -> bool {
        self.files.get(&inode).is_some_and(|file| {
            file.dirty.contains(page) || file.flushing.as_ref().is_some_and(|pages| pages.contains(page))
        })
    }

    /// Returns whether a file has writes that a failure of this node would roll back.
    pub fn needs_flush(&self, inode: u64) -> bool {
        self.files.get(&inode).is_some_and(|file| {
            let is_flushing = file.flushing.as_ref().is_some_and(|pages| !pages.is_empty());
            let is_in_cut = file.cut.as_ref().is_some_and(|cut| !cut.taken.is_empty());
            !file.dirty.is_empty() || is_flushing || !file.uncut.is_empty() || is_in_cut
        })
    }

    /// Returns the files that need a flush.
    pub fn dirty_files(&self) -> Vec<DirtyFile> {
        self.files.iter().map(|(&inode, file)| DirtyFile { inode, pages: file.dirty.len() }).collect()
    }

    /// Ends a flush. After a failure, its pages are dirty again.
    ///
    /// If the file is now clean, this gives up its intent, and returns the log index of the intent that the
    /// caller must remove from the namespace. An earlier flush may have failed to remove one, so the caller
    /// passes what the namespace had before this call as `recorded`.
    pub fn end_flush(&mut self, inode: u64, succeeded: bool, recorded: Option<u64>) -> Option<u64> {
        let file = self.take_flush(inode, succeeded)?;
        file.uncut.clear();
        if !file.is_clean() {
            return None;
        }
        match self.files.remove(&inode)?.intent {
            Intent::Held(since) => Some(since),
            _ => recorded,
        }
    }

    /// Works like `end_flush`, but leaves the intent to a later flush or cut. `flushed` has the pages that a
    /// cut must list, or is `None` after a failure.
    pub fn end_flush_keeping_intent(&mut self, inode: u64, flushed: Option<&RoaringBitmap>) {
        if let Some(file) = self.take_flush(inode, flushed.is_some())
            && let Some(flushed) = flushed
        {
            file.uncut |= flushed;
        }
        self.remove_if_unused(inode);
    }
}

/// Cuts of single files. `replication/CUTS.md` describes the protocol.
impl WriteLedger {
    /// Takes part in the cut that began at log index `since`, after leaving any earlier one. With `freeze`,
    /// holds back the file's write requests until the cut is left.
    pub fn join_cut(&mut self, inode: u64, since: u64, freeze: bool) {
        let joined = &mut self.files.entry(inode).or_default().cut;
        let cut = joined.get_or_insert(JoinedCut { since, is_frozen: false, taken: RoaringBitmap::new() });
        cut.is_frozen |= freeze;
    }

    /// Returns the log index at which the joined cut of a file began.
    pub fn joined_cut(&self, inode: u64) -> Option<u64> {
        Some(self.files.get(&inode)?.cut.as_ref()?.since)
    }

    /// Returns whether a write to a file, or the commit of its intent, is in progress.
    pub fn is_writing(&self, inode: u64) -> bool {
        self.files.get(&inode).is_some_and(|file| file.permits > 0 || file.intent == Intent::Requested)
    }

    /// Hands up to `pages_max` flushed pages, from page `from` on, to a cut. Returns `None` if it has been
    /// left.
    pub fn take_for_cut(&mut self, inode: u64, since: u64, from: u32, pages_max: usize) -> Option<CutPages> {
        let file = self.files.get_mut(&inode)?;
        let cut = file.cut.as_mut().filter(|cut| cut.since == since)?;
        let mut uncut = file.uncut.range(from..);
        let pages: RoaringBitmap = uncut.by_ref().take(pages_max).collect();
        let next = uncut.next();
        file.uncut -= &pages;
        cut.taken |= &pages;
        Some(CutPages { pages: pages.iter().collect(), next })
    }

    /// Leaves a cut that has ended. The caller must then retry the parked requests.
    ///
    /// `has_intent` tells whether the namespace still has this node's intent. The commit of a cut ends it.
    pub fn leave_cut(&mut self, inode: u64, has_intent: bool) {
        let Some(file) = self.files.get_mut(&inode) else { return };
        let Some(cut) = file.cut.take() else { return };
        if has_intent || !cut.is_frozen {
            file.uncut |= cut.taken;
        } else if file.intent != Intent::Requested {
            file.intent = Intent::None;
        }
        if !file.dirty.is_empty() || !file.uncut.is_empty() {
            self.request_intent(inode);
        }
        self.remove_if_unused(inode);
    }
}

impl WriteLedger {
    /// Ends a flush, and returns the file's state.
    fn take_flush(&mut self, inode: u64, succeeded: bool) -> Option<&mut FileWrites> {
        let file = self.files.get_mut(&inode)?;
        let flushed = file.flushing.take().unwrap_or_default();
        self.unflushed_pages -= flushed.len() + file.dirty.len();
        if !succeeded {
            file.dirty |= flushed;
        }
        self.unflushed_pages += file.dirty.len();
        Some(file)
    }

    fn remove_if_unused(&mut self, inode: u64) {
        if self.files.get(&inode).is_some_and(|file| file.is_clean() && file.intent == Intent::None) {
            self.files.remove(&inode);
        }
    }
}

impl FileWrites {
    fn is_frozen(&self) -> bool {
        self.cut.as_ref().is_some_and(|cut| cut.is_frozen)
    }

    /// Returns whether nothing needs the file's intent.
    fn is_clean(&self) -> bool {
        self.dirty.is_empty()
            && self.uncut.is_empty()
            && self.permits == 0
            && self.intent != Intent::Requested
            && self.flushing.is_none()
            && self.cut.is_none()
    }
}
