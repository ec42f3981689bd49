//! The operations of lazy consistency: releasing, pinning and changing a file's model.
//!
//! A release publishes the stores of the whole node. It precedes every operation through which another node
//! could learn that they were made, even on a strict file, whose locks may protect data in a lazy one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use fuser::{ReplyEmpty, ReplyIoctl};
use rustix::io::Errno;
use scifs_abi as abi;

use crate::expiry;
use crate::fuse::convert::PAGE;
use crate::fuse::reply::{Reply, SendError};
use crate::fuse::state::{MountState, Pool};
use crate::namespace::{Command, Consistency, Inode, pages};
use crate::pager::{FencingToken, PagerError};
use crate::services::Services;
use crate::services::errno::{namespace_errno, pager_errno};

/// How long a change of model waits for a file to be closed. The daemon learns of the last close(2) or
/// munmap(2) only after the call has returned.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

fn release(state: &MountState, done: impl FnOnce(Result<(), PagerError>) + Send + 'static) {
    // During a rejoin, the previous incarnation knows whether any stores are unpublished.
    let Ok(services) = state.incarnations.latest() else { return done(Ok(())) };
    services.pager.release(|result| {
        if let Err(error) = &result {
            tracing::warn!(%error, "failed to publish lazy stores");
        }
        done(result);
    });
}

/// Performs a release whose result no process receives. `done` runs on any thread and must not block.
pub(crate) fn release_in_background(
    state: &Arc<MountState>,
    done: impl FnOnce(&Arc<MountState>) + Send + 'static,
) {
    let shared = Arc::clone(state);
    release(state, move |result| {
        // The pager reports lost stores only once.
        if result == Err(PagerError::Lost) {
            shared.has_lost_stores.store(true, Ordering::Relaxed);
        }
        done(&shared);
    });
}

/// Performs a release for the FUSE request `id`, which an interrupt may fail early. `done` runs on any thread
/// and must not block.
pub(super) fn release_for(
    state: &Arc<MountState>,
    id: u64,
    done: impl FnOnce(Result<(), Errno>) + Send + 'static,
) {
    state.uninterruptible.insert(id, done);
    let shared = Arc::clone(state);
    release(state, move |result| {
        let has_failed = shared.has_lost_stores.swap(false, Ordering::Relaxed) || result.is_err();
        shared.uninterruptible.complete(id, if has_failed { Err(Errno::IO) } else { Ok(()) });
    });
}

/// Performs a release and continues with `operation`, or fails the request.
pub(super) fn release_then<R: SendError>(
    state: &Arc<MountState>,
    reply: Reply<R>,
    operation: impl FnOnce(&Arc<MountState>, Reply<R>) + Send + 'static,
) {
    let shared = Arc::clone(state);
    release_for(state, reply.id(), move |result| match result {
        Ok(()) => operation(&shared, reply),
        Err(errno) => reply.error(errno),
    });
}

/// Performs a release for a descriptor or mapping. Fails if it is fenced, because its stores may be lost.
pub(super) fn release_file(
    state: &Arc<MountState>,
    token: Result<FencingToken, Errno>,
    reply: Reply<ReplyIoctl>,
) {
    match token {
        Ok(token) => release_then(state, reply.guard(token), |_, reply| reply.send(Ok(0))),
        Err(errno) => reply.error(errno),
    }
}

/// Pins a range of a file. `token` is the result of looking up a handle or a key.
pub(super) fn pin(
    state: &Arc<MountState>,
    token: Result<FencingToken, Errno>,
    pin: abi::Pin,
    reply: Reply<ReplyIoctl>,
) {
    state.reply_from(Pool::Invalidate, reply, move |_, services| {
        if pin.bytes == 0 {
            return Err(Errno::INVAL);
        }
        let end = pin.offset.checked_add(pin.bytes).ok_or(Errno::INVAL)?;
        let file = token?.file;
        let end = pages(end);
        if end > pages(file.size()) && end > pages(services.metadata.current_size(file.inode())?) {
            return Err(Errno::INVAL);
        }
        // The page numbers of a file fit in 32 bits.
        services.pager.pin(&file, (pin.offset / PAGE) as u32..=(end - 1) as u32).map_err(pager_errno)?;
        Ok(0)
    });
}

/// Sets the unit of diffs. It can make one node's stores overwrite another's, so it needs write access.
pub(super) fn set_diff_unit(state: &MountState, fh: u64, request: abi::DiffUnit) -> Result<(), Errno> {
    let handle = state.handles.get_live(fh)?;
    if !handle.writable {
        return Err(Errno::BADF);
    }
    let abi::DiffUnit { offset, bytes, unit, reserved } = request;
    if reserved != 0 || bytes == 0 || !offset.is_multiple_of(PAGE) || !bytes.is_multiple_of(PAGE) {
        return Err(Errno::INVAL);
    }
    let end = offset.checked_add(bytes).ok_or(Errno::INVAL)?;
    let first = u32::try_from(offset / PAGE).map_err(|_| Errno::INVAL)?;
    let last = u32::try_from(end / PAGE - 1).map_err(|_| Errno::INVAL)?;
    let unit = u8::try_from(unit).map_err(|_| Errno::INVAL)?;
    handle.file.consistency().set_diff_unit(first..=last, unit).map_err(|_| Errno::INVAL)
}

/// A request to set `user.scifs.consistency`.
pub(super) struct ModelChange {
    pub(super) inode: Inode,
    pub(super) consistency: Consistency,
    pub(super) command: Command,
    pub(super) started: Instant,
}

impl ModelChange {
    /// Commits the change, or fails with EBUSY if the file stays in use.
    pub(super) fn submit(self, state: &Arc<MountState>, reply: Reply<ReplyEmpty>) {
        state.defer(Pool::Invalidate, move |state| {
            match state.incarnations.current().and_then(|services| self.attempt(state, &services)) {
                // Requeue after each poll, so that other jobs in the pool can run.
                Err(Errno::BUSY) if self.started.elapsed() < CLOSE_TIMEOUT => {
                    std::thread::sleep(CLOSE_POLL_INTERVAL);
                    self.submit(state, reply);
                }
                Err(Errno::BUSY) => {
                    expiry::MODEL_CHANGE.count();
                    reply.error(Errno::BUSY);
                }
                result => reply.send(result),
            }
        });
    }

    /// An open that races with the change may keep the old model, which the protocol tolerates.
    fn attempt(&self, state: &MountState, services: &Services) -> Result<(), Errno> {
        let (file, info) = match services.metadata.refresh(self.inode) {
            Ok((file, info)) if info.consistency != self.consistency => (file, info),
            Ok(_) | Err(Errno::ISDIR) => return services.metadata.commit(&self.command).map(drop),
            Err(errno) => return Err(errno),
        };
        // SETXATTR carries no handle. The only descriptor of an empty file is presumably its creator's.
        let is_new = info.attr.size == 0 && state.open_files.is_open_once(self.inode);
        if state.open_files.model(self.inode).is_ok_and(|model| !is_new || model.is_reported())
            || services.namespace.is_open_elsewhere(self.inode).map_err(namespace_errno)?
        {
            return Err(Errno::BUSY);
        }
        services.metadata.commit(&self.command)?;
        if is_new && let Ok(model) = state.open_files.model(self.inode) {
            model.change(&services.pager, &file, self.consistency);
        }
        Ok(())
    }
}
