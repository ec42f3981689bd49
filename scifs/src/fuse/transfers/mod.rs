//! Bounds the buffers of read(2), write(2) and setxattr(2), and shares them among users.
//!
//! The kernel sends a request for every thread that makes a call, and has one queue for all users. The daemon
//! cannot leave a request in that queue without delaying all behind it, including the writeback that running
//! transfers wait for. It therefore accepts every request, and lets those beyond the user's share wait. A
//! read waits without a buffer, and the data of a write waits in the [`backlog`]. A short write would need no
//! file, but many programs treat it as an error or overlook it.
//!
//! Page faults and writeback never wait here, so a running transfer does not depend on a waiting one.

mod backlog;
mod scheduler;

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::io::Errno;
use scios::WorkerPool;
use scios::metrics::{Counter, Registry};

use self::backlog::{Backlog, Stored};
use self::scheduler::Scheduler;
pub(super) use self::scheduler::Transfer;
use super::limits::{Load, RUNNING_MAX, TRANSFER_THREADS};

type Job = Box<dyn FnOnce(Result<Permit, Errno>) + Send>;

pub(super) struct Transfers {
    scheduler: Mutex<Scheduler<Job>>,
    /// `None` if no temporary directory is writable.
    backlog: Option<Arc<Backlog>>,
    /// A transfer may end on the receive thread, which must not read the backlog to start the next.
    starters: WorkerPool,
    delayed: Counter,
}

/// Counts a transfer as running until it is dropped.
pub(super) struct Permit {
    transfers: Arc<Transfers>,
    uid: u32,
    held: Load,
}

/// A running transfer from a process to the daemon.
pub(super) struct Incoming {
    pub(super) permit: Permit,
    pub(super) data: Vec<u8>,
}

impl Transfers {
    pub(super) fn start(registry: &Registry) -> io::Result<Arc<Self>> {
        // A job can outlast its permit, so each thread may have one more than those that are running.
        let starters = WorkerPool::new("fuse-transfer", TRANSFER_THREADS, RUNNING_MAX.requests);
        starters.prestart()?;
        let backlog = Backlog::create();
        if backlog.is_none() {
            tracing::warn!(
                directories = ?backlog::DIRECTORIES,
                "cannot create a temporary file, so writes fail with ENOMEM when too many run at once; make \
                 one of the directories writable"
            );
        }
        let help = "Reads and writes that waited because too many were running.";
        let delayed = registry.counter("scifs_fuse_transfers_delayed_total", help, &[]);
        Ok(Arc::new(Self { scheduler: Mutex::new(Scheduler::new()), backlog, starters, delayed }))
    }

    /// Calls `start` when the transfer may allocate its buffer: at once, or later on another thread.
    pub(super) fn admit(
        self: &Arc<Self>,
        transfer: Transfer,
        start: impl FnOnce(Result<Permit, Errno>) + Send + 'static,
    ) {
        match self.try_start(transfer) {
            Some(permit) => start(Ok(permit)),
            None => self.enqueue(transfer, Box::new(start)),
        }
    }

    /// Works like [`Self::admit`], and passes a copy of `data` to `start`.
    pub(super) fn admit_data(
        self: &Arc<Self>,
        uid: u32,
        data: &[u8],
        start: impl FnOnce(Result<Incoming, Errno>) + Send + 'static,
    ) {
        let transfer = Transfer { uid, bytes: data.len() };
        if let Some(permit) = self.try_start(transfer) {
            return start(Ok(Incoming { permit, data: data.to_vec() }));
        }
        let stored = match self.store(data) {
            Ok(stored) => stored,
            Err(error) => {
                tracing::warn!(%error, uid, "refused a write: cannot keep its data in a temporary file");
                return start(Err(Errno::NOMEM));
            }
        };
        let resume =
            move |permit: Result<Permit, Errno>| start(permit.and_then(|permit| load(permit, stored)));
        self.enqueue(transfer, Box::new(resume));
    }

    fn store(&self, data: &[u8]) -> io::Result<Stored> {
        self.backlog.as_ref().ok_or(io::ErrorKind::NotFound)?.store(data)
    }

    fn try_start(self: &Arc<Self>, transfer: Transfer) -> Option<Permit> {
        let is_started = self.scheduler.lock().try_start(transfer);
        is_started.then(|| Permit::new(self, transfer))
    }

    fn enqueue(self: &Arc<Self>, transfer: Transfer, job: Job) {
        let queued = self.scheduler.lock().enqueue(transfer, job);
        if let Err(job) = queued {
            tracing::warn!(uid = transfer.uid, "refused a read or write: too many are waiting");
            return job(Err(Errno::NOMEM));
        }
        self.delayed.add(1);
        // The last running transfer may have ended since `try_start`.
        self.start_waiters();
    }

    fn start_waiters(self: &Arc<Self>) {
        loop {
            let Some(waiter) = self.scheduler.lock().start_next() else { return };
            let permit = Permit::new(self, waiter.transfer);
            if let Err(error) = self.starters.execute(move || (waiter.job)(Ok(permit))) {
                tracing::error!(%error, "failed to start a waiting read or write");
            }
        }
    }
}

fn load(permit: Permit, stored: Stored) -> Result<Incoming, Errno> {
    match stored.load() {
        Ok(data) => Ok(Incoming { permit, data }),
        Err(error) => {
            tracing::error!(%error, "failed to read the data of a waiting write from its temporary file");
            Err(Errno::IO)
        }
    }
}

impl Permit {
    fn new(transfers: &Arc<Transfers>, transfer: Transfer) -> Self {
        Self { transfers: Arc::clone(transfers), uid: transfer.uid, held: transfer.load() }
    }

    /// Lets another request run in place of this one. Its buffer still counts.
    pub(super) fn step_aside(&mut self) {
        let requests = std::mem::take(&mut self.held.requests);
        self.release(Load { requests, bytes: 0 });
    }

    fn release(&self, part: Load) {
        self.transfers.scheduler.lock().release(self.uid, part);
        self.transfers.start_waiters();
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.release(self.held);
    }
}
