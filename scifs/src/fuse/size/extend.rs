//! Operations that may extend a file: writes beyond EOF, O_APPEND writes and fallocate(2).

use std::sync::Arc;
use std::time::Duration;

use fuser::ReplyWrite;
use rustix::io::Errno;

use super::eof;
use super::resize::{AttemptError, AttemptResult, Resize, Resized};
use crate::fuse::convert::PAGE;
use crate::fuse::reply::Reply;
use crate::fuse::state::{Handle, MountState, Pool};
use crate::namespace::limits::FILE_BYTES_MAX;
use crate::namespace::{AttrChanges, Command, Inode, Time};
use crate::pager::File;
use crate::services::Services;
use crate::services::blocking::{block_on, block_on_or_cancel, start};
use crate::services::errno::pager_errno;

/// A write is repeated if a hole punch changes the layout under it. After this many attempts, the punch is
/// treated as the later operation.
const REWRITES_MAX: u32 = 8;

/// A write(2) request, without its data.
pub(crate) struct WriteRequest {
    pub(crate) handle: Arc<Handle>,
    /// Where the kernel believes that the data goes.
    pub(crate) offset: u64,
    /// O_APPEND is set. `offset` is ignored, because the kernel derived it from a possibly stale size.
    pub(crate) append: bool,
    /// The caller lacks CAP_FSETID, so the write clears the set-user-ID and set-group-ID bits.
    pub(crate) clear_setid: bool,
    /// Set for O_SYNC and O_DSYNC writes to a replicated file. The kernel sends no FSYNC for direct I/O.
    pub(crate) is_sync: bool,
    pub(crate) state: Arc<MountState>,
    pub(crate) reply: Reply<ReplyWrite>,
}

impl WriteRequest {
    pub(crate) fn finish(self, result: Result<usize, Errno>) {
        let bytes = match result {
            Ok(bytes) => bytes,
            Err(errno) => return self.reply.error(errno),
        };
        if !self.is_sync {
            let Self { reply, state, handle, offset, .. } = self;
            let end = offset + bytes as u64;
            return state.inodes.finish_write(
                handle.node(),
                reply.request(),
                end,
                handle.file.size(),
                move |ready| {
                    reply.send(ready.map(|()| bytes));
                },
            );
        }
        let services = self.state.incarnations.current();
        Arc::clone(&self.state).defer(Pool::Replicate, move |state| {
            let synced =
                services.and_then(|services| state.publisher.sync_replicas(&services, self.handle.inode));
            Self { is_sync: false, ..self }.finish(synced.map(|()| bytes));
        });
    }
}

/// Performs a write that may change the size or mode, under a size delegation if possible.
pub(crate) fn write(state: &Arc<MountState>, services: Arc<Services>, request: WriteRequest, data: Vec<u8>) {
    let inode = request.handle.inode;
    let file = Arc::clone(&request.handle.file);
    if request.clear_setid && services.metadata.is_setid(inode) {
        return write_with_lock(state, services, request, data);
    }
    let Some(guard) = state.delegations.begin_append(inode) else {
        return write_with_lock(state, services, request, data);
    };
    let size = file.size();
    let offset = if request.append { size } else { request.offset };
    let end = offset.saturating_add(data.len() as u64);
    if offset > size || end > FILE_BYTES_MAX {
        drop(guard);
        return write_with_lock(state, services, request, data);
    }
    let layout = file.generations().runs(offset, data.len());
    let state = Arc::clone(state);
    let pager = Arc::clone(&services.pager);
    pager.io().write_returning_buffer(&file, offset, data, move |result, data| {
        let file = &request.handle.file;
        if result.is_ok() && file.generations().runs(offset, data.len()) == layout {
            file.cached_size().extend_locally(end);
            state.mtimes.touch(inode);
            drop(guard);
            return request.finish(Ok(data.len()));
        }
        drop(guard);
        // The locked path either completes the write or rolls it back.
        write_with_lock(&state, services, request, data);
    });
}

/// Extends a file with zeros to at least `size` bytes.
pub(crate) fn to_size(
    state: &Arc<MountState>,
    services: Arc<Services>,
    inode: Inode,
    size: u64,
    request: u64,
    done: impl FnOnce(Result<(), Errno>) + Send + 'static,
) {
    let attempt = move |_: &MountState, services: &Services, timeout| {
        let (file, info) = eof::refresh_for_extension(services, inode, |eof| eof..size)?;
        if size > info.attr.size {
            eof::prepare_hole(services, &file, info.attr.size, timeout)?;
        }
        let index = commit_size(services, &file, info.attr.size, size, None)?;
        Ok(Resized { value: (), index, refuses_short_mappings: false })
    };
    Resize::new(inode, request, attempt, |_, result| done(result)).submit(state, services);
}

