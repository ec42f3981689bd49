//! READ and WRITE: direct I/O from read(2) and write(2), page-cache fills, and the writeback of mappings.

use std::sync::Arc;
use std::time::Duration;

use fuser::{ReplyData, ReplyWrite};
use rustix::io::Errno;
use scios::Nanos;
use scios::timer::poll_until;

use crate::fuse::convert::PAGE;
use crate::fuse::reply::Reply;
use crate::fuse::size::extend::{self, WriteRequest};
use crate::fuse::state::{Handle, MountState, PageRead, Pool};
use crate::fuse::workarounds::PendingRead;
use crate::namespace::limits::FILE_BYTES_MAX;
use crate::pager::File;
use crate::services::Services;
use crate::services::errno::pager_errno;

const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Serves read(2). A read that crosses the cached EOF refreshes the size, unless it is delegated to this
/// node.
pub(crate) fn read(
    state: &Arc<MountState>,
    services: Arc<Services>,
    handle: Arc<Handle>,
    offset: u64,
    bytes: u32,
    reply: Reply<ReplyData>,
) {
    let is_within_file = offset.saturating_add(bytes.into()) <= handle.file.size();
    if is_within_file || state.delegations.is_held(handle.inode) && services.cluster.has_lease() {
        return read_range(state, services, handle, offset, bytes, reply);
    }
    state.defer(Pool::Namespace, move |state| match services.metadata.refresh(handle.inode) {
        Ok(_) => read_range(state, services, handle, offset, bytes, reply),
        Err(errno) => reply.error(errno),
    });
}

/// Reads as much of a range as lies within the size that this node knows.
fn read_range(
    state: &Arc<MountState>,
    services: Arc<Services>,
    handle: Arc<Handle>,
    offset: u64,
    bytes: u32,
    reply: Reply<ReplyData>,
) {
    let file = Arc::clone(&handle.file);
    // Sample the layout before the size, so that a truncation in between is detected below.
    let layout = file.generations().runs(offset, bytes as usize);
    let available = move |file: &File| file.size().saturating_sub(offset).min(bytes.into()) as usize;
    let length = available(&file);
    if length == 0 {
        return reply.data(&[]);
    }
    let state = Arc::clone(state);
    let pager = Arc::clone(&services.pager);
    pager.io().read(&file, offset, length, move |result| match result {
        // The pages that a concurrent truncation has discarded have been read as zeros.
        Ok(_) if handle.file.generations().runs(offset, bytes as usize) != layout => {
            state.defer(Pool::Namespace, move |state| read(state, services, handle, offset, bytes, reply));
        }
        Ok(data) => {
            reply.data(&data[..length.min(available(&handle.file))]);
            services.pager.io().recycle_buffer(data);
        }
        Err(error) => reply.error(pager_errno(error)),
    });
}

/// Serves a page fault or a cached read(2). The kernel holds the page lock until it has the reply.
pub(crate) fn fill(
    state: &Arc<MountState>,
    services: Arc<Services>,
    handle: Arc<Handle>,
    offset: u64,
    bytes: u32,
    thread: u32,
    reply: Reply<ReplyData>,
) {
    // Reject multi-page readahead. It would keep one page locked while waiting for the owner of another,
    // which may be waiting for the first. The kernel falls back to reading single pages on demand.
    let read = match u32::try_from(offset / PAGE) {
        Ok(page) if u64::from(bytes) <= PAGE => PageRead { page, thread },
        _ => return reply.error(Errno::AGAIN),
    };
    let is_reader = handle.cached_reader.is_some();
    if is_reader && offset + PAGE > handle.file.size() && state.truncations.is_running(handle.inode) {
        return fill_truncated_page(state, services, handle, read, reply);
    }
    if offset < handle.file.size() {
        return fill_page(state, services, &handle, read, reply);
    }
    state.defer(Pool::Namespace, move |state| match services.metadata.current_size(handle.inode) {
        Ok(size) if offset < size => fill_page(state, services, &handle, read, reply),
        Ok(_) if is_reader => fill_truncated_page(state, services, handle, read, reply),
        // The process gets SIGBUS, as for any access beyond EOF.
        Ok(_) => reply.error(Errno::IO),
        Err(errno) => reply.error(errno),
    });
}

/// Serves a read(2) that a truncation has overtaken. It must not fail, and the kernel checks its size again
/// afterwards. That is lowered before the page is taken, so that no append has to wait for it.
fn fill_truncated_page(
    state: &Arc<MountState>,
    services: Arc<Services>,
    handle: Arc<Handle>,
    read: PageRead,
    reply: Reply<ReplyData>,
) {
    let shared = Arc::clone(state);
    state.lower_cached_size_then(Arc::clone(&handle.file), read, move |lowered| match lowered {
        Ok(()) => fill_page(&shared, services, &handle, read, reply),
        Err(errno) => reply.error(errno),
    });
}

