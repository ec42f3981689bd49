//! Moves page data between messages and frames, and releases the frames of pages that have left.
//!
//! A long run is stored with one system call, which avoids a page fault and zeroing for each new frame. Short
//! runs are copied, because they usually return to frames that are still allocated.

use std::ops::Range;
use std::sync::Arc;

use scios::limits::PAGE_BYTES;
use smallvec::smallvec;

use super::ShardContext;
use crate::coherence::{Body, Effect, Grant, Input, MapperId, Message, Mode, PageId};
use crate::failpoint::{self, Step};
use crate::pager::file::{File, Frames, Run, coalesce, inode_of};
use crate::pager::limits::{LENT_PAGES_MIN, SPARE_FRAMES_MAX, SPARE_FRAMES_STEP};
use crate::pager::net::wire;
use crate::pager::request::ReceivedPage;

static ZEROS: [u8; ZERO_PAGES * PAGE_BYTES] = [0; ZERO_PAGES * PAGE_BYTES];
const ZERO_PAGES: usize = 16;

/// The run length from which one system call is cheaper than copying each page.
const BATCH_PAGES_MIN: usize = 4;

/// The pages of the current engine step that `fill_batch` has already handled.
#[derive(Debug, Default)]
pub(super) struct Filled {
    pages: Range<u32>,
    /// Whether the pages were granted read-only, so that their frames still equal the payload.
    read_only: bool,
}

pub(super) fn is_read_grant(input: &Input) -> bool {
    let Input::Message { message: Message { body: Body::Grant(Grant { mode, .. }), .. }, .. } = input else {
        return false;
    };
    *mode == Mode::Read
}

impl<'a> ShardContext<'a> {
    pub(super) fn file(&mut self, page: PageId) -> Option<Arc<File>> {
        self.open_file(page).cloned()
    }

    /// Returns the page's file, creating it if needed.
    pub(super) fn open_file(&mut self, page: PageId) -> Option<&Arc<File>> {
        let inode = inode_of(page);
        if self.file.as_ref().is_none_or(|file| file.inode() != inode) {
            self.file = self.env.files.get_or_create(inode).ok();
        }
        self.file.as_ref()
    }

    /// Returns the page's file without creating it.
    pub(super) fn existing_file(&mut self, page: PageId) -> Option<&Arc<File>> {
        let inode = inode_of(page);
        if self.file.as_ref().is_none_or(|file| file.inode() != inode) {
            self.file = self.env.files.get(inode);
        }
        self.file.as_ref()
    }

    /// Performs the `Fill` or `Zero` effects of a step up front if they form a run. This is safe because such
    /// a page had no local data that an earlier effect could read.
    pub(super) fn fill_batch(&mut self, effects: &[Effect], read_only: bool) {
        self.filled = Filled::default();
        for effect in effects {
            if let Effect::Fill { page } | Effect::Zero { page } = effect
                && let Some(file) = self.existing_file(*page)
            {
                file.clear_poison(*page);
            }
        }
        if self.payload.is_some_and(|(_, body)| !wire::poison_flags(body).is_empty())
            || self.postpone_store(effects)
            || effects.len() < BATCH_PAGES_MIN
        {
            return;
        }
        let mut stores = effects.iter().filter_map(|effect| match effect {
            Effect::Fill { page } => Some((*page, true)),
            Effect::Zero { page } => Some((*page, false)),
            _ => None,
        });
        let Some((first, in_payload)) = stores.next() else { return };
        let follows = |((page, from_payload), n): &((PageId, bool), u32)| {
            first.offset_in_extent(*n) == Some(*page) && *from_payload == in_payload
        };
        let pages = 1 + stores.zip(1..).take_while(follows).count();
        let Some(file) = self.file(first).filter(|_| pages >= BATCH_PAGES_MIN) else { return };
        let zero = |at: usize| {
            let page = PageId { index: first.index + at as u32, ..first };
            file.fill(page, &ZEROS[..ZERO_PAGES.min(pages - at) * PAGE_BYTES])
        };
        let is_stored = match in_payload {
            true => self.payload_bytes(first, pages).is_some_and(|bytes| file.fill(first, bytes)),
            false => (0..pages).step_by(ZERO_PAGES).all(zero),
        };
        if is_stored {
            self.env.metrics.pages_received.add(if in_payload { pages as u64 } else { 0 });
            self.filled =
                Filled { pages: first.index..first.index + pages as u32, read_only: read_only && in_payload };
        }
    }

