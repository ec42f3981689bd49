//! The replication service of one incarnation: its background threads, and its handlers for RPCs and events.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use scios::WorkerPool;
use scios::limits::PAGE_BYTES;
use scios::metrics::Registry;
use scios::rpc::Responder;
use scios::timer::Task;

use super::driver::{Driver, FencedUsers};
use super::flush::first_failure;
use super::host::{CutHost, Host};
use super::job::{Failures, Job};
use super::limits::{FLUSHES_MAX, QUEUED_REQUESTS_MAX, REPAIR_INTERVAL};
use super::wire::{CutStep, Fetch, Flush, ReplicationError};
use crate::coherence::limits::EXTENT_PAGES;
use crate::namespace::limits::{INODE_MAX, REPLICA_CHANGES_MAX};
use crate::namespace::replicas::{FileExtent, copies};
use crate::namespace::{Inode, NamespaceClient};
use crate::pager::Pager;
use crate::procedure::run_blocking;

type RoundResult = Result<Failures, ReplicationError>;

/// Methods documented as blocking must not be called from a FUSE worker or a receive thread.
pub struct Replicator {
    driver: Arc<Driver>,
    /// Serves flush requests and events. A job may wait for the driver's pool, on any member.
    pool: WorkerPool,
    /// Separate from the steps of cuts, because a step may be waiting for a frozen writer.
    thaws: WorkerPool,
    /// Separate from the background flush, which frees the memory that a cut may be waiting for.
    cut_task: Task,
    repair_task: Task,
}

impl Replicator {
    /// Creates the service and registers it with the RPC endpoint, which must not have been started yet.
    pub fn new(pager: &Arc<Pager>, namespace: &Arc<NamespaceClient>, registry: &Registry) -> Arc<Self> {
        let this = Arc::new(Self {
            driver: Driver::new(pager, namespace),
            pool: WorkerPool::new("replica-sync", FLUSHES_MAX, QUEUED_REQUESTS_MAX),
            thaws: WorkerPool::new("replica-thaw", 1, QUEUED_REQUESTS_MAX),
            cut_task: Task::default(),
            repair_task: Task::default(),
        });
        let help = "Pages that this node has stored or confirmed as a replica.";
        registry.register_counter("scifs_replicated_pages_total", help, &[], &this.driver.fetched_pages);
        namespace.rpc().serve(&this, Self::on_fetch);
        namespace.rpc().serve(&this, Self::on_flush);
        namespace.rpc().serve(&this, Self::on_cut_step);
        this
    }

    fn on_fetch(self: &Arc<Self>, fetch: Fetch, responder: Responder<Fetch>) {
        if !fetch.is_valid() {
            responder.malformed("invalid page runs");
            return;
        }
        self.driver.submit_fetch(fetch, move |reply| responder.reply(&reply));
    }

    fn on_flush(self: &Arc<Self>, Flush(inode): Flush, responder: Responder<Flush>) {
        if inode >= INODE_MAX {
            responder.malformed("invalid inode");
            return;
        }
        let driver = Arc::clone(&self.driver);
        responder.reply_from(&self.pool, move || run_blocking(Job::new(&driver)?.flush_file(inode)));
    }

    fn on_cut_step(self: &Arc<Self>, step: CutStep, responder: Responder<CutStep>) {
        if step.inode >= INODE_MAX {
            responder.malformed("invalid inode");
            return;
        }
        self.driver.submit_cut_step(step, move |reply| responder.reply(&reply));
    }

    /// Starts the background threads. Dirty pages are flushed every `interval`.
    pub fn start(self: &Arc<Self>, interval: Duration, has_fenced_users: FencedUsers) -> std::io::Result<()> {
        self.driver.start(has_fenced_users);
        let this = Arc::clone(self);
        std::thread::Builder::new().name("replica-intent".into()).spawn(move || this.record_intents())?;
        self.start_task(self.driver.pager.writes().flush_task(), "replica-flush", interval, |job| {
            run_blocking(job.flush_all())
        })?;
        let mut previous_round = 0;
        self.start_task(&self.cut_task, "replica-save", interval, move |job| {
            Ok(run_blocking(job.save_all(&mut previous_round)))
        })?;
        self.start_task(&self.repair_task, "replica-repair", REPAIR_INTERVAL, |job| {
            run_blocking(job.repair_all())
        })
    }

    /// Lets the threads exit. The pager must end next.
    pub fn end(&self) {
        self.driver.pager.writes().flush_task().stop();
        self.cut_task.stop();
        self.repair_task.stop();
    }

    /// Blocks until every completed write to a file, from any node, is on as many nodes as the file wants.
    pub fn sync(&self, inode: Inode) -> Result<(), ReplicationError> {
        run_blocking(Job::new(&self.driver)?.sync(inode))
    }

    /// Blocks until a failure of this node can no longer undo its completed writes to a file. Unlike `sync`,
    /// this is content with the replicas that the cluster can provide.
    pub fn secure_own_writes(&self, inode: Inode) -> Result<(), ReplicationError> {
        run_blocking(Job::new(&self.driver)?.secure_own_writes(inode))
    }

    /// Works like `secure_own_writes` on all nodes that write to the file.
    pub fn secure_all_writes(&self, inode: Inode) -> Result<(), ReplicationError> {
        run_blocking(Job::new(&self.driver)?.secure_all_writes(inode))
    }

    /// Flushes this node's writes to some files together, and returns the files for which that failed.
    /// `inodes` must be in ascending order. Blocks.
    pub fn flush(&self, inodes: &[Inode]) -> Result<BTreeMap<Inode, ReplicationError>, ReplicationError> {
        run_blocking(Job::new(&self.driver)?.flush(inodes, true))
    }