fn write_with_lock(
    state: &Arc<MountState>,
    services: Arc<Services>,
    mut request: WriteRequest,
    data: Vec<u8>,
) {
    request.reply.step_aside();
    let WriteRequest { offset, append, clear_setid, .. } = request;
    let handle = Arc::clone(&request.handle);
    let inode = handle.inode;
    let attempt = move |state: &MountState, services: &Services, timeout| {
        // The resize lock may have been held by the member whose failure rolled the file back.
        if handle.token.is_fenced() {
            return Err(Errno::IO.into());
        }
        if clear_setid && services.metadata.is_setid(inode) {
            services
                .metadata
                .set_attr(inode, AttrChanges { drop_privileges: true, ..AttrChanges::default() })?;
        }
        let result = attempt_write(services, &handle, (!append).then_some(offset), &data, timeout);
        state.mtimes.touch(inode);
        result
    };
    Resize::new(inode, request.reply.id(), attempt, |_, result| request.finish(result))
        .submit(state, services);
}

/// Writes at `offset`, or at EOF if it is `None`, and then commits the new size.
fn attempt_write(
    services: &Services,
    handle: &Handle,
    offset: Option<u64>,
    data: &[u8],
    timeout: Duration,
) -> AttemptResult<usize> {
    let range_for = |eof| offset.unwrap_or(eof)..offset.unwrap_or(eof).saturating_add(data.len() as u64);
    let (file, info) = eof::refresh_for_extension(services, handle.inode, range_for)?;
    let size = info.attr.size;
    let offset = offset.unwrap_or(size);
    let end =
        offset.checked_add(data.len() as u64).filter(|end| *end <= FILE_BYTES_MAX).ok_or(Errno::FBIG)?;
    if offset > size {
        eof::prepare_hole(services, &file, size, timeout)?;
    }
    let mut written = write_data(services, &file, size, offset, data, timeout);
    let boundary = size.next_multiple_of(PAGE);
    if matches!(written, Err(AttemptError::Failed(Errno::IO))) && end > boundary {
        // Pages beyond EOF are marked lost when their home fails. They held no data, so replace them.
        eof::discard_from(services, &file, boundary)?;
        written = write_data(services, &file, size, offset, data, timeout);
    }
    // A write within one page is atomic.
    let may_have_written = written.is_ok() || offset / PAGE != end.saturating_sub(1) / PAGE;
    let delegate = if handle.should_request_delegation() { services.namespace.member() } else { None };
    let committed = written.and_then(|()| Ok(commit_size(services, &file, size, end, delegate)?));
    if let Err(AttemptError::Failed(_)) = &committed
        && may_have_written
        && let Err(errno) = eof::roll_back(services, &file, size, offset..end)
    {
        tracing::warn!(inode = handle.inode, %errno, "failed to roll back a partial write beyond EOF");
    }
    Ok(Resized { value: data.len(), index: committed?, refuses_short_mappings: false })
}

fn write_data(
    services: &Services,
    file: &Arc<File>,
    size: u64,
    offset: u64,
    data: &[u8],
    timeout: Duration,
) -> Result<(), AttemptError> {
    let write = if offset < size { write_across_eof } else { write_beyond_eof };
    for _ in 0..REWRITES_MAX {
        let layout = file.generations().runs(offset, data.len());
        write(services, file, offset, data, timeout)?;
        if file.generations().runs(offset, data.len()) == layout {
            break;
        }
    }
    Ok(())
}

/// Writes data that starts within the file. Its position is fixed, so it may safely complete after a timeout.
fn write_across_eof(
    services: &Services,
    file: &Arc<File>,
    offset: u64,
    data: &[u8],
    timeout: Duration,
) -> Result<(), AttemptError> {
    let in_flight = start(|done| services.pager.io().write(file, offset, data.to_vec(), done));
    match in_flight.recv_timeout(timeout) {
        Ok(result) => Ok(result.map_err(pager_errno)?),
        Err(_) => Err(AttemptError::Stalled(Some(in_flight))),
    }
}

/// Writes data that starts at or beyond EOF. The leading partial page is cancelled on timeout, because EOF
/// may move before the retry. Later pages cannot stall, since no page cache holds them.
fn write_beyond_eof(
    services: &Services,
    file: &Arc<File>,
    offset: u64,
    data: &[u8],
    timeout: Duration,
) -> Result<(), AttemptError> {
    let boundary = offset.next_multiple_of(PAGE);
    let (head, rest) = data.split_at_checked((boundary - offset) as usize).unwrap_or((data, &[]));
    if !head.is_empty() {
        let write = |done| services.pager.io().begin_write(file, offset, head.to_vec(), done);
        block_on_or_cancel(timeout, write).ok_or(AttemptError::Stalled(None))??;
    }
    if !rest.is_empty() {
        block_on(&services.pager, |done| services.pager.io().write(file, boundary, rest.to_vec(), done))?;
    }
    Ok(())
}

/// Commits `size` if it exceeds `old_size`, and returns the log index. `delegate` is this node's member
/// number if it requests the size delegation.
fn commit_size(
    services: &Services,
    file: &File,
    old_size: u64,
    size: u64,
    delegate: Option<u32>,
) -> Result<Option<u64>, Errno> {
    if size <= old_size {
        return Ok(None);
    }
    let command = Command::Grow { inode: file.inode(), size, delegate, now: Time::now() };
    let (attr, index) = services.metadata.commit_inode(&command)?;
    file.cached_size().update(index, attr.size);
    Ok(Some(index))
}