fn fill_page(
    state: &Arc<MountState>,
    services: Arc<Services>,
    handle: &Handle,
    read: PageRead,
    reply: Reply<ReplyData>,
) {
    let file = Arc::clone(&handle.file);
    let pending = match state.page_cache.prefills.on_read(handle.inode, read.page) {
        Ok(pending) => pending,
        Err(error) => {
            tracing::error!(%error, inode = handle.inode, "refused to map a page: cannot stop a prefill of it");
            return reply.error(Errno::IO);
        }
    };
    let reader = handle.cached_reader.is_some().then(|| Arc::clone(state));
    state.page_cache.prepare_fill(&handle.file, move |prepared| match prepared {
        Ok(()) => fetch_page(&services, reader, file, read, pending, reply),
        Err(error) => {
            tracing::error!(
                %error,
                inode = file.inode(),
                "refused to map a page: before Linux 6.16, stores can be lost unless the daemon can open the \
                 file through its mount point; make the file readable for the daemon's user, or run the \
                 program with `scifs exec`"
            );
            reply.error(Errno::IO);
        }
    });
}

/// Replies with a page. `reader` is given if the request may come from read(2).
fn fetch_page(
    services: &Services,
    reader: Option<Arc<MountState>>,
    file: Arc<File>,
    read: PageRead,
    pending: PendingRead,
    reply: Reply<ReplyData>,
) {
    let page = read.page;
    let cluster = Arc::clone(&services.cluster);
    services.pager.io().cache_fault(&Arc::clone(&file), page, reply.started(), move |result| {
        if let (Ok(data), Some(state)) = (&result, reader) {
            // The pager repeats a granted page even without a lease. After a stall, the request may be for
            // one that the guard has dropped, and that other nodes have changed since they expelled this one.
            let margin = state.config.failure_timeout / 10;
            let may_be_expelled = Nanos::monotonic().since(cluster.lease_until()) > margin;
            let may_pass_eof =
                u64::from(page) >= file.size() / PAGE && state.cached_reads.may_be_oversized(file.inode());
            if may_be_expelled || may_pass_eof {
                // The page stays locked meanwhile, so any invalidation of it still follows the reply.
                let data = data.to_vec();
                let send = move |lowered: Result<(), Errno>| {
                    let is_member =
                        !may_be_expelled || poll_until(LEASE_POLL_INTERVAL, margin, || cluster.has_lease());
                    reply.send(if is_member { lowered.map(|()| data) } else { Err(Errno::IO) });
                    drop(pending);
                };
                return if may_pass_eof {
                    state.lower_cached_size_then(file, read, send)
                } else {
                    state.probe.spawn(|| send(Ok(())))
                };
            }
        }
        // This runs under the shard lock, so a prefill that starts from now on sees the page as cached.
        drop(pending);
        match result {
            Ok(data) => reply.data(data),
            Err(error) => {
                tracing::warn!(%error, page, "failed to fetch a mapped page");
                reply.error(Errno::IO);
            }
        }
    });
}

/// Accepts writeback of dirty mapped pages. Never blocks: an invalidation may be waiting with locks held.
///
/// The kernel picks any writable handle for writeback, so a fence on `fh` does not fail the request.
pub(crate) fn write_back(state: &MountState, fh: u64, offset: u64, data: &[u8], reply: Reply<ReplyWrite>) {
    reply.send(state.handles.get_live(fh).and_then(|handle| {
        state
            .incarnations
            .latest()?
            .pager
            .io()
            .write_back(&handle.file, offset, data)
            .map_err(pager_errno)?;
        state.mtimes.touch(handle.inode);
        Ok(data.len())
    }));
}

/// Serves write(2).
pub(crate) fn write(
    state: &Arc<MountState>,
    services: Arc<Services>,
    request: WriteRequest,
    mut data: Vec<u8>,
) {
    let file = Arc::clone(&request.handle.file);
    // The kernel derives the offset of an append from `i_size`, which may be stale. A failed truncation even
    // leaves it at the maximum.
    let offset = if request.append { file.size() } else { request.offset };
    let capacity = FILE_BYTES_MAX.saturating_sub(offset);
    if capacity == 0 && !data.is_empty() {
        return request.reply.send(Err(Errno::FBIG));
    }
    data.truncate(usize::try_from(capacity).unwrap_or(usize::MAX));
    let end = offset + data.len() as u64;
    let changes_mode = request.clear_setid && services.metadata.is_setid(file.inode());
    // Sample the layout before the size, so that a truncation in between is detected below.
    let layout = file.generations().runs(offset, data.len());
    if request.append || end > file.size() || changes_mode {
        return extend::write(state, services, request, data);
    }
    state.mtimes.touch(file.inode());
    let state = Arc::clone(state);
    let pager = Arc::clone(&services.pager);
    pager.io().write_returning_buffer(&file, offset, data, move |result, data| {
        let file = &request.handle.file;
        // A concurrent truncation may have discarded part of the data, so repeat the write after it.
        // Repeating it in any other case could overwrite newer data.
        if result.is_ok() && (end > file.size() || file.generations().runs(offset, data.len()) != layout) {
            return extend::write(&state, services, request, data);
        }
        request.reply.send(result.map(|()| data.len()).map_err(pager_errno));
    });
}
