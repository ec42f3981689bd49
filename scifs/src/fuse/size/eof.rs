//! Ensures that the bytes beyond EOF read as zeros once a file grows over them.
//!
//! Writes within the file do not take the resize lock, so one that races with a truncation can leave data in
//! the last page, beyond the new EOF. An extension therefore first zeroes the rest of that page. Later pages
//! belong to a new layout generation and start out as zeros.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;

use super::resize::AttemptError;
use crate::coherence::limits::EXTENT_PAGES;
use crate::fuse::convert::PAGE;
use crate::namespace::{FileInfo, Inode};
use crate::pager::{File, PagerError, PendingWrite};
use crate::services::Services;
use crate::services::blocking::{PagerCallback, block_on, block_on_or_cancel, start};

const EXTENT_BYTES: u64 = EXTENT_PAGES as u64 * PAGE;

/// Refreshes a file that is about to be written or extended over the range that `range_for` computes from its
/// size. If that lies beyond EOF, first discards what an expelled member may have appended.
pub(super) fn refresh_for_extension(
    services: &Services,
    inode: Inode,
    range_for: impl Fn(u64) -> Range<u64>,
) -> Result<(Arc<File>, FileInfo), Errno> {
    let (file, info) = services.metadata.refresh(inode)?;
    // Only truncate(2) gets here without a fenced descriptor. It must not zero part of a restored page.
    if services.namespace.read(|namespace| namespace.replicas().is_restoring(inode)) {
        return Err(Errno::BUSY);
    }
    let eof = info.attr.size;
    let range = range_for(info.attr.size);
    if !info.has_suspended_delegation || range.end <= eof {
        return Ok((file, info));
    }
    // The member probably has the last page too. An extension that must fail shall not discard its data.
    let last_page = eof / PAGE * PAGE..eof.next_multiple_of(PAGE);
    if !last_page.is_empty() && (range.start > last_page.start || range.end < last_page.end) {
        block_on(&services.pager, |done| services.pager.io().read(&file, last_page.start, 1, done))?;
    }
    services.metadata.discard_pages(inode, 0, 0)?;
    services.metadata.refresh(inode)
}

/// Prepares the range after `eof` to become a hole in the file.
pub(super) fn prepare_hole(
    services: &Services,
    file: &Arc<File>,
    eof: u64,
    timeout: Duration,
) -> Result<(), AttemptError> {
    let bytes = (eof.next_multiple_of(PAGE) - eof) as usize;
    zero_tail(eof, timeout, |done| services.pager.io().zero_past_eof(file, eof, bytes, done))?;
    Ok(reset_lost_pages(services, file, eof)?)
}

/// Runs `zero` if `eof` lies within a page, and cancels it on timeout.
pub(super) fn zero_tail(
    eof: u64,
    timeout: Duration,
    zero: impl FnOnce(PagerCallback<()>) -> Option<PendingWrite>,
) -> Result<(), AttemptError> {
    if !eof.is_multiple_of(PAGE) {
        block_on_or_cancel(timeout, zero).ok_or(AttemptError::Stalled(None))??;
    }
    Ok(())
}

/// Replaces pages beyond `eof` that were marked lost when their home failed, although they held no data. Only
/// the extent that contains `eof` can be affected: later ones have no home in this generation.
pub(super) fn reset_lost_pages(services: &Services, file: &Arc<File>, eof: u64) -> Result<(), Errno> {
    let boundary = eof.next_multiple_of(PAGE);
    if boundary.is_multiple_of(EXTENT_BYTES) || services.cluster.view().absent.is_empty() {
        return Ok(());
    }
    let timeout = services.pager.patience().for_operations();
    match start(|done| services.pager.io().read(file, boundary, 1, done)).recv_timeout(timeout) {
        Ok(Err(PagerError::Lost)) => discard_from(services, file, boundary),
        _ => Ok(()),
    }
}

/// Discards all pages from `boundary` on, which must be page-aligned and at or beyond EOF.
pub(super) fn discard_from(services: &Services, file: &File, boundary: u64) -> Result<(), Errno> {
    let first = u32::try_from(boundary / PAGE).map_err(|_| Errno::FBIG)?;
    services.metadata.discard_pages(file.inode(), first, 0).map(drop)
}

/// Removes the data that a failed write left beyond `eof`. Whole pages are discarded rather than zeroed,
/// because the write may have failed for lack of memory.
pub(super) fn roll_back(
    services: &Services,
    file: &Arc<File>,
    eof: u64,
    written: Range<u64>,
) -> Result<(), Errno> {
    let boundary = eof.next_multiple_of(PAGE);
    if written.end > boundary {
        discard_from(services, file, boundary)?;
    }
    let tail = written.start.max(eof)..written.end.min(boundary);
    if tail.is_empty() {
        return Ok(());
    }
    block_on(&services.pager, |done| {
        services.pager.io().zero_past_eof(file, tail.start, (tail.end - tail.start) as usize, done)
    })
}
