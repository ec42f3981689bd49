//! The replication service of one incarnation: its background threads, and its handlers for RPCs and events.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use scios::WorkerPool;
use scios::limits::PAGE_BYTES;
use scios::metrics::Registry;
use scios::rpc::Responder;
use scios::timer::Task;

use super::flush::first_failure;
use super::job::{Failures, Job};
use super::limits::{
    FLUSH_BATCH_PAGES, FLUSHES_MAX, QUEUED_REQUESTS_MAX, REPAIR_EXTENTS_MAX, REPAIR_INTERVAL, REPAIR_PAUSE,
};
use super::participant::FencedUsers;
use super::store::Store;
use super::wire::{CutStep, Fetch, Flush, ReplicationError};
use crate::coherence::limits::EXTENT_PAGES;
use crate::namespace::limits::{INODE_MAX, REPLICA_CHANGES_MAX};
use crate::namespace::replicas::{FileExtent, Replica, ReplicaChange, ReplicaOp, ReplicaState, copies};
use crate::namespace::{Inode, Namespace, NamespaceClient};
use crate::pager::Pager;

/// Methods documented as blocking must not be called from a FUSE worker or a receive thread.
pub struct Replicator {
    store: Arc<Store>,
    /// Serves flush requests and events. A job may wait for the store's pool, on any member.
    pool: WorkerPool,
    /// Separate from the background flush, which frees the memory that a cut may be waiting for.
    cut_task: Task,
    repair_task: Task,
}

impl Replicator {
    /// Creates the service and registers it with the RPC endpoint, which must not have been started yet.
    pub fn new(pager: &Arc<Pager>, namespace: &Arc<NamespaceClient>, registry: &Registry) -> Arc<Self> {
        let this = Arc::new(Self {
            store: Store::new(pager, namespace),
            pool: WorkerPool::new("replica-sync", FLUSHES_MAX, QUEUED_REQUESTS_MAX),
            cut_task: Task::default(),
            repair_task: Task::default(),
        });
        let help = "Pages that this node has stored or confirmed as a replica.";
        registry.register_counter("scifs_replicated_pages_total", help, &[], &this.store.fetched_pages);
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
        self.store.submit(fetch, move |reply| responder.reply(&reply));
    }

    fn on_flush(self: &Arc<Self>, Flush(inode): Flush, responder: Responder<Flush>) {
        if inode >= INODE_MAX {
            responder.malformed("invalid inode");
            return;
        }
        let store = Arc::clone(&self.store);
        responder.reply_from(&self.pool, move || first_failure(Job::new(&store)?.flush(&[inode], true)));
    }

    fn on_cut_step(self: &Arc<Self>, step: CutStep, responder: Responder<CutStep>) {
        if step.inode >= INODE_MAX {
            responder.malformed("invalid inode");
            return;
        }
        self.store.participant.submit(&self.store, step, move |reply| responder.reply(&reply));
    }

    /// Starts the background threads. Dirty pages are flushed every `interval`.
    pub fn start(self: &Arc<Self>, interval: Duration, has_fenced_users: FencedUsers) -> std::io::Result<()> {
        self.store.participant.start(has_fenced_users);
        let this = Arc::clone(self);
        std::thread::Builder::new().name("replica-intent".into()).spawn(move || this.record_intents())?;
        self.start_task(self.store.pager.writes().flush_task(), "replica-flush", interval, flush_all)?;
        self.start_task(&self.cut_task, "replica-save", interval, save_all)?;
        self.start_task(&self.repair_task, "replica-repair", REPAIR_INTERVAL, repair_all)
    }

    /// Lets the threads exit. The pager must end next.
    pub fn end(&self) {
        self.store.pager.writes().flush_task().stop();
        self.cut_task.stop();
        self.repair_task.stop();
    }

    /// Blocks until every completed write to a file, from any node, is on as many nodes as the file wants.
    pub fn sync(&self, inode: Inode) -> Result<(), ReplicationError> {
        Job::new(&self.store)?.sync(inode)
    }

