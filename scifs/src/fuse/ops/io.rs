//! READ and WRITE: direct I/O from read(2) and write(2), and the writeback of mappings.

use std::sync::Arc;

use fuser::{ReplyData, ReplyWrite};
use rustix::io::Errno;

use crate::fuse::convert::PAGE;
use crate::fuse::inodes::Goal;
use crate::fuse::reply::Reply;
use crate::fuse::size::extend::{self, WriteRequest};
use crate::fuse::state::{Handle, MountState, Pool};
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
    let is_within_file = offset.saturating_add(bytes.into()) <= handle.file.size();
    if is_within_file || state.delegations.is_held(handle.inode) && services.cluster.has_lease() {
        return read_mappable(state, services, handle, offset, bytes, reply);
    }
    state.defer(Pool::Namespace, move |state| match services.metadata.refresh(handle.inode) {
        Ok(_) => read_mappable(state, services, handle, offset, bytes, reply),
        Err(errno) => reply.error(errno),
    });
}

/// Reads a range once mappings can reach it too. The caller may go on to use it through one, even if the
/// append that has added it has not returned yet.
fn read_mappable(
    state: &Arc<MountState>,
    services: Arc<Services>,
    handle: Arc<Handle>,
    offset: u64,
    bytes: u32,
    reply: Reply<ReplyData>,
) {
    let end = handle.file.size().min(offset.saturating_add(bytes.into()));
    let shared = Arc::clone(state);
    state.inodes.when_reached(handle.node(), [Goal::Mappable(end)], move |ready| match ready {
        Ok(()) => read_range(&shared, services, handle, offset, end.saturating_sub(offset) as u32, reply),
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
    pager.io().read(&file, offset, length, move |result| {
        let data = match result {
            Ok(data) => data,
            Err(error) => return reply.error(pager_errno(error)),
        };
        // The file may shrink now, and grow again over bytes that were read as zeros.
        let length = length.min(available(&handle.file));
        let inode = handle.inode;
        let is_confirmed = handle.file.doubts().are_settled();
        let finish = move |state: &Arc<MountState>, services: Arc<Services>, reply: Reply<ReplyData>| {
            if handle.file.generations().runs(offset, bytes as usize) == layout {
                reply.data(&data[..length.min(available(&handle.file))]);
                services.pager.io().recycle_buffer(data);
            } else {
                // The pages that a concurrent truncation has discarded have been read as zeros.
                state
                    .defer(Pool::Namespace, move |state| read(state, services, handle, offset, bytes, reply));
            }
        };
        if is_confirmed {
            return finish(&state, services, reply);
        }
        state.defer(Pool::Namespace, move |state| match services.metadata.refresh(inode) {
            Ok(_) => finish(state, services, reply),
            Err(errno) => reply.error(errno),
        });
    });
}

/// Accepts writeback of dirty mapped pages. Never blocks: an invalidation may be waiting with locks held.
///
/// The kernel picks any writable handle for writeback, so a fence on `fh` does not fail the request.
pub(crate) fn write_back(state: &MountState, fh: u64, offset: u64, data: &[u8], reply: Reply<ReplyWrite>) {
    reply.send(state.handles.get_live(fh).and_then(|handle| {
        let services = state.incarnations.latest()?;
        debug_assert!(offset.is_multiple_of(PAGE), "a store dirties its whole page");
        for (page, offset) in data.chunks(PAGE as usize).zip((offset..).step_by(PAGE as usize)) {
            let trusted =
                state.inodes.table.with(handle.node(), |record| record.belief.trusted_bytes(offset));
            let bytes = &page[..page.len().min(trusted.unwrap_or(PAGE) as usize)];
            if !bytes.is_empty() {
                services.pager.io().write_back(&handle.file, offset, bytes).map_err(pager_errno)?;
            }
        }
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
    // The kernel derives the offset of an append from `i_size`, which may be stale.
    let offset = if request.append { file.size() } else { request.offset };
    let capacity = FILE_BYTES_MAX.saturating_sub(offset);
    if capacity == 0 && !data.is_empty() {
        return request.finish(Err(Errno::FBIG));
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
        request.finish(result.map(|()| data.len()).map_err(pager_errno));
    });
}