    /// Postpones storing a single page that has exactly one waiter. The fast path then creates and maps the
    /// frame in one call, and the FUSE path replies straight from the payload.
    fn postpone_store(&mut self, effects: &[Effect]) -> bool {
        let Some((page, in_payload)) = single_waiter_fill(effects) else { return false };
        let bytes = if in_payload { self.payload_bytes(page, 1) } else { Some(&ZEROS[..PAGE_BYTES]) };
        let (Some(bytes), Some(file)) = (bytes, self.open_file(page)) else { return false };
        let reserved = file.memory().populate_from_reserve(u64::from(page.index)).is_ok();
        if reserved {
            self.env.metrics.pages_received.add(u64::from(in_payload));
            self.unstored = Some((page, bytes));
            self.filled = Filled { pages: page.index..page.index + 1, read_only: false };
        }
        reserved
    }

    /// Stores the page postponed by `postpone_store`, unless its waiter has done so.
    pub(super) fn store_received_page(&mut self) {
        if let Some((page, bytes)) = self.unstored.take()
            && let Some(file) = self.file(page)
        {
            drop(ReceivedPage::new(&file, page, bytes));
        }
    }

    pub(super) fn zero(&mut self, page: PageId) {
        self.zeroed = Some(page);
        if !self.filled.pages.contains(&page.index) {
            self.store(page, &ZEROS[..PAGE_BYTES]);
        }
    }

    pub(super) fn fill(&mut self, page: PageId) {
        if self.filled.pages.contains(&page.index) {
            return;
        }
        match self.payload_bytes(page, 1) {
            Some(bytes) => {
                self.env.metrics.pages_received.increment();
                self.store(page, bytes);
            }
            // The sender's copy is poisoned.
            None => {
                self.store(page, &ZEROS[..PAGE_BYTES]);
                self.file(page).iter().for_each(|file| file.poison(page));
            }
        }
    }

    fn store(&mut self, page: PageId, bytes: &[u8]) {
        let Some(file) = self.file(page) else { return };
        match file.memory().populate_from_reserve(page.index.into()) {
            Ok(_) => file.store(page, 0, bytes, Step::Store),
            Err(_) => file.poison(page),
        }
    }

