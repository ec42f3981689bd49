//! flock(2), POSIX record locks and OFD locks.

use std::sync::Arc;

use fuser::{LockType, ReplyEmpty, ReplyLock};
use rustix::io::Errno;

use super::{control, lazy};
use crate::fuse::reply::{Reply, SendError};
use crate::fuse::state::{MountState, Pool};
use crate::namespace::Inode;
use crate::sync::locks::{Kind, LockRequest, Locks};

/// Returns the kind of lock that a request asks for. `None` means unlock.
pub(crate) fn kind(lock_type: LockType) -> Option<Kind> {
    match lock_type {
        LockType::Read => Some(Kind::Read),
        LockType::Write => Some(Kind::Write),
        LockType::Unlock => None,
    }
}

fn lock_manager(state: &MountState, inode: Inode) -> Result<Arc<Locks>, Errno> {
    if inode == control::INODE.0 {
        return Err(Errno::NOLCK);
    }
    state.incarnations.current()?.locks().cloned()
}

/// Makes a request fail if its file is fenced before the reply. Returns `None` if it has failed already.
fn admit<R: SendError>(state: &MountState, request: &LockRequest, reply: Reply<R>) -> Option<Reply<R>> {
    // The control file has no handle here, and supports no locks.
    let Ok(handle) = state.handles.get(request.handle) else { return Some(reply) };
    if handle.is_fenced() {
        reply.error(Errno::IO);
        return None;
    }
    handle.on_lock_request(request.owner);
    Some(reply.guard(handle.token.clone()))
}

/// Acquires, converts or releases a lock.
pub(crate) fn set(state: &Arc<MountState>, inode: Inode, request: LockRequest, reply: Reply<ReplyEmpty>) {
    if request.kind.is_none() {
        state.lost_locks.on_unlock(inode, &request);
    }
    // Even an unlock fails, because success would imply that the lock had been held throughout.
    let Some(reply) = admit(state, &request, reply) else { return };
    // The lock service grants nothing without a lease. Waiting here instead leaves no lock behind on a
    // timeout.
    match state.incarnations.current() {
        Ok(services) if request.kind.is_some() && services.pager.lifecycle().lacks_lease() => {
            let id = reply.id();
            let shared = Arc::clone(state);
            state.uninterruptible.insert(id, move |result| match result {
                Ok(()) => set(&shared, inode, request, reply),
                Err(errno) => reply.error(errno),
            });
            let shared = Arc::clone(state);
            services.pager.lifecycle().wait_for_lease(move |has_lease| {
                shared.uninterruptible.complete(id, if has_lease { Ok(()) } else { Err(Errno::IO) });
            });
        }
        _ => submit(state, inode, request, reply, true),
    }
}

fn submit(
    state: &Arc<MountState>,
    inode: Inode,
    request: LockRequest,
    reply: Reply<ReplyEmpty>,
    retry_on_conflict: bool,
) {
    let locks = match lock_manager(state, inode) {
        Ok(locks) => locks,
        Err(errno) => return reply.error(errno),
    };
    let shared = Arc::clone(state);
    release_and_set(state, locks, inode, request, reply, move |result, reply| match result {
        Err(Errno::WOULDBLOCK) if retry_on_conflict => {
            after_releases(&shared, reply.id(), move |state| submit(state, inode, request, reply, false));
        }
        result => reply.send(result),
    });
}

/// Passes a request to the lock manager. If it gives up any lock, lazy stores are published first.
pub(super) fn release_and_set<R: SendError>(
    state: &Arc<MountState>,
    locks: Arc<Locks>,
    lock_id: u64,
    request: LockRequest,
    reply: Reply<R>,
    done: impl FnOnce(Result<(), Errno>, Reply<R>) + Send + 'static,
) {
    let may_unlock = locks.may_unlock(lock_id, &request);
    after_lazy_stores(state, lock_id, may_unlock, reply, move |_, reply| {
        let is_fenced = reply.fence_test();
        locks.set_unless(is_fenced, lock_id, request, reply.id(), |result| done(result, reply));
    });
}

/// Publishes lazy stores before it continues, if this request or an earlier close(2) may give up a lock.
/// Releases complete in order, so the request cannot overtake that close.
fn after_lazy_stores<R: SendError>(
    state: &Arc<MountState>,
    lock_id: u64,
    may_unlock: bool,
    reply: Reply<R>,
    then: impl FnOnce(&Arc<MountState>, Reply<R>) + Send + 'static,
) {
    if may_unlock || state.open_files.is_releasing(lock_id) {
        lazy::release_then(state, reply, then);
    } else {
        then(state, reply);
    }
}

/// Continues once every earlier RELEASE has arrived. close(2) returns before RELEASE has dropped the file's
/// locks, but applications expect them to be gone.
fn after_releases(state: &Arc<MountState>, id: u64, then: impl FnOnce(&Arc<MountState>) + Send + 'static) {
    if state.arrivals.has_all_before(id) {
        return then(state);
    }
    state.defer(Pool::Invalidate, move |state| {
        state.arrivals.wait_for_all_before(id);
        then(state);
    });
}

/// Reports a lock that conflicts with `request`, for F_GETLK.
pub(crate) fn test(state: &Arc<MountState>, inode: Inode, request: LockRequest, reply: Reply<ReplyLock>) {
    let Some(reply) = admit(state, &request, reply) else { return };
    after_releases(state, reply.id(), move |state| {
        after_lazy_stores(state, inode, false, reply, move |state, reply| {
            report_conflict(state, inode, request, reply);
        });
    });
}

fn report_conflict(state: &MountState, inode: Inode, request: LockRequest, reply: Reply<ReplyLock>) {
    let locks = match lock_manager(state, inode) {
        Ok(locks) => locks,
        Err(errno) => return reply.error(errno),
    };
    locks.test(inode, &request, reply.id(), move |result| match result {
        _ if reply.is_fenced() => reply.error(Errno::IO),
        Ok(None) => reply.finish().locked(request.start, request.end, LockType::Unlock, request.pid),
        Ok(Some(conflict)) => {
            let lock_type = if conflict.kind == Kind::Read { LockType::Read } else { LockType::Write };
            reply.finish().locked(conflict.range.start, conflict.range.end, lock_type, conflict.pid);
        }
        Err(errno) => reply.error(errno),
    });
}