    /// Flushes all of this node's writes. Blocks.
    pub fn flush_own_writes(&self) -> Result<(), ReplicationError> {
        run_blocking(Job::new(&self.driver)?.flush_own_writes())
    }

    /// Makes sure that a file which rolls back consistently has a cut with every completed write. Blocks.
    pub fn save(&self, inode: Inode) -> Result<(), ReplicationError> {
        run_blocking(Job::new(&self.driver)?.save(inode, true)).map(drop)
    }

    /// Blocks until a file that has rolled back consistently has returned to its last cut.
    pub fn finish_rollback(&self, inode: Inode) -> Result<(), ReplicationError> {
        run_blocking(Job::new(&self.driver)?.restore(inode, true))
    }

    /// Works like `finish_rollback` for all files, and returns those for which that failed.
    pub fn finish_rollbacks(&self) -> Result<BTreeMap<Inode, ReplicationError>, ReplicationError> {
        Ok(run_blocking(Job::new(&self.driver)?.restore_all(true)))
    }

    /// Resumes a file's writers if this node has taken part in a cut that is over.
    pub fn on_cut_ended(&self, inode: Inode) {
        // A step that has seen the claim running has joined by the end of its transition.
        if self.driver.exclusively(|| self.driver.with_ledger(|ledger| ledger.joined_cut(inode))).is_none() {
            return;
        }
        let driver = Arc::clone(&self.driver);
        let thaw = move || {
            if let Ok(job) = Job::new(&driver) {
                job.leave_cut_if_ended(inode);
            }
        };
        if let Err(error) = self.thaws.execute(thaw) {
            tracing::error!(inode, %error, "failed to resume the writers of a file after a cut");
        }
    }

    /// Prepares a handover: moves this node's replicas, stops its requests and flushes its writes. Blocks.
    pub fn evacuate(&self) -> Result<(), ReplicationError> {
        run_blocking(Job::new(&self.driver)?.evacuate())
    }

    /// Estimates the bytes that this node could drop when it leaves, because every member is their replica.
    pub fn bytes_on_all_members(&self) -> u64 {
        let Ok(job) = Job::new(&self.driver) else { return 0 };
        let members = job.contributors().map_or(usize::MAX, |contributors| contributors.len());
        let extent_bytes = u64::from(EXTENT_PAGES) * PAGE_BYTES as u64;
        let mut bytes = 0;
        for extent in job.find_extents(0..=Inode::MAX, |replicas, _| copies(replicas) >= members) {
            let Some(file) = self.driver.pager.files().get(extent.inode) else { continue };
            let file_bytes = file.size().next_multiple_of(PAGE_BYTES as u64);
            let start = u64::from(extent.index) * extent_bytes;
            bytes += file_bytes.saturating_sub(start).min(extent_bytes);
        }
        bytes
    }

    /// Starts to replace the copies that a change of the membership may have taken away.
    pub fn on_view(&self) {
        self.repair_task.request();
        if self.driver.pager.files().is_client() {
            // Until this flush, the dirty pages may have no fallbacks.
            self.driver.pager.writes().flush_task().request();
        }
    }

    /// Handles a change of a file's number of replicas. Calls `done` once all further writes are tracked.
    pub fn on_replicas_wanted(&self, inode: Inode, done: impl FnOnce() + Send + 'static) {
        self.repair_task.request();
        if self.driver.pager.files().get(inode).is_none() {
            done();
            return;
        }
        let driver = Arc::clone(&self.driver);
        let job = move || {
            run_blocking(driver.track_writes(inode));
            done();
        };
        if let Err(error) = self.pool.execute(job) {
            tracing::error!(inode, %error, "failed to apply a change of a file's replicas");
        }
    }

    /// Frees the pages of an extent if this node is the replica that was removed.
    pub fn on_replica_removed(&self, extent: FileExtent, member: u32) {
        if self.driver.namespace.member() == Some(member) {
            self.driver.unkeep(extent.inode, &extent.pages().collect());
        }
    }

    /// Stops keeping the flushed pages of all extents of which this node is not a replica.
    pub fn unkeep_removed(&self) {
        run_blocking(self.driver.unkeep_all());
    }

    fn record_intents(&self) {
        let writes = self.driver.pager.writes();
        while let Some(inodes) = writes.wait_for_intent_requests(REPLICA_CHANGES_MAX) {
            let index = Job::new(&self.driver).and_then(|job| run_blocking(job.commit_intents(&inodes)));
            writes.on_intents(&inodes, index.ok());
        }
    }

    /// Runs `work` after each request or interval. Warns when it starts to fail.
    fn start_task(
        &self,
        task: &Task,
        name: &str,
        interval: Duration,
        mut work: impl FnMut(&mut Job<'_, Arc<Driver>>) -> RoundResult + Send + 'static,
    ) -> std::io::Result<()> {
        let driver = Arc::clone(&self.driver);
        let mut previous = Ok(());
        task.start(name, Some(interval), move || {
            let Ok(mut job) = Job::new(&driver) else { return };
            let outcome = first_failure(work(&mut job));
            if let Err(error) = outcome {
                if outcome != previous {
                    tracing::warn!("cannot replicate some files: {error}");
                }
                // Requests keep arriving while memory is short.
                std::thread::sleep(interval.min(REPAIR_INTERVAL) / 10);
            }
            previous = outcome;
        })
    }
}

impl fmt::Debug for Replicator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replicator").finish_non_exhaustive()
    }
}
