//! flock, and record locks of processes and of open files.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::Inner;
use super::handles::CLOSED_WITHIN;
use super::lanes::Lane;
use super::present::Present;
use crate::fuse::kernel::{FileLock, Header, Reply};
use crate::namespace::Inode;
use crate::sync::locks::{Conflict, Kind, LockRequest, Space};

/// Between two looks whether a closed file is gone.
const CLOSED_LOOK: Duration = Duration::from_micros(100);

const F_RDLCK: u32 = 0;
const F_WRLCK: u32 = 1;
const F_UNLCK: u32 = 2;

/// A SETLK or SETLKW as it came.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wish {
    pub(super) handle: u64,
    pub(super) owner: u64,
    pub(super) lock: FileLock,
    pub(super) flock: bool,
    pub(super) wait: bool,
}

impl Wish {
    fn request(&self) -> Result<LockRequest, Errno> {
        let kind = match self.lock.kind {
            F_RDLCK => Some(Kind::Read),
            F_WRLCK => Some(Kind::Write),
            F_UNLCK => None,
            _ => return Err(Errno::INVAL),
        };
        Ok(LockRequest {
            space: if self.flock { Space::Flock } else { Space::Posix },
            // The kernel names an open file by where it lies in memory, which the next one may get before this one is released.
            owner: if self.flock { self.handle } else { self.owner },
            pid: self.lock.pid,
            start: self.lock.start,
            end: self.lock.end,
            kind,
            wait: self.wait,
            handle: self.handle,
        })
    }
}

pub(super) fn set(inner: &Arc<Inner>, present: &Present, header: &Header, wish: &Wish, reply: Reply) {
    let unique = reply.unique();
    match wish.request() {
        Ok(request) => ask(inner, header.inode, request, reply, true),
        Err(errno) => return reply.error(errno),
    }
    if wish.wait
        && inner.early.take(unique)
        && let Ok(locks) = present.locks()
    {
        locks.interrupt(unique);
    }
}

/// `again`: asks once more before it says that somebody else has the lock.
fn ask(inner: &Arc<Inner>, inode: Inode, request: LockRequest, reply: Reply, again: bool) {
    let present = match inner.present() {
        Ok(present) => present,
        Err(errno) => return reply.error(errno),
    };
    let (inner, unique) = (Arc::clone(inner), reply.unique());
    let done = move |result| match result {
        Ok(()) => reply.empty(),
        Err(Errno::WOULDBLOCK) if again => {
            ask_again(&inner, inode, request, reply, Instant::now() + CLOSED_WITHIN);
        }
        Err(errno) => reply.error(errno),
    };
    match present.locks() {
        Ok(locks) => locks.set(inode, request, unique, done),
        Err(errno) => done(Err(errno)),
    }
}

/// close(2) doesn't wait until the locks of the file are gone, but whoever has closed it expects that.
fn ask_again(inner: &Arc<Inner>, inode: Inode, request: LockRequest, reply: Reply, until: Instant) {
    if !inner.opens.is_closing(inode) || Instant::now() >= until {
        return ask(inner, inode, request, reply, false);
    }
    // One look each time it is its turn: others wait in the lane too.
    inner.later(Lane::Settle, reply, move |inner, reply| {
        std::thread::sleep(CLOSED_LOOK);
        ask_again(inner, inode, request, reply, until);
    });
}

pub(super) fn test(present: &Present, header: &Header, wish: &Wish, reply: Reply) {
    let (request, locks) = match wish.request().and_then(|request| Ok((request, present.locks()?))) {
        Ok(both) => both,
        Err(errno) => return reply.error(errno),
    };
    let free = FileLock { kind: F_UNLCK, ..wish.lock };
    locks.test(header.inode, &request, move |result| match result {
        Ok(None) => reply.lock(&free),
        Ok(Some(conflict)) => reply.lock(&blocking(&conflict)),
        Err(errno) => reply.error(errno),
    });
}

fn blocking(conflict: &Conflict) -> FileLock {
    FileLock {
        start: conflict.range.start,
        end: conflict.range.end,
        kind: if conflict.kind == Kind::Read { F_RDLCK } else { F_WRLCK },
        pid: conflict.pid,
    }
}

/// Only locks and other programs are ever waited for so long that somebody wants to give up. Everything else ends by itself.
pub(super) fn interrupt(inner: &Inner, unique: u64, reply: Reply) {
    // Before it is looked for: what only begins to wait meanwhile looks here afterwards.
    inner.early.remember(unique);
    let present = inner.present().ok();
    let heeded = present.is_some_and(|present| {
        present.locks.get().is_some_and(|locks| locks.interrupt(unique))
            || present.waits.get().is_some_and(|waits| waits.interrupt(unique))
    });
    if heeded {
        inner.early.take(unique);
    }
    reply.none();
}
