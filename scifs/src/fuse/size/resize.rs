//! Runs a size change under the file's cluster-wide resize lock.
//!
//! # Deadlock avoidance
//!
//! While a truncation is pending, the kernel blocks writeback of the file, so its dirty pages cannot be
//! revoked. The lock holder may need such a page while that truncation waits for the lock. An attempt that
//! waits too long for a page therefore releases the lock and queues again. For the same reason, the lock is
//! released before waiting for other nodes to invalidate their page caches.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use rustix::io::Errno;

use crate::fuse::state::{MountState, Pool};
use crate::namespace::Inode;
use crate::pager::PagerError;
use crate::services::errno::namespace_errno;
use crate::services::lock_id::resize_lock_id;
use crate::services::{ClusterLockGuard, Services};

/// How long the first attempt waits for a page; well above the normal transfer time.
const PAGE_TIMEOUT_MIN: Duration = Duration::from_millis(50);
/// The timeout grows because a page may also be waiting for memory, and some attempt must last long enough to
/// get ENOSPC.
const BACKOFF_FACTOR: u32 = 4;
const PAGE_TIMEOUT_MAX: Duration = Duration::from_secs(4);

pub(super) enum AttemptError {
    Failed(Errno),
    /// A page did not arrive in time. If a write is still in flight, the retry must wait for its result.
    Stalled(Option<Receiver<Result<(), PagerError>>>),
}

impl From<Errno> for AttemptError {
    fn from(errno: Errno) -> Self {
        Self::Failed(errno)
    }
}

pub(super) struct Resized<T> {
    /// The value to reply with.
    pub(super) value: T,
    /// If the size has changed, the log index that all nodes must apply before the reply.
    pub(super) index: Option<u64>,
    /// The change fails with EINTR if another node reports that its mappings do not reach the new end. Only a
    /// truncation needs this, because nodes never complete the event of a write early.
    pub(super) refuses_short_mappings: bool,
}

pub(super) type AttemptResult<T> = Result<Resized<T>, AttemptError>;

type Attempt<T> = Box<dyn Fn(&MountState, &Services, Duration) -> AttemptResult<T> + Send>;
type Complete<T> = Box<dyn FnOnce(&MountState, Result<T, Errno>) + Send>;

/// A size change in progress.
pub(super) struct Resize<T> {
    inode: Inode,
    request_id: u64,
    started: Instant,
    page_timeout: Duration,
    attempt: Attempt<T>,
    complete: Complete<T>,
}

impl<T: Send + 'static> Resize<T> {
    /// Prepares a resize. `attempt` runs under the lock, possibly several times, and receives the page
    /// timeout. `complete` runs once, on a pool thread.
    pub(super) fn new(
        inode: Inode,
        request_id: u64,
        attempt: impl Fn(&MountState, &Services, Duration) -> AttemptResult<T> + Send + 'static,
        complete: impl FnOnce(&MountState, Result<T, Errno>) + Send + 'static,
    ) -> Self {
        Self {
            inode,
            request_id,
            started: Instant::now(),
            page_timeout: PAGE_TIMEOUT_MIN,
            attempt: Box::new(attempt),
            complete: Box::new(complete),
        }
    }

    /// Queues for the resize lock. Does not block.
    pub(super) fn submit(self, state: &Arc<MountState>, services: Arc<Services>) {
        let state = Arc::clone(state);
        Arc::clone(&services).acquire(
            resize_lock_id(self.inode),
            self.request_id,
            move |guard| match guard {
                Ok(guard) => state.defer(Pool::Resize, |state| self.run(state, services, guard)),
                Err(errno) => self.fail(&state, errno),
            },
        );
    }

    /// Fails the resize from a pool thread, because its completion may block in the kernel.
    pub(super) fn fail(self, state: &Arc<MountState>, errno: Errno) {
        state.defer(Pool::Resized, move |state| self.finish(state, Err(errno)));
    }

    pub(super) fn finish(self, state: &MountState, result: Result<T, Errno>) {
        (self.complete)(state, result);
    }

    fn run(mut self, state: &Arc<MountState>, services: Arc<Services>, guard: ClusterLockGuard) {
        let result = self.attempt_exclusively(state, &services);
        drop(guard);
        let patience = services.pager.patience();
        self.page_timeout = PAGE_TIMEOUT_MAX.min(self.page_timeout * BACKOFF_FACTOR);
        match result {
            Ok(Resized { value, index: None, .. }) => self.finish(state, Ok(value)),
            Ok(Resized { value, index: Some(index), refuses_short_mappings }) => {
                state.defer(Pool::Resized, move |state| {
                    // Wait until every node has dropped the truncated pages and extended its mappings.
                    let applied =
                        services.namespace.barrier_for_file(index, self.inode).map_err(namespace_errno);
                    if let Ok(remote) = applied {
                        state.publisher.accept_delegation(&services, self.inode, remote.is_open);
                    }
                    let result = match applied {
                        Ok(remote) if remote.has_short_mappings && refuses_short_mappings => Err(Errno::INTR),
                        _ => applied.map(|_| value),
                    };
                    self.finish(state, result);
                })
            }
            Err(AttemptError::Failed(errno)) => self.finish(state, Err(errno)),
            Err(AttemptError::Stalled(_)) if self.started.elapsed() > patience.for_members() => {
                self.finish(state, Err(Errno::IO));
            }
            Err(AttemptError::Stalled(None)) => self.submit(state, services),
            Err(AttemptError::Stalled(Some(in_flight))) => state.defer(Pool::Resized, move |state| {
                // The next attempt repeats the write and reports any error.
                let _ = in_flight.recv_timeout(patience.for_operations());
                self.submit(state, services);
            }),
        }
    }

    /// Runs one attempt with delegated appends paused and their size published.
    fn attempt_exclusively(&self, state: &MountState, services: &Services) -> AttemptResult<T> {
        let timeout = services.pager.patience().for_operations();
        let _pause = state.delegations.pause(self.inode, timeout).ok_or(Errno::IO)?;
        if state.publisher.has_delegated_changes(self.inode) {
            state.publisher.flush(services, &[self.inode]);
        }
        if state.publisher.has_delegated_changes(self.inode) {
            return Err(Errno::IO.into());
        }
        (self.attempt)(state, services, self.page_timeout)
    }
}
