//! Thread pools for the parts of a request that block, which must not run on a FUSE worker.

use scios::WorkerPool;

/// Each job belongs to a blocked system call, so the number of threads on the machine bounds the queue too.
const QUEUED_MAX: usize = 1 << 16;

/// Classifies a job by what it may wait for. A job never waits for a job in a later pool, so exhausting one
/// pool cannot cause a deadlock.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Pool {
    /// Publishes local sizes and modification times. May wait for pages that no other node uses.
    Publish,
    /// Waits for the namespace, which may wait for another node to publish a size.
    Namespace,
    /// Also waits for pages, while holding a file's resize lock.
    Resize,
    /// Completes a resize, for which it waits until the other nodes have applied it. The kernel suspends the
    /// file's writeback meanwhile, so any number of invalidations may be waiting for such a job.
    Resized,
    /// Also waits for page-cache invalidation on any node. That may wait for a READ that is querying the
    /// size, or for a truncation that is waiting for the resize lock.
    Invalidate,
    /// Also waits for other nodes to flush their writes and to fetch replicas.
    Replicate,
    /// Also waits for a file to return to its last cut, which waits for the requests of its fenced
    /// descriptors.
    Rollback,
    /// Looks up a caller in /proc, which waits for the FLUSH requests of a process that is in execve(2).
    Admit,
}

pub(crate) struct Pools([WorkerPool; 8]);

impl Pools {
    pub(super) fn new(threads_per_pool: usize) -> Self {
        let names = [
            "fuse-publish",
            "fuse-namespace",
            "fuse-resize",
            "fuse-resized",
            "fuse-inval",
            "fuse-replicate",
            "fuse-rollback",
            "fuse-admit",
        ];
        Self(names.map(|name| WorkerPool::elastic(name, threads_per_pool, QUEUED_MAX)))
    }

    /// Starts one thread in each pool. A pool that could start none later would drop a job, possibly in the
    /// middle of a resize.
    pub(crate) fn prestart(&self) -> std::io::Result<()> {
        // The last two pools are needed only after a failure, and only for requests that have not begun.
        for pool in &self.0[..Pool::Rollback as usize] {
            pool.prestart()?;
        }
        Ok(())
    }

    /// Queues `job`. Drops it and returns false if the pool is full or shut down.
    pub(crate) fn execute(&self, pool: Pool, job: impl FnOnce() + Send + 'static) -> bool {
        let result = self.0[pool as usize].execute(job);
        if let Err(error) = &result {
            tracing::warn!(?pool, %error, "failed to queue a request");
        }
        result.is_ok()
    }

    /// Finishes the queued jobs and joins the threads.
    pub(crate) fn shutdown(&self) {
        // A job may still wait for those of an earlier pool.
        for pool in self.0.iter().rev() {
            pool.shutdown();
        }
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::unbounded;

    use super::*;

    #[test]
    fn pool_makes_progress_while_another_is_exhausted() {
        let pools = Pools::new(1);
        let (unblock_tx, unblock_rx) = unbounded();
        let (done_tx, done_rx) = unbounded();
        assert!(pools.execute(Pool::Invalidate, move || {
            unblock_rx.recv().unwrap();
            done_tx.send(()).unwrap();
        }));
        assert!(pools.execute(Pool::Namespace, move || unblock_tx.send(()).unwrap()));
        done_rx.recv().unwrap();
    }

    #[test]
    fn shutdown_runs_queued_jobs_and_rejects_new_ones() {
        let pools = Pools::new(1);
        let (sender, receiver) = unbounded();
        for number in 0..3 {
            let sender = sender.clone();
            assert!(pools.execute(Pool::Namespace, move || sender.send(number).unwrap()));
        }
        pools.shutdown();
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [0, 1, 2]);
        assert!(!pools.execute(Pool::Namespace, || {}));
    }
}