    /// Blocks until a failure of this node can no longer undo its completed writes to a file. Unlike `sync`,
    /// this is content with the replicas that the cluster can provide.
    pub fn secure_own_writes(&self, inode: Inode) -> Result<(), ReplicationError> {
        let mut job = Job::new(&self.store)?;
        if job.save(inode, true)? { Ok(()) } else { first_failure(job.flush(&[inode], true)) }
    }

    /// Works like `secure_own_writes` on all nodes that write to the file.
    pub fn secure_all_writes(&self, inode: Inode) -> Result<(), ReplicationError> {
        Job::new(&self.store)?.secure_all_writes(inode)
    }

    /// Flushes this node's writes to some files together, and returns the files for which that failed.
    /// `inodes` must be in ascending order. Blocks.
    pub fn flush(&self, inodes: &[Inode]) -> Result<BTreeMap<Inode, ReplicationError>, ReplicationError> {
        Job::new(&self.store)?.flush(inodes, true)
    }

    /// Flushes all of this node's writes. Blocks.
    pub fn flush_own_writes(&self) -> Result<(), ReplicationError> {
        Job::new(&self.store)?.flush_own_writes()
    }

    /// Makes sure that a file which rolls back consistently has a cut with every completed write. Blocks.
    pub fn save(&self, inode: Inode) -> Result<(), ReplicationError> {
        Job::new(&self.store)?.save(inode, true).map(drop)
    }

    /// Blocks until a file that has rolled back consistently has returned to its last cut.
    pub fn finish_rollback(&self, inode: Inode) -> Result<(), ReplicationError> {
        Job::new(&self.store)?.restore(inode, true)
    }

    /// Works like `finish_rollback` for all files, and returns those for which that failed.
    pub fn finish_rollbacks(&self) -> Result<BTreeMap<Inode, ReplicationError>, ReplicationError> {
        Ok(Job::new(&self.store)?.restore_all(true))
    }

    /// Resumes a file's writers if this node has taken part in a cut that is over.
    pub fn on_cut_ended(&self, inode: Inode) {
        self.store.participant.on_cut_ended(inode);
    }

    /// Prepares a handover: moves this node's replicas, stops its requests and flushes its writes. Blocks.
    pub fn evacuate(&self) -> Result<(), ReplicationError> {
        self.store.begin_leaving();
        let result = Job::new(&self.store)?.evacuate();
        self.unkeep_removed();
        result
    }

    /// Estimates the bytes that this node could drop when it leaves, because every member is their replica.
    pub fn bytes_on_all_members(&self) -> u64 {
        let Ok(job) = Job::new(&self.store) else { return 0 };
        let members = job.view().map_or(usize::MAX, |view| view.contributors().count());
        let extent_bytes = u64::from(EXTENT_PAGES) * PAGE_BYTES as u64;
        let mut bytes = 0;
        for extent in job.find_extents(0..=Inode::MAX, |replicas, _| copies(replicas) >= members) {
            let Some(file) = self.store.pager.files().get(extent.inode) else { continue };
            let file_bytes = file.size().next_multiple_of(PAGE_BYTES as u64);
            let start = u64::from(extent.index) * extent_bytes;
            bytes += file_bytes.saturating_sub(start).min(extent_bytes);
        }
        bytes
    }

    /// Starts to replace the copies that a change of the membership may have taken away.
    pub fn on_view(&self) {
        self.repair_task.request();
        if self.store.pager.files().is_client() {
            // Until this flush, the dirty pages may have no fallbacks.
            self.store.pager.writes().flush_task().request();
        }
    }

    /// Handles a change of a file's number of replicas. Calls `done` once all further writes are tracked.
    pub fn on_replicas_wanted(&self, inode: Inode, done: impl FnOnce() + Send + 'static) {
        self.repair_task.request();
        if self.store.pager.files().get(inode).is_none() {
            done();
            return;
        }
        let store = Arc::clone(&self.store);
        let job = move || {
            store.track_writes(inode);
            done();
        };
        if let Err(error) = self.pool.execute(job) {
            tracing::error!(inode, %error, "failed to apply a change of a file's replicas");
        }
    }

    /// Frees the pages of an extent if this node is the replica that was removed.
    pub fn on_replica_removed(&self, extent: FileExtent, member: u32) {
        if self.store.namespace.member() == Some(member)
            && let Some(file) = self.store.pager.files().get(extent.inode)
        {
            self.store.unkeep(&file, &extent.pages().collect(), member);
        }
    }

