//! A thread pool for kernel notifications, which block for as long as a process holds a lock of the inode.
//!
//! The jobs of one inode run in order on one thread. An inode that is stuck therefore occupies one thread,
//! however many jobs arrive for it, and does not delay the jobs of other inodes.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use scios::{PoolError, WorkerPool};

use super::limits::InodePoolLimits;
use crate::namespace::Inode;

type Job = Box<dyn FnOnce() + Send>;

pub(super) struct InodePool {
    threads: WorkerPool,
    limits: InodePoolLimits,
    queues: Arc<Mutex<Queues>>,
}

#[derive(Default)]
struct Queues {
    /// An inode has an entry, possibly an empty one, while a thread runs its jobs or is about to.
    by_inode: FxHashMap<Inode, VecDeque<Job>>,
    queued: usize,
}

impl InodePool {
    /// Creates a pool whose threads start on demand.
    pub(super) fn new(name: &str, limits: InodePoolLimits) -> Self {
        Self { threads: WorkerPool::new(name, limits.threads, limits.queued), limits, queues: Arc::default() }
    }

    /// Queues `job` behind the other jobs of the inode. Does not block.
    pub(super) fn execute(&self, inode: Inode, job: impl FnOnce() + Send + 'static) -> Result<(), PoolError> {
        let mut queues = self.queues.lock();
        let ahead = queues.by_inode.get(&inode).map(VecDeque::len);
        if queues.queued >= self.limits.queued || ahead.unwrap_or(0) >= self.limits.queued_per_inode {
            return Err(PoolError::Full);
        }
        if ahead.is_none() {
            let queues = Arc::clone(&self.queues);
            self.threads.execute(move || run_jobs(&queues, inode))?;
        }
        queues.by_inode.entry(inode).or_default().push_back(Box::new(job));
        queues.queued += 1;
        Ok(())
    }
}

fn run_jobs(queues: &Mutex<Queues>, inode: Inode) {
    loop {
        let Some(job) = queues.lock().pop(inode) else { return };
        job();
    }
}

impl Queues {
    /// Removes the next job of an inode, or else its entry.
    fn pop(&mut self, inode: Inode) -> Option<Job> {
        let job = self.by_inode.get_mut(&inode)?.pop_front();
        if job.is_some() {
            self.queued -= 1;
        } else {
            self.by_inode.remove(&inode);
        }
        job
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::{Sender, unbounded};

    use super::*;

    /// Occupies the thread of an inode until the returned sender is dropped.
    fn block(pool: &InodePool, inode: Inode) -> Sender<()> {
        let (unblock_tx, unblock_rx) = unbounded();
        let (started_tx, started_rx) = unbounded();
        let job = move || {
            started_tx.send(()).unwrap();
            let _ = unblock_rx.recv();
        };
        pool.execute(inode, job).unwrap();
        started_rx.recv().unwrap();
        unblock_tx
    }

    #[test]
    fn a_stuck_inode_occupies_one_thread_and_the_queues_are_bounded() {
        let pool = InodePool::new("test", InodePoolLimits { threads: 2, queued_per_inode: 3, queued: 4 });
        let (done_tx, done_rx) = unbounded();
        let queue = |inode, number| {
            let done_tx = done_tx.clone();
            pool.execute(inode, move || done_tx.send(number).unwrap())
        };
        let first = block(&pool, 1);
        for number in 0..3 {
            queue(1, number).unwrap();
        }
        assert!(matches!(queue(1, 3), Err(PoolError::Full)));

        let _second = block(&pool, 2);
        queue(3, 4).unwrap();
        assert!(matches!(queue(4, 5), Err(PoolError::Full)));

        drop(first);
        assert_eq!(done_rx.iter().take(4).collect::<Vec<_>>(), [0, 1, 2, 4]);
        queue(1, 6).unwrap();
        assert_eq!(done_rx.recv(), Ok(6));
    }
}
