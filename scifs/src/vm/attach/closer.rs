//! Closes unexpected descriptors received from clients.
//!
//! close(2) can block forever, for example on a FUSE file served by a malicious client. It therefore runs on
//! a thread that is never joined, and users with too many pending closes are refused new connections.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::net::{AddressFamily, Shutdown, SocketFlags, SocketType, shutdown, socketpair};
use scifs_abi::packets;
use scios::WorkerPool;

use crate::vm::limits::PENDING_CLOSES_MAX;

pub(super) struct Closer {
    pool: WorkerPool,
    /// Pending closes by uid.
    pending: Arc<Mutex<FxHashMap<u32, usize>>>,
}

impl Closer {
    pub(super) fn start() -> std::io::Result<Self> {
        // A rejected job would close its descriptor on the caller's thread. Rule that out by leaving the
        // queue unbounded and starting the thread now.
        let pool = WorkerPool::new("closer", 1, usize::MAX);
        pool.prestart()?;
        Ok(Self { pool, pending: Arc::default() })
    }

    pub(super) fn close(&self, uid: u32, file: OwnedFd) {
        *self.pending.lock().entry(uid).or_default() += 1;
        let pending = Arc::clone(&self.pending);
        // Cannot fail: see `start`.
        let _ = self.pool.execute(move || {
            drop(file);
            let mut pending = pending.lock();
            pending.entry(uid).and_modify(|count| *count -= 1);
            pending.retain(|_, count| *count > 0);
        });
    }

    pub(super) fn is_over_limit(&self, uid: u32) -> bool {
        self.pending.lock().get(&uid).is_some_and(|count| *count >= PENDING_CLOSES_MAX)
    }
}

/// Closes a refused connection without waiting for the descriptors that its peer has queued on it.
///
/// Releasing one can block, as for a TCP socket with SO_LINGER, and any user can queue more of them than
/// there are threads. The last reference therefore goes into an unreachable cycle of sockets, which the
/// kernel's garbage collector releases, since Linux 6.9 on a thread of its own.
pub(super) fn discard(socket: OwnedFd) {
    let cycle = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None).and_then(
        |(sender, holder)| {
            shutdown(&socket, Shutdown::Both)?;
            for file in [&holder, &socket] {
                packets::send(sender.as_fd(), &[0], Some(file.as_fd()), false)?;
            }
            Ok(holder)
        },
    );
    drop(socket);
    drop(cycle);
}

/// Checks the descriptor's type through /proc, because any call on an untrusted file could block.
pub(super) fn is_userfaultfd(file: &OwnedFd) -> bool {
    let link = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()));
    link.is_ok_and(|target| target.as_os_str() == "anon_inode:[userfaultfd]")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_descriptors_no_longer_count_against_the_user() {
        let closer = Closer::start().unwrap();
        let (reader, writer) = rustix::pipe::pipe().unwrap();
        assert!(!is_userfaultfd(&writer));
        closer.close(7, writer);
        // EOF shows that the write end was closed.
        assert_eq!(rustix::io::read(&reader, &mut [0]), Ok(0));
        while !closer.pending.lock().is_empty() {
            std::thread::yield_now();
        }
        assert!(!closer.is_over_limit(7));
    }
}
