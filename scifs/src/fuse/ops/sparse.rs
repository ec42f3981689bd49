//! Sparse files: fallocate(2), SEEK_DATA and SEEK_HOLE.

use std::ops::Range;
use std::sync::Arc;

use fuser::{FallocateFlags, ReplyEmpty, Whence};
use rustix::io::Errno;

use crate::fuse::convert::PAGE;
use crate::fuse::inodes::Goal;
use crate::fuse::reply::Reply;
use crate::fuse::size::extend;
use crate::fuse::state::{Handle, MountState, Pool};
use crate::namespace::Inode;
use crate::namespace::limits::FILE_BYTES_MAX;
use crate::replication::ReplicationError;
use crate::services::Services;
use crate::services::blocking::block_on;
use crate::services::errno::{namespace_errno, pager_errno, replication_errno};

/// Holes below 2 MiB are zeroed page by page. Larger ones change the layout, which frees their memory.
const ZEROED_PAGES_MAX: u64 = 511;

const KEEP_SIZE: FallocateFlags = FallocateFlags::FALLOC_FL_KEEP_SIZE;

pub(crate) fn fallocate(
    state: &Arc<MountState>,
    services: Arc<Services>,
    handle: Arc<Handle>,
    offset: u64,
    bytes: u64,
    mode: FallocateFlags,
    reply: Reply<ReplyEmpty>,
) {
    let Some(end) = offset.checked_add(bytes).filter(|end| *end <= FILE_BYTES_MAX) else {
        return reply.error(Errno::FBIG);
    };
    state.mtimes.touch(handle.inode);
    let pool = if handle.file.is_replicated() { Pool::Replicate } else { Pool::Invalidate };
    state.defer(pool, move |state| {
        let mut reached = 0;
        let result = apply_mode(&services, &handle, offset..end, mode, &mut reached);
        // As in ext4, the size covers what a failed call has allocated, so that a truncation frees it.
        let size = if result.is_ok() { end } else { reached };
        if !mode.difference(KEEP_SIZE).is_empty() {
            drop_edges(state, &handle, offset..end);
        }
        if size == 0 || mode.contains(KEEP_SIZE) {
            return reply.send(result);
        }
        let inodes = Arc::clone(&state.inodes);
        extend::to_size(state, services, handle.inode, size, reply.id(), move |done| {
            match result.and(done) {
                // If the reply raised the size, the kernel would zero the range that it adds.
                Ok(()) => {
                    inodes.when_reached(handle.node(), [Goal::Covers(end), Goal::Mappable(end)], |ready| {
                        reply.send(ready)
                    })
                }
                Err(errno) => reply.error(errno),
            }
        });
    });
}

/// Drops the first and the last page of a zeroed range, once the kernel has zeroed its own copies of them. It
/// may have read those after a later write of another node.
fn drop_edges(state: &MountState, handle: &Handle, range: Range<u64>) {
    let page_cache = Arc::clone(&state.page_cache);
    let (inode, node) = (handle.inode, handle.node());
    state.inodes.spawn(move |_| {
        if page_cache.await_lock(node).is_ok() {
            for edge in [range.start, range.end].into_iter().filter(|edge| !edge.is_multiple_of(PAGE)) {
                page_cache.drop_page(inode, edge / PAGE);
            }
        }
    });
}

/// Sets `reached` to the end of the last page that may have been allocated.
fn apply_mode(
    services: &Services,
    handle: &Handle,
    range: Range<u64>,
    mode: FallocateFlags,
    reached: &mut u64,
) -> Result<(), Errno> {
    let zero =
        || zero(services, handle, range.start, range.end.min(services.metadata.attr(handle.inode)?.size));
    match mode.difference(KEEP_SIZE) {
        operation if operation.is_empty() => {}
        // PUNCH_HOLE is valid only together with KEEP_SIZE.
        FallocateFlags::FALLOC_FL_PUNCH_HOLE if mode.contains(KEEP_SIZE) => return zero(),
        FallocateFlags::FALLOC_FL_ZERO_RANGE => zero()?,
        _ => return Err(Errno::OPNOTSUPP),
    }
    allocate(services, handle, range, reached)?;
    if !handle.file.is_replicated() {
        return Ok(());
    }
    match services.replicator.sync(handle.inode) {
        // Like a write, this succeeds while nodes are missing. `scifs status` lists the file, and a sync
        // fails.
        Ok(()) | Err(ReplicationError::TooFewNodes) => Ok(()),
        Err(error) => Err(replication_errno(handle.inode, error)),
    }
}

