//! The futex and barrier ioctls. Validates their arguments and passes them to [`crate::sync::futex`].

use std::sync::Arc;
use std::time::Duration;

use fuser::ReplyIoctl;
use rustix::io::Errno;
use scifs_abi as abi;

use super::ioctl::Caller;
use super::lazy;
use crate::fuse::reply::Reply;
use crate::fuse::state::{MountState, Pool};
use crate::namespace::Inode;
use crate::pager::FencingToken;
use crate::services::{Services, WaitTarget};
use crate::sync::futex::limits::GATHER_TIMEOUT;
use crate::sync::futex::{BarrierName, CheckResult, FutexWord, Futexes, ValueChecker};
use crate::user_map;

/// Owns the names of the barriers in files. No user has this ID.
const FILE_BARRIER_UID: u32 = u32::MAX;

/// Waits on a word of a file. `token` is the result of looking up a handle or a key.
pub(super) fn wait(
    state: &Arc<MountState>,
    caller: Caller,
    token: Result<FencingToken, Errno>,
    wait: abi::Wait,
    reply: Reply<ReplyIoctl>,
) {
    if !is_valid(&wait) {
        return reply.error(Errno::INVAL);
    }
    let services = match state.incarnations.current() {
        Ok(services) => services,
        Err(errno) => return reply.error(errno),
    };
    let token = match token {
        Ok(token) => token,
        Err(errno) => return reply.error(errno),
    };
    // This overlaps the flush with the wait, and leaves less for the next release.
    lazy::release_in_background(state, |_| ());
    if is_in_bounds(&wait, token.file.size()) {
        return start_wait(&services, caller, token, wait, reply);
    }
    state.defer(Pool::Namespace, move |_| match services.metadata.current_size(token.file.inode()) {
        Ok(size) if is_in_bounds(&wait, size) => start_wait(&services, caller, token, wait, reply),
        Ok(_) => reply.error(Errno::INVAL),
        Err(errno) => reply.error(errno),
    });
}

pub(super) fn notify(
    state: &Arc<MountState>,
    inode: Result<Inode, Errno>,
    notify: abi::Notify,
    reply: Reply<ReplyIoctl>,
) {
    if notify.reserved != 0 || !notify.offset.is_multiple_of(4) {
        return reply.error(Errno::INVAL);
    }
    match (futexes(state), inode) {
        (Ok(futexes), Ok(inode)) => {
            let word = FutexWord { inode, offset: notify.offset };
            lazy::release_then(state, reply, move |_, reply| {
                futexes.notify(word, notify.count, reply.id(), move |result| reply.send(result));
            });
        }
        (Err(errno), _) | (_, Err(errno)) => reply.error(errno),
    }
}

/// Waits at a barrier. A handle of the control file stands for the arriving process.
pub(super) fn barrier(
    state: &Arc<MountState>,
    caller: Caller,
    control: Option<u64>,
    input: &[u8],
    reply: Reply<ReplyIoctl>,
) {
    let Ok(barrier @ abi::Barrier { reserved: 0, .. }) = abi::Barrier::from_bytes(input) else {
        return reply.error(Errno::INVAL);
    };
    let uid = user_map::uid(caller.uid);
    let Some(name) = abi::text_of(&barrier.name).and_then(|text| BarrierName::new(uid, text)) else {
        return reply.error(Errno::INVAL);
    };
    let timeout = timeout(barrier.timeout_ns);
    match futexes(state) {
        Ok(_) if control.is_some_and(|fh| state.control_files.take_lost_barrier(fh, name)) => {
            reply.error(Errno::OWNERDEAD);
        }
        Ok(futexes) => release_at_barrier(state, name, timeout, reply, move |state, reply| {
            let unique = reply.id();
            let done = list_arrival(state, caller, WaitTarget::Named(name), reply);
            futexes.arrive(name, barrier.parties, control, timeout, unique, done);
        }),
        Err(errno) => reply.error(errno),
    }
}

