//! Internal cluster-wide locks that serialize the resizing of each file, and the departure of nodes.
//!
//! They are ordinary `flock` locks on IDs that no inode has. Like all locks, they stay cached at the last
//! holder and are released if it fails.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, bounded};
use rustix::io::Errno;

use super::incarnation::Services;
use crate::sync::locks::{Kind, LEAVE_LOCK_ID, LockRequest, LockSpace, Locks, Range};

/// The next owner ID for the leave lock. It is unique, so that a late grant for an abandoned attempt cannot
/// release the lock of a later one.
static NEXT_LEAVE_OWNER: AtomicU64 = AtomicU64::new(u64::MAX);

const LEAVE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Holds an internal cluster-wide lock until it is dropped.
pub struct ClusterLockGuard {
    locks: Arc<Locks>,
    lock_id: u64,
    owner: u64,
}

impl fmt::Debug for ClusterLockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterLockGuard").field("lock_id", &self.lock_id).finish_non_exhaustive()
    }
}

impl Drop for ClusterLockGuard {
    fn drop(&mut self) {
        self.locks.release_owner(self.lock_id, LockSpace::Flock, self.owner, || ());
    }
}

impl Services {
    /// Acquires an internal lock for a FUSE request and passes the guard to `done`. Does not block.
    pub(crate) fn acquire(
        &self,
        lock_id: u64,
        request_id: u64,
        done: impl FnOnce(Result<ClusterLockGuard, Errno>) + Send + 'static,
    ) {
        let locks = match self.locks() {
            Ok(locks) => locks,
            Err(errno) => return done(Err(errno)),
        };
        // FUSE request IDs are even, so an odd ID makes the wait uninterruptible.
        let owner = request_id | 1;
        let request = LockRequest {
            space: LockSpace::Flock,
            owner,
            pid: 0,
            start: Range::ALL.start,
            end: Range::ALL.end,
            kind: Some(Kind::Write),
            wait: true,
            handle: 0,
        };
        let guard = ClusterLockGuard { locks: Arc::clone(locks), lock_id, owner };
        locks.set(lock_id, request, owner, move |result| done(result.map(|()| guard)));
    }

    /// Blocks until no other node is leaving, so that pages are not handed over to a departing node. The lock
    /// ends with this node's membership. Returns `None` once `keep_waiting` returns false.
    pub fn acquire_leave_lock(&self, keep_waiting: impl Fn() -> bool) -> Option<ClusterLockGuard> {
        let (sender, receiver) = bounded(1);
        self.acquire(LEAVE_LOCK_ID, NEXT_LEAVE_OWNER.fetch_sub(2, Ordering::Relaxed), move |guard| {
            // If the caller has timed out, dropping the guard releases the lock.
            let _ = sender.send(guard);
        });
        loop {
            match receiver.recv_timeout(LEAVE_POLL_INTERVAL) {
                Err(RecvTimeoutError::Timeout) if keep_waiting() => {}
                result => return result.ok()?.ok(),
            }
        }
    }
}