/// Gives the holes in a byte range memory.
fn allocate(services: &Services, handle: &Handle, range: Range<u64>, reached: &mut u64) -> Result<(), Errno> {
    let page_of = |at: u64| u32::try_from(at / PAGE).map_err(|_| Errno::FBIG);
    // A truncation on another node must not leave the new pages in a discarded segment.
    services.metadata.refresh(handle.inode)?;
    let pages = page_of(range.start)?..=page_of(range.end.saturating_sub(1))?;
    let holes = services.pager.queries().unallocated_pages(&handle.file, pages).map_err(pager_errno)?;
    let replicas = services.namespace.read(|namespace| namespace.replicas().wanted(handle.inode));
    services.capacity.allocate(&handle.file, holes, replicas.max(1), |last| {
        *reached = range.end.min((u64::from(last) + 1) * PAGE);
    })
}

/// Zeroes a byte range and frees the pages that it covers completely.
fn zero(services: &Services, handle: &Handle, offset: u64, end: u64) -> Result<(), Errno> {
    if offset >= end {
        return Ok(());
    }
    let first = offset.next_multiple_of(PAGE);
    let last = end / PAGE * PAGE;
    if first > last {
        // The range lies within one page.
        return write_zeros(services, handle, offset, end);
    }
    write_zeros(services, handle, offset, first)?;
    // Never round up, even at EOF: another process may be appending to the same page.
    write_zeros(services, handle, last, end)?;
    let count = (last - first) / PAGE;
    let first_page = u32::try_from(first / PAGE).map_err(|_| Errno::FBIG)?;
    let count_32 = u32::try_from(count).map_err(|_| Errno::FBIG)?;
    if count > ZEROED_PAGES_MAX {
        return punch(services, handle.inode, first_page, count_32);
    }
    if count == 0 {
        return Ok(());
    }
    match block_on(&services.pager, |done| {
        services.pager.io().zero(&handle.file, first_page..first_page + count_32, done)
    }) {
        // Zeroing needs memory, whereas a layout change does not.
        Err(Errno::NOSPC) => punch(services, handle.inode, first_page, count_32),
        zeroed => zeroed,
    }
}

/// Discards pages through a layout change and waits until every user of the file has applied it.
fn punch(services: &Services, inode: Inode, first_page: u32, pages: u32) -> Result<(), Errno> {
    let index = services.metadata.discard_pages(inode, first_page, pages)?;
    services.namespace.barrier_for_file(index, inode).map(drop).map_err(namespace_errno)
}

/// Zeroes part of one page. This works even when memory is full, since punching holes is a way to free it.
fn write_zeros(services: &Services, handle: &Handle, from: u64, to: u64) -> Result<(), Errno> {
    if from >= to {
        return Ok(());
    }
    block_on(&services.pager, |done| {
        services.pager.io().zero_past_eof(&handle.file, from, (to - from) as usize, done)
    })
}

pub(crate) fn seek(services: &Services, handle: &Handle, offset: u64, whence: Whence) -> Result<u64, Errno> {
    let size = services.metadata.attr(handle.inode)?.size;
    if offset >= size {
        return Err(Errno::NXIO);
    }
    let page_of = |at: u64| u32::try_from(at / PAGE).map_err(|_| Errno::NXIO);
    let page = page_of(offset)?;
    let last = page_of(size - 1)?;
    // The result is never before the starting offset.
    let position = |page: u64| offset.max(page * PAGE);
    match whence {
        Whence::Data => {
            match services.pager.queries().next_data(&handle.file, page, last).map_err(pager_errno)? {
                Some(page) => Ok(position(u64::from(page))),
                None => Err(Errno::NXIO),
            }
        }
        // Every file has an implicit hole at EOF.
        Whence::Hole => {
            let hole = services.pager.queries().next_hole(&handle.file, page, last).map_err(pager_errno)?;
            Ok(position(hole).min(size))
        }
    }
}
