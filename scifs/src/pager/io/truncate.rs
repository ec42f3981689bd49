//! Discards page state after a truncation, hole punch or deletion.

use std::ops::RangeInclusive;
use std::sync::Arc;

use scios::limits::PAGE_BYTES;

use crate::coherence::{Mode, PageId, SegmentId};
use crate::namespace::Layout;
use crate::pager::dispatch::Dispatcher;
use crate::pager::error::PagerError;
use crate::pager::file::{File, LayoutChange, generation_of, pages_in_generation, segment, segments};
use crate::pager::limits::SHARDS;
use crate::pager::shard::{DeferredActions, Shards, shard_of};

/// The layout and any growth were not installed, because an inline revocation has not ended in time.
#[derive(Debug, PartialEq, Eq)]
pub struct LayoutBusy;

/// Installs the layout and size that a file has as of Raft log index `index`.
pub(crate) fn apply_layout(
    dispatcher: &Arc<Dispatcher>,
    file: &File,
    layout: &Layout,
    index: u64,
    size: u64,
) -> Result<(), LayoutBusy> {
    // Shrink before the layout changes and grow after it, so that a write to a range that was truncated and
    // extended again always lands in the new generation.
    if size < file.size() {
        file.cached_size().update(index, size);
    }
    let change = change_layout(dispatcher, file, layout)?;
    file.cached_size().update(index, size);
    let Some(LayoutChange { before, ranges }) = change else { return Ok(()) };
    if ranges.is_empty() {
        return Ok(());
    }

    let mut dropped = Vec::new();
    let mut truncated = Vec::new();
    for (first, last) in ranges {
        for (generation, indexes) in before.runs(first..=last) {
            if layout.has(generation) {
                truncated.push(pages_in_generation(file.inode(), generation, &indexes));
            } else {
                let segment = segment(file.inode(), generation);
                dropped.push(segment..=segment);
            }
        }
    }
    discard(dispatcher, &dropped, &truncated);
    Ok(())
}

/// Frees the frames that a layout makes stale, unless the file already has that layout or a newer one.
fn change_layout(
    dispatcher: &Arc<Dispatcher>,
    file: &File,
    layout: &Layout,
) -> Result<Option<LayoutChange>, LayoutBusy> {
    if file.generations().has_layout(layout) {
        return Ok(None);
    }
    if dispatcher.shards().snapshot().exists() {
        let is_discarded = |page: &PageId| layout.generation(page.index) > generation_of(*page);
        dispatcher.with_each_shard(|shard| shard.snapshot().preserve_discarded(file.inode(), is_discarded));
    }
    // An invalidation completes only if this node answers the kernel's pending READ. After the change, that
    // READ may need a remote page, whose grant the invalidating receive thread could never process.
    let _no_revocations = file.kernel().block_inline_revocations().ok_or(LayoutBusy)?;
    Ok(file.frames().apply_layout(layout))
}

pub(crate) fn discard_generations(dispatcher: &Arc<Dispatcher>, inode: u64, dropped: &[RangeInclusive<u32>]) {
    let dropped: Vec<_> =
        dropped.iter().map(|range| segment(inode, *range.start())..=segment(inode, *range.end())).collect();
    discard(dispatcher, &dropped, &[]);
}

/// Forgets the `dropped` segments, and retries the requests for them and for the `truncated` pages.
fn discard(
    dispatcher: &Arc<Dispatcher>,
    dropped: &[RangeInclusive<SegmentId>],
    truncated: &[RangeInclusive<PageId>],
) {
    for segments in dropped {
        dispatcher.shards().mark_dropped(segments.clone());
    }
    dispatcher.with_each_shard(|shard| {
        for segments in dropped {
            shard.lifecycle().forget(segments.clone(), None);
        }
        for pages in truncated {
            shard.lifecycle().retry_truncated(pages.clone());
        }
    });
}

/// Fails the requests for a deleted file and frees its frames.
pub(crate) fn delete(dispatcher: &Arc<Dispatcher>, inode: u64) {
    let shards = dispatcher.shards();
    if shards.snapshot().exists() {
        dispatcher.with_each_shard(|shard| shard.snapshot().preserve_discarded(inode, |_| true));
    }
    let file = shards.files().remove(inode);
    if let Some(file) = &file {
        file.mark_deleted();
    }
    dispatcher.run(|deferred| {
        for index in 0..SHARDS {
            shards.with(index, deferred, |shard| {
                shard.lifecycle().forget(segments(inode), Some(PagerError::Deleted))
            });
        }
        // Do not wait for the last reference to be dropped, or the next write could still find memory full.
        if let Some(file) = &file {
            file.reset();
        }
    });
}

/// Zeroes the page tail at `offset` in place if the page cache holds the page writable, since the kernel will
/// not release it during a truncation. Returns the number of bytes that the caller must still zero.
pub(super) fn zero_cached_tail(shards: &Shards, file: &File, offset: u64) -> usize {
    let from = (offset % PAGE_BYTES as u64) as usize;
    let Ok(index) = u32::try_from(offset / PAGE_BYTES as u64) else { return 0 };
    if from == 0 {
        return 0;
    }
    let page = file.page(index);
    shards.with(shard_of(page), &mut DeferredActions::default(), |shard| {
        if shard.pages().is_cached(page, Mode::Write) {
            // The zeros must reach the other copies of a lazy page like any other store.
            shard.twins().create(file, page);
            if file.frames().zero_tail(page, offset) {
                return 0;
            }
        }
        PAGE_BYTES - from
    })
}