    /// Returns the page's bytes in the payload if they equal its frame. The payload is still in the CPU
    /// cache, and reading it avoids faulting in the frame.
    pub(super) fn unchanged_payload(&self, page: PageId) -> Option<&'a [u8]> {
        let unchanged = self.filled.read_only && self.filled.pages.contains(&page.index);
        if unchanged { self.payload_bytes(page, 1) } else { None }
    }

    fn payload_bytes(&self, first: PageId, pages: usize) -> Option<&'a [u8]> {
        let (start, body) = self.payload?;
        let skipped = first.index.checked_sub(start.index)? as usize;
        if wire::poison_flags(body).iter().skip(skipped).take(pages).any(|flag| *flag != 0) {
            return None;
        }
        let offset = skipped * PAGE_BYTES;
        body.get(offset..offset + pages * PAGE_BYTES).filter(|_| start.segment == first.segment)
    }

    /// Collects the payload of an outgoing message from frames and the staging buffer. Returns `None` if a
    /// frame is inaccessible.
    pub(super) fn gather(&mut self, message: &Message) -> Option<Frames> {
        self.open_file(message.page);
        let file = self.file.as_ref().filter(|_| !failpoint::fails(Step::Gather))?;
        let (zeros, staging) = (&self.env.zeros, &self.shard.staging);
        let run = Run { first: message.page, pages: message.run };
        let mut frames = if staging.is_empty() {
            file.gather(run.first, run.pages, zeros)?
        } else {
            let frame = |page: PageId| match staging.get(page).filter(|_| file.is_current(page)) {
                Some(bytes) => Some(smallvec![bytes.clone()]),
                None => file.gather(page, 1, zeros),
            };
            run.iter().map(frame).collect::<Option<Vec<Frames>>>()?.into_iter().flatten().collect()
        };
        if run.iter().any(|page| file.is_poisoned(page)) {
            frames.extend(run.iter().map(|page| self.env.flags[usize::from(file.is_poisoned(page))].clone()));
        }
        // The frames of a strict grant do not change while the requester can accept it ("Stable frames" in
        // coherence/PROTOCOL.md). The staging buffer is reused at once.
        if let [whole] = frames.as_mut_slice()
            && run.pages >= LENT_PAGES_MIN
            && !file.is_lazy()
            && run.iter().all(|page| staging.get(page).is_none())
        {
            *whole = file.memory().lend(whole.clone());
        }
        self.env.metrics.pages_sent.add(run.pages.into());
        Some(frames)
    }

    pub(super) fn free(&mut self, page: PageId) {
        // Do not recreate a deleted file.
        if let Some(file) = self.existing_file(page) {
            // Readahead in a lazy file takes no pages from other nodes, so it need not back off.
            match file.is_lazy() {
                true => file.readahead().on_invalidated(page.index),
                false => file.readahead().on_page_lost(page.index),
            }
            if file.memory().is_resident(page.index.into()) {
                self.freed.push(page);
            }
        }
    }

    /// Moves the freed frames to the spare list, since a contended page is likely to return soon.
    pub(crate) fn retire_freed_frames(&mut self) {
        if self.freed.is_empty() {
            return;
        }
        for page in std::mem::take(&mut self.freed) {
            self.shard.spare.push(page);
        }
        let spare = self.shard.spare.len();
        if spare > 2 * SPARE_FRAMES_MAX {
            // The reclaim thread is falling behind, possibly because it needs these frames.
            self.release_spare(spare - SPARE_FRAMES_STEP);
        } else if spare > SPARE_FRAMES_MAX + SPARE_FRAMES_STEP {
            self.env.reclaim.request_trim();
        }
    }

    pub(crate) fn spare_frames(&self) -> usize {
        self.shard.spare.len()
    }

    /// Returns the indices at which a file has frames although the pages have left.
    pub(crate) fn spare_frames_of(&self, file: &File) -> Vec<u32> {
        let pages = self.shard.spare.iter().filter(|page| inode_of(*page) == file.inode());
        pages.filter(|page| self.is_unused(*page) && file.is_current(*page)).map(|page| page.index).collect()
    }

    fn is_unused(&self, page: PageId) -> bool {
        self.engine().is_none_or(|engine| engine.page(page).is_none())
    }

    /// Shrinks the spare list to `keep` entries, oldest first, and returns the number removed. A frame is
    /// only released if its page has not returned.
    pub(crate) fn release_spare(&mut self, keep: usize) -> usize {
        let excess = self.shard.spare.len().saturating_sub(keep);
        let oldest: Vec<PageId> = (0..excess).map_while(|_| self.shard.spare.pop()).collect();
        for run in coalesce(oldest.into_iter().filter(|page| self.is_unused(*page)).collect::<Vec<_>>()) {
            if let Some(file) = self.env.files.get(inode_of(run.first)) {
                file.release(run.first, run.pages.into());
            }
        }
        excess
    }
}

/// Matches a step that only fills one page, installs it for one waiting fault and sends acks. Returns the
/// page, and whether its data is in the payload rather than zeros.
fn single_waiter_fill(effects: &[Effect]) -> Option<(PageId, bool)> {
    let (mut filled, mut installed) = (None, 0);
    for effect in effects {
        match effect {
            Effect::Fill { page } if filled.is_none() => filled = Some((*page, true)),
            Effect::Zero { page } if filled.is_none() => filled = Some((*page, false)),
            Effect::Install { mapper: MapperId::VM | MapperId::FILE, token: Some(_), .. } => installed += 1,
            Effect::Send { message, .. } if !message.body.carries_pages() => {}
            _ => return None,
        }
    }
    filled.filter(|_| installed == 1)
}