/// Waits at the barrier for a place in a file. An arrival can release others early, so it needs write access.
pub(super) fn keyed_barrier(
    state: &Arc<MountState>,
    caller: Caller,
    barrier: abi::KeyedBarrier,
    reply: Reply<ReplyIoctl>,
) {
    let abi::KeyedBarrier { key, offset, parties, reserved } = barrier;
    if key != state.control_files.write_key(key.inode) {
        return reply.error(Errno::ACCESS);
    }
    let futexes = match futexes(state) {
        Ok(futexes) => futexes,
        Err(errno) => return reply.error(errno),
    };
    if reserved != 0 {
        return reply.error(Errno::INVAL);
    }
    let Some(name) = BarrierName::new(FILE_BARRIER_UID, &format!("{}:{offset}", key.inode)) else {
        return reply.error(Errno::INVAL);
    };
    release_at_barrier(state, name, None, reply, move |state, reply| {
        let target = WaitTarget::Barrier { inode: key.inode, offset };
        futexes.arrive(name, parties, None, None, reply.id(), list_arrival(state, caller, target, reply));
    });
}

/// Performs the release that precedes an arrival. In a reduction it first waits for the other parties, so that all
/// their stores reach each node in one update.
fn release_at_barrier(
    state: &Arc<MountState>,
    name: BarrierName,
    timeout: Option<Duration>,
    reply: Reply<ReplyIoctl>,
    arrive: impl FnOnce(&Arc<MountState>, Reply<ReplyIoctl>) + Send + 'static,
) {
    // The timeout starts with the arrival, so gathering must not add much to it.
    if timeout.is_none_or(|timeout| timeout >= GATHER_TIMEOUT * 10)
        && let Ok(services) = state.incarnations.current()
        && let Ok(futexes) = services.futexes()
        && services.pager.send_early_diffs()
    {
        let state = Arc::clone(state);
        futexes.gather(name, move || lazy::release_then(&state, reply, arrive));
    } else {
        lazy::release_then(state, reply, arrive);
    }
}

/// Lists the caller as waiting, and returns the callback that ends the wait.
fn list_arrival(
    state: &MountState,
    caller: Caller,
    target: WaitTarget,
    reply: Reply<ReplyIoctl>,
) -> impl FnOnce(Result<u32, Errno>) + Send + use<> {
    let listed =
        state.incarnations.current().map(|services| services.waits.insert(reply.id(), caller.thread, target));
    move |result| {
        reply.send(result);
        drop(listed);
    }
}

pub(super) fn leave(state: &Arc<MountState>, control: u64, reply: Reply<ReplyIoctl>) {
    match futexes(state) {
        Ok(futexes) => lazy::release_then(state, reply, move |_, reply| {
            futexes.leave(control, reply.id(), |result| reply.send(result));
        }),
        Err(errno) => reply.error(errno),
    }
}

fn futexes(state: &MountState) -> Result<Arc<Futexes>, Errno> {
    state.incarnations.current()?.futexes().cloned()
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

fn start_wait(
    services: &Services,
    caller: Caller,
    token: FencingToken,
    wait: abi::Wait,
    reply: Reply<ReplyIoctl>,
) {
    let futexes = match services.futexes() {
        Ok(futexes) => futexes,
        Err(errno) => return reply.error(errno),
    };
    let word = FutexWord { inode: token.file.inode(), offset: wait.offset };
    let pager = Arc::clone(&services.pager);
    let reply = reply.guard(token.clone());
    let unique = reply.id();
    let waits = Arc::clone(&services.waits);
    let listed = waits.insert(unique, caller.thread, WaitTarget::Word(word));
    let compare: Arc<ValueChecker> = Arc::new(move |done| {
        // A later fence interrupts the wait.
        if token.is_fenced() {
            return done(CheckResult::Failed);
        }
        // A mutex is waited on by halves, and only the whole word names its owner.
        let at = wait.offset as usize % size_of::<u64>();
        let waits = Arc::clone(&waits);
        pager.io().read(&token.file, wait.offset - at as u64, size_of::<u64>(), move |bytes| {
            let Some(bytes) = bytes.ok().and_then(|bytes| bytes.first_chunk().copied()) else {
                return done(CheckResult::Failed);
            };
            waits.set_value(unique, u64::from_ne_bytes(bytes));
            let matches = has_value(&bytes[at..at + wait.width as usize], wait.expected);
            done(if matches { CheckResult::Match } else { CheckResult::Mismatch });
        });
    });
    futexes.wait(word, compare, timeout(wait.timeout_ns), unique, move |result| {
        reply.send(result);
        drop(listed);
    });
}

/// Compares a futex word, in native byte order, with `expected`.
fn has_value(word: &[u8], expected: u64) -> bool {
    // A negative 32-bit value arrives sign-extended, so only its low half is compared.
    word == (expected as u32).to_ne_bytes() || word == expected.to_ne_bytes()
}
