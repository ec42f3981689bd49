//! The WAIT, NOTIFY and BARRIER ioctls. Validates their arguments and passes them to [`crate::sync::futex`].

use std::sync::Arc;
use std::time::Duration;

use fuser::ReplyIoctl;
use rustix::io::Errno;
use scifs_client::abi;

use crate::fuse::reply::Reply;
use crate::fuse::state::{Backend, Handle, MountState, Pool};
use crate::sync::futex::{BarrierName, CheckResult, FutexWord, ValueChecker};

pub(super) fn wait(state: &Arc<MountState>, fh: u64, input: &[u8], reply: Reply<ReplyIoctl>) {
    let Some(wait) = abi::Wait::from_bytes(input).ok().filter(is_valid) else {
        return reply.error(Errno::INVAL);
    };
    state.with_handle(fh, reply, |backend, handle, reply| {
        if !handle.readable {
            return reply.error(Errno::BADF);
        }
        if is_in_bounds(&wait, handle.file.size()) {
            return start_wait(&backend, &handle, wait, reply);
        }
        state.defer(Pool::Namespace, move |_| match backend.current_size(handle.inode) {
            Ok(size) if is_in_bounds(&wait, size) => start_wait(&backend, &handle, wait, reply),
            Ok(_) => reply.error(Errno::INVAL),
            Err(errno) => reply.error(errno),
        });
    });
}

pub(super) fn notify(state: &MountState, fh: u64, input: &[u8], reply: Reply<ReplyIoctl>) {
    let notify = match abi::Notify::from_bytes(input) {
        Ok(notify) if notify.reserved == 0 && notify.offset.is_multiple_of(4) => notify,
        _ => return reply.error(Errno::INVAL),
    };
    state.with_handle(fh, reply, |backend, handle, reply| match backend.futexes() {
        Ok(futexes) => {
            let word = FutexWord { inode: handle.inode, offset: notify.offset };
            futexes.notify(word, notify.count, move |result| reply.send(result));
        }
        Err(errno) => reply.error(errno),
    });
}

pub(super) fn barrier(state: &MountState, uid: u32, input: &[u8], reply: Reply<ReplyIoctl>) {
    let barrier = abi::Barrier::from_bytes(input).ok().filter(|barrier| barrier.reserved == 0);
    let name = barrier.as_ref().and_then(|barrier| BarrierName::new(uid, abi::text_of(&barrier.name)?));
    let (Some(barrier), Some(name)) = (barrier, name) else { return reply.error(Errno::INVAL) };
    let timeout = timeout(barrier.timeout_ns);
    match state.backends.current().and_then(|backend| backend.futexes().cloned()) {
        Ok(futexes) => {
            futexes.arrive(name, barrier.parties, timeout, reply.id(), |result| reply.send(result))
        }
        Err(errno) => reply.error(errno),
    }
}

fn is_valid(wait: &abi::Wait) -> bool {
    matches!(wait.width, 4 | 8) && wait.offset.is_multiple_of(u64::from(wait.width)) && wait.reserved == 0
}

fn is_in_bounds(wait: &abi::Wait, size: u64) -> bool {
    wait.offset.checked_add(u64::from(wait.width)).is_some_and(|end| end <= size)
}

fn timeout(nanos: u64) -> Option<Duration> {
    (nanos != abi::FOREVER).then(|| Duration::from_nanos(nanos))
}

fn start_wait(backend: &Backend, handle: &Handle, wait: abi::Wait, reply: Reply<ReplyIoctl>) {
    let futexes = match backend.futexes() {
        Ok(futexes) => futexes,
        Err(errno) => return reply.error(errno),
    };
    let (pager, file) = (Arc::clone(&backend.pager), Arc::clone(&handle.file));
    let compare: Arc<ValueChecker> = Arc::new(move |done| {
        pager.read(&file, wait.offset, wait.width as usize, move |bytes| {
            done(match bytes.as_deref().map(|bytes| has_value(bytes, wait.expected)) {
                Ok(true) => CheckResult::Match,
                Ok(false) => CheckResult::Mismatch,
                Err(_) => CheckResult::Failed,
            });
        });
    });
    let word = FutexWord { inode: handle.inode, offset: wait.offset };
    futexes.wait(word, compare, timeout(wait.timeout_ns), reply.id(), |result| reply.send(result));
}

/// Compares a futex word, in native byte order, with `expected`.
fn has_value(word: &[u8], expected: u64) -> bool {
    // A negative 32-bit value arrives sign-extended, so only its low half is compared.
    word == (expected as u32).to_ne_bytes() || word == expected.to_ne_bytes()
}