    /// Stops keeping the flushed pages of all extents of which this node is not a replica.
    pub fn unkeep_removed(&self) {
        let Some(me) = self.store.namespace.member() else { return };
        let is_replica = |inode, index| self.store.must_keep(FileExtent::new(inode, index), me);
        self.store.pager.replicas().unkeep_all(is_replica);
    }

    fn record_intents(&self) {
        let writes = self.store.pager.writes();
        while let Some(inodes) = writes.wait_for_intent_requests(REPLICA_CHANGES_MAX) {
            let index = self.commit_intents(&inodes);
            writes.on_intents(&inodes, index.ok());
        }
    }

    /// Returns the log index of the commit.
    fn commit_intents(&self, inodes: &[Inode]) -> Result<u64, ReplicationError> {
        let job = Job::new(&self.store)?;
        let begin = |&inode| ReplicaChange { inode, op: ReplicaOp::BeginWrites { member: job.me } };
        let changes: Vec<_> = inodes.iter().map(begin).collect();
        job.commit(&changes)
    }

    /// Runs `work` after each request or interval. Warns when it starts to fail.
    fn start_task(
        &self,
        task: &Task,
        name: &str,
        interval: Duration,
        work: fn(&mut Job<'_>) -> Result<Failures, ReplicationError>,
    ) -> std::io::Result<()> {
        let store = Arc::clone(&self.store);
        let mut previous = Ok(());
        task.start(name, Some(interval), move || {
            let Ok(mut job) = Job::new(&store) else { return };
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

fn flush_all(job: &mut Job<'_>) -> Result<Failures, ReplicationError> {
    let mut failures = Failures::new();
    let mut batch = Vec::new();
    let mut pages = 0;
    for file in job.store.pager.writes().dirty_files() {
        if !batch.is_empty() && pages + file.pages >= FLUSH_BATCH_PAGES {
            failures.extend(job.flush(&batch, false)?);
            batch.clear();
            pages = 0;
        }
        batch.push(file.inode);
        // A clean file counts too, which bounds the number of files in a batch.
        pages += file.pages.max(1);
    }
    if !batch.is_empty() {
        failures.extend(job.flush(&batch, false)?);
    }
    Ok(failures)
}

fn save_all(job: &mut Job<'_>) -> Result<Failures, ReplicationError> {
    // A cut pauses all writers of its file, so they must not each take one per interval.
    let failures = job.save_written_files(job.store.background_cuts_index.load(Ordering::Relaxed), false);
    job.store.background_cuts_index.store(job.read(Namespace::applied), Ordering::Relaxed);
    Ok(failures)
}

/// Only the oldest contributor restores and repairs files.
fn repair_all(job: &mut Job<'_>) -> Result<Failures, ReplicationError> {
    job.release_stale_claims()?;
    let view = job.view()?;
    if view.contributors().map(|member| member.number).min() != Some(job.me) {
        return Ok(Failures::new());
    }
    // This comes first, because programs are waiting for it, and it replaces all replicas of these files.
    let mut failures = job.restore_all(true);
    let resyncing: Vec<_> = job.read(|namespace| namespace.replicas().resyncing_files().collect());
    for inodes in resyncing.chunks(REPAIR_EXTENTS_MAX) {
        failures.extend(job.resync(inodes)?);
    }
    let contributors = view.contributors().count();
    let can_improve = |replicas: &[Replica], wanted: usize| {
        let count = |state| replicas.iter().filter(|replica| replica.state == state).count();
        count(ReplicaState::Complete) < wanted
            && (replicas.len() < contributors || count(ReplicaState::Joining) > 0)
    };
    failures.extend(job.repair(&job.find_extents(0..=Inode::MAX, can_improve))?);
    failures.extend(job.save_idle_files());
    if job.has_met_leaving_member() {
        // Removing that member's replicas has requested another repair, which would choose it again.
        std::thread::sleep(REPAIR_PAUSE);
    }
    Ok(failures)
}

impl fmt::Debug for Replicator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replicator").finish_non_exhaustive()
    }
}
