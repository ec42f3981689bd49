//! READ and WRITE: direct I/O from read(2) and write(2), page-cache fills, and the writeback of mappings.

use std::sync::Arc;

use fuser::{ReplyData, ReplyWrite};
use rustix::io::Errno;

use crate::fuse::convert::PAGE;
use crate::fuse::reply::Reply;
use crate::fuse::size::extend::{self, WriteRequest};
use crate::fuse::state::{Handle, MountState, Pool};
use crate::fuse::workarounds::PendingRead;
use crate::namespace::limits::FILE_BYTES_MAX;
use crate::pager::File;
use crate::services::Services;
use crate::services::errno::pager_errno;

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
    let available = move |size: u64| size.saturating_sub(offset).min(bytes.into()) as usize;
    let size = handle.file.size();
    let is_delegated = || state.delegations.is_held(handle.inode) && services.cluster.has_lease();
    if available(size) == bytes as usize || is_delegated() {
        return read_range(&services, &handle, offset, available(size), reply);
    }
    state.defer(Pool::Namespace, move |_| match services.metadata.current_size(handle.inode) {
        Ok(size) => read_range(&services, &handle, offset, available(size), reply),
        Err(errno) => reply.error(errno),
    });
}

fn read_range(services: &Services, handle: &Handle, offset: u64, bytes: usize, reply: Reply<ReplyData>) {
    if bytes == 0 {
        return reply.data(&[]);
    }
    let pager = Arc::clone(&services.pager);
    services.pager.io().read(&handle.file, offset, bytes, move |result| match result {
        Ok(data) => {
            reply.data(&data);
            pager.io().recycle_buffer(data);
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
    reply: Reply<ReplyData>,
) {
    // Reject multi-page readahead. It would keep one page locked while waiting for the owner of another,
    // which may be waiting for the first. The kernel falls back to reading single pages on demand.
    let page = match u32::try_from(offset / PAGE) {
        Ok(page) if u64::from(bytes) <= PAGE => page,
        _ => return reply.error(Errno::AGAIN),
    };
    if offset < handle.file.size() {
        return fill_page(state, services, &handle, page, reply);
    }
    state.defer(Pool::Namespace, move |state| match services.metadata.current_size(handle.inode) {
        // A read(2) that a truncation has overtaken must not fail. The kernel checks the size again afterwards.
        Ok(size) if offset < size || handle.cached_reader.is_some() => {
            fill_page(state, services, &handle, page, reply)
        }
        // The process gets SIGBUS, as for any access beyond EOF.
        Ok(_) => reply.error(Errno::IO),
        Err(errno) => reply.error(errno),
    });
}

fn fill_page(
    state: &Arc<MountState>,
    services: Arc<Services>,
    handle: &Handle,
    page: u32,
    reply: Reply<ReplyData>,
) {
    let file = Arc::clone(&handle.file);
    let pending = match state.page_cache.prefills.on_read(handle.inode, page) {
        Ok(pending) => pending,
        Err(error) => {
            tracing::error!(%error, inode = handle.inode, "refused to map a page: cannot stop a prefill of it");
            return reply.error(Errno::IO);
        }
    };
    let reader = handle.cached_reader.is_some().then(|| Arc::clone(state));
    state.page_cache.prepare_fill(&handle.file, move |prepared| match prepared {
        Ok(()) => fetch_page(&services, reader, file, page, pending, reply),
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
    page: u32,
    pending: PendingRead,
    reply: Reply<ReplyData>,
) {
    services.pager.io().cache_fault(&Arc::clone(&file), page, reply.started(), move |result| {
        if let (Ok(data), Some(state)) = (&result, reader)
            && u64::from(page) >= file.size() / PAGE
            && state.cached_reads.may_be_oversized(file.inode())
        {
            // The page stays locked meanwhile, so any invalidation of it still follows the reply.
            let data = data.to_vec();
            return state.lower_cached_size_then(file, move |lowered| {
                reply.send(lowered.map(|()| data));
                drop(pending);
            });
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
