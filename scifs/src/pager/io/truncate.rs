//! Discards page state after a truncation, hole punch or deletion.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use scios::limits::PAGE_BYTES;

use crate::coherence::{Mode, PageId, SegmentId};
use crate::namespace::Layout;
use crate::pager::dispatch::Dispatcher;
use crate::pager::error::PagerError;
use crate::pager::file::{File, FileTable, generation_of, page_range, segment, segments};
use crate::pager::limits::SHARDS;
use crate::pager::shard::{DeferredActions, Shards, shard_of};

/// Installs the layout and size that a file has as of Raft log index `index`.
pub(crate) fn apply_layout(
    dispatcher: &Arc<Dispatcher>,
    file: &File,
    layout: &Layout,
    (index, size): (u64, u64),
) {
    // Shrink before the layout changes and grow after it, so that a write to a range that was truncated and
    // extended again always lands in the new generation.
    if size < file.size() {
        file.update_size(index, size);
    }
    if dispatcher.shards().snapshot().exists.load(Ordering::SeqCst) && file.layout() != *layout {
        let is_discarded = |page: &PageId| layout.generation(page.index) > generation_of(*page);
        dispatcher.with_each_shard(|shard| shard.preserve_discarded(file.inode(), is_discarded));
    }
    let (before, changes) = file.relayout(layout);
    file.update_size(index, size);
    if changes.is_empty() {
        return;
    }
    let (mut dropped, mut truncated) = (Vec::new(), Vec::new());
    for (generation, pages) in changes.iter().flat_map(|(first, last)| before.runs(*first..=*last)) {
        let segment = segment(file.inode(), generation);
        let page = |index| PageId { segment, index };
        if layout.has(generation) {
            truncated.push(page(*pages.start())..=page(*pages.end()));
        } else {
            dropped.push(segment..=segment);
        }
    }
    discard(dispatcher, &dropped, &truncated);
}

/// Forgets the `dropped` segments, and retries the requests for them and for the `truncated` pages.
pub(crate) fn discard(
    dispatcher: &Arc<Dispatcher>,
    dropped: &[RangeInclusive<SegmentId>],
    truncated: &[RangeInclusive<PageId>],
) {
    dispatcher.with_each_shard(|shard| {
        dropped.iter().for_each(|segments| shard.forget(segments.clone(), None));
        truncated.iter().for_each(|pages| shard.retry_truncated(pages.clone()));
    });
}

/// Fails the requests for a deleted file and frees its frames.
pub(crate) fn delete(dispatcher: &Arc<Dispatcher>, files: &FileTable, inode: u64) {
    if dispatcher.shards().snapshot().exists.load(Ordering::SeqCst) {
        dispatcher.with_each_shard(|shard| shard.preserve_discarded(inode, |_| true));
    }
    let file = files.remove(inode);
    file.iter().for_each(|file| file.mark_deleted());
    dispatcher.run(|deferred| {
        for index in 0..SHARDS {
            dispatcher
                .shards()
                .with(index, deferred, |shard| shard.forget(segments(inode), Some(PagerError::Deleted)));
        }
        // Do not wait for the last reference to be dropped, or the next write could still find memory full.
        file.iter().for_each(|file| file.reset());
    });
}

/// Zeroes the page tail at `offset` in place if the page cache holds the page writable, since the kernel will
/// not release it during a truncation. Returns the number of bytes that the caller must still zero.
pub(crate) fn zero_cached_tail(shards: &Shards, file: &File, offset: u64) -> usize {
    let from = (offset % PAGE_BYTES as u64) as usize;
    let Some((index, _)) = page_range(offset, 1).filter(|_| from > 0) else {
        return 0;
    };
    let page = file.page(index);
    shards.with(shard_of(page), &mut DeferredActions::default(), |shard| {
        let is_cached = shard.is_cached(page, Mode::Write);
        if is_cached {
            shard.create_twin(file, page);
        }
        if is_cached && file.zero_tail(page, offset) {
            file.set_tail_truncation(offset);
            0
        } else {
            PAGE_BYTES - from
        }
    })
}
