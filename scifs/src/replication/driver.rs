//! Performs the effects of the replication engine in a daemon. Every `async` method blocks its thread.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, bounded};
use parking_lot::Mutex;
use roaring::RoaringBitmap;
use rustc_hash::FxHashSet;
use scios::metrics::Counter;
use scios::rpc::{PendingCall, Request};
use scios::{Nanos, WorkerPool};

use super::copy;
use super::host::{CutHost, DataPages, Host, MemberRole, PageData, Stage};
use super::job::Job;
use super::limits::{CUT_STEPS_MAX, FETCHES_MAX, QUEUED_REQUESTS_MAX};
use super::wire::{CutReply, CutStep, Fetch, FetchReply, Flush, Outcome, PageRun, ReplicationError};
use crate::namespace::replicas::FileExtent;
use crate::namespace::{Command, Inode, Layout, Namespace, NamespaceClient, Query, QueryResult};
use crate::pager::{DirtyFile, File, Pager, PagerError, WriteLedger};
use crate::procedure::run_blocking;

const OPERATION: &str = "replicate";

/// Returns whether fenced descriptors or mappings of a file on this node may still change it.
pub type FencedUsers = Box<dyn Fn(Inode) -> bool + Send + Sync>;

pub(super) struct Driver {
    pub(super) pager: Arc<Pager>,
    pub(super) namespace: Arc<NamespaceClient>,
    pub(super) fetched_pages: Counter,
    stage: Mutex<Stage>,
    has_fenced_users: OnceLock<FencedUsers>,
    local_claims: Mutex<FxHashSet<Inode>>,
    cut_transition: Mutex<()>,
    fetches: WorkerPool,
    cut_steps: WorkerPool,
}

pub(super) enum Call<Reply> {
    Local { reply: Receiver<Reply>, deadline: Option<Instant> },
    Remote(PendingCall<Reply>),
}

/// The result of fetching the run at `position` in a request.
struct FetchedRun {
    position: usize,
    file: Arc<File>,
    result: Result<(), PagerError>,
}

struct LocalClaim<'a> {
    driver: &'a Driver,
    inode: Inode,
}

impl Drop for LocalClaim<'_> {
    fn drop(&mut self) {
        self.driver.local_claims.lock().remove(&self.inode);
    }
}

impl Driver {
    pub(super) fn new(pager: &Arc<Pager>, namespace: &Arc<NamespaceClient>) -> Arc<Self> {
        Arc::new(Self {
            pager: Arc::clone(pager),
            namespace: Arc::clone(namespace),
            fetched_pages: Counter::default(),
            stage: Mutex::default(),
            has_fenced_users: OnceLock::new(),
            local_claims: Mutex::default(),
            cut_transition: Mutex::new(()),
            fetches: WorkerPool::new("replica", FETCHES_MAX, QUEUED_REQUESTS_MAX),
            cut_steps: WorkerPool::new("replica-cut", CUT_STEPS_MAX, QUEUED_REQUESTS_MAX),
        })
    }

    /// Connects to the node's open files. Must precede the first step of a cut.
    pub(super) fn start(&self, has_fenced_users: FencedUsers) {
        self.has_fenced_users.get_or_init(|| has_fenced_users);
    }

    /// Serves a valid request on another thread. Drops `done` if too many are waiting.
    pub(super) fn submit_fetch(
        self: &Arc<Self>,
        fetch: Fetch,
        done: impl FnOnce(FetchReply) + Send + 'static,
    ) {
        let this = Arc::clone(self);
        let serve = move || match Job::new(&this) {
            Ok(job) => done(run_blocking(job.serve_fetch(&fetch))),
            Err(error) => done(FetchReply(vec![Err(error); fetch.runs.len()])),
        };
        if let Err(error) = self.fetches.execute(serve) {
            tracing::debug!(%error, "rejected a request to fetch replicas");
        }
    }

    /// Performs a step on another thread. Drops `done` if too many are waiting.
    pub(super) fn submit_cut_step(
        self: &Arc<Self>,
        step: CutStep,
        done: impl FnOnce(CutReply) + Send + 'static,
    ) {
        let this = Arc::clone(self);
        let serve = move || done(Job::new(&this).and_then(|mut job| run_blocking(job.serve_cut_step(step))));
        if let Err(error) = self.cut_steps.execute(serve) {
            tracing::debug!(%error, "rejected a step of a cut");
        }
    }

    /// Starts a call to another member. Returns `None` if that member or this node has left.
    fn call<R: Request>(&self, member: u32, request: &R, timeout: Duration) -> Option<Call<R::Reply>> {
        let cluster = self.namespace.cluster(OPERATION).ok()?;
        let peer = cluster.view().member_by_number(member)?.id;
        // Connections are established on demand.
        cluster.keep_connected(peer);
        Some(Call::Remote(self.namespace.rpc().start_call(peer, request, timeout)))
    }

    fn must_keep(&self, extent: FileExtent, me: u32) -> bool {
        let stage = *self.stage.lock();
        self.namespace.read(|namespace| stage.must_keep(namespace, extent, me))
    }
}

impl Host for Arc<Driver> {
    type Call<Reply> = Call<Reply>;

    fn now(&self) -> Nanos {
        Nanos::monotonic()
    }

    async fn sleep(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn timeout(&self) -> Duration {
        self.namespace.timeout()
    }

    fn member(&self) -> Option<u32> {
        self.namespace.member()
    }

    fn members(&self) -> Result<Vec<MemberRole>, ReplicationError> {
        let view = self.namespace.cluster(OPERATION)?.view();
        let roles = view.members().map(|member| MemberRole {
            number: member.number,
            is_client: member.is_client,
            is_leaving: member.leaving,
        });
        Ok(roles.collect())
    }

    fn is_client(&self) -> bool {
        self.pager.files().is_client()
    }

    fn stage(&self) -> Stage {
        *self.stage.lock()
    }

    fn advance(&self, stage: Stage) {
        let mut current = self.stage.lock();
        *current = stage.max(*current);
    }

    fn assign_replicas(&self, candidates: Vec<u32>, count: usize, bytes: u64) -> Vec<u32> {
        self.pager.free_memory().assign_replicas(candidates, count, bytes)
    }

    fn read<T>(&self, read: impl FnOnce(&Namespace) -> T) -> T {
        self.namespace.read(read)
    }

    async fn run(&self, command: &Command) -> Result<u64, ReplicationError> {
        Ok(self.namespace.run(command)?.index)
    }

    async fn catch_up(&self) -> Outcome {
        Ok(self.namespace.catch_up()?)
    }

    async fn wait_for_index(&self, index: u64) -> Outcome {
        Ok(self.namespace.wait_for_index(index)?)
    }

    async fn barrier(&self, index: u64) -> Outcome {
        Ok(self.namespace.barrier(index)?)
    }

    async fn file_size(&self, inode: Inode) -> Result<Option<u64>, ReplicationError> {
        match self.namespace.query(&Query::File { inode })? {
            QueryResult::File(info) => Ok(Some(info.attr.size)),
            _ => Ok(None),
        }
    }

    fn start_fetch(&self, member: u32, fetch: Fetch) -> Option<Call<FetchReply>> {
        if member != self.member()? {
            return self.call(member, &fetch, self.timeout());
        }
        let (sender, reply) = bounded(1);
        self.submit_fetch(fetch, move |reply| drop(sender.send(reply)));
        Some(Call::Local { reply, deadline: None })
    }

    fn start_flush(&self, member: u32, inode: Inode) -> Option<Call<Outcome>> {
        self.call(member, &Flush(inode), self.timeout())
    }

    async fn reply<Reply>(&self, call: Call<Reply>) -> Option<Reply> {
        match call {
            Call::Local { reply, deadline: None } => reply.recv().ok(),
            Call::Local { reply, deadline: Some(deadline) } => reply.recv_deadline(deadline).ok(),
            Call::Remote(call) => {
                call.wait().inspect_err(|error| tracing::debug!(%error, "a replication request failed")).ok()
            }
        }
    }

    fn dirty_files(&self) -> Vec<DirtyFile> {
        self.pager.writes().dirty_files()
    }

    async fn begin_flush(&self, inode: Inode, wait: bool) -> Option<RoaringBitmap> {
        self.pager.writes().begin_flush(inode, wait)
    }

    fn end_flush(&self, inode: Inode, succeeded: bool, recorded: Option<u64>) -> Option<u64> {
        self.pager.writes().end_flush(inode, succeeded, recorded)
    }

    fn end_flush_keeping_intent(&self, inode: Inode, flushed: Option<&RoaringBitmap>) {
        self.pager.writes().end_flush_keeping_intent(inode, flushed);
    }

    async fn protect(&self, inode: Inode, pages: &RoaringBitmap) -> Option<RoaringBitmap> {
        let file = self.pager.files().get(inode)?;
        Some(self.pager.replicas().protect(&file, pages))
    }

    async fn release(&self) -> Outcome {
        Ok(self.pager.release_and_wait()?)
    }

    async fn track_writes(&self, inode: Inode) {
        let resync = self.namespace.read(|namespace| namespace.replicas().resync(inode));
        // Without local state, the file has no writers here, and its first open applies the number.
        if self.pager.files().get(inode).is_none() {
            return;
        }
        let Ok(Some(_)) = self.open(inode) else { return };
        if resync.is_some_and(|resync| resync.is_initial) {
            self.pager.replicas().protect_file(inode);
            // This fails only at the end of the membership.
            let _ = self.pager.release_and_wait();
        }
    }

    async fn stop_requests(&self) {
        self.pager.lifecycle().stop_requests();
    }

    async fn data_pages(
        &self,
        ranges: &[(Inode, RangeInclusive<u32>)],
    ) -> Result<Option<DataPages>, ReplicationError> {
        let mut files = BTreeMap::new();
        let mut wanted = Vec::new();
        for (inode, range) in ranges {
            if !files.contains_key(inode) {
                files.insert(*inode, self.open(*inode)?);
            }
            // A deleted file has no data.
            if let Some(file) = &files[inode] {
                wanted.push((Arc::clone(file), range.clone()));
            }
        }
        Ok(self.pager.queries().data_pages(&wanted).ok())
    }

    async fn fetch_pages(&self, runs: &[PageRun]) -> Vec<Outcome> {
        let mut outcomes = vec![Ok(()); runs.len()];
        let (sender, receiver) = bounded(runs.len());
        for (position, run) in runs.iter().enumerate() {
            match self.open(run.inode) {
                Ok(Some(file)) => {
                    // This outcome remains if the pager drops the request.
                    outcomes[position] = Err(ReplicationError::Unreachable);
                    let sender = sender.clone();
                    let held = Arc::clone(&file);
                    let done = move |result| drop(sender.send(FetchedRun { position, file: held, result }));
                    self.pager.io().fetch_replicas(&file, run.first..=run.last, done);
                }
                Ok(None) => {}
                Err(error) => outcomes[position] = Err(error),
            }
        }
        drop(sender);
        for FetchedRun { position, file, result } in receiver {
            outcomes[position] = match result {
                Ok(()) => {
                    self.fetched_pages.add(runs[position].pages() as u64);
                    Ok(())
                }
                // A deleted file needs no replicas.
                Err(_) if file.is_deleted() => Ok(()),
                Err(error) => Err(error.into()),
            };
        }
        outcomes
    }

    fn unkeep(&self, inode: Inode, pages: &RoaringBitmap) {
        let (Some(me), Some(file)) = (self.member(), self.pager.files().get(inode)) else { return };
        self.pager.replicas().unkeep(&file, pages, |index| self.must_keep(FileExtent::new(inode, index), me));
    }

    async fn unkeep_all(&self) {
        let Some(me) = self.member() else { return };
        self.pager.replicas().unkeep_all(|inode, index| self.must_keep(FileExtent::new(inode, index), me));
    }
}

impl CutHost for Arc<Driver> {
    type File = Arc<File>;

    fn try_claim_locally(&self, inode: Inode) -> Option<impl Sized> {
        let is_new = self.local_claims.lock().insert(inode);
        is_new.then(|| LocalClaim { driver: self, inode })
    }

    fn start_cut_step(&self, member: u32, step: CutStep, timeout: Duration) -> Option<Call<CutReply>> {
        if member != self.member()? {
            return self.call(member, &step, timeout);
        }
        let (sender, reply) = bounded(1);
        self.submit_cut_step(step, move |reply| drop(sender.send(reply)));
        Some(Call::Local { reply, deadline: Some(Instant::now() + timeout) })
    }

    fn exclusively<T>(&self, transition: impl FnOnce() -> T) -> T {
        let _guard = self.cut_transition.lock();
        transition()
    }

    fn with_ledger<T>(&self, access: impl FnOnce(&mut WriteLedger) -> T) -> T {
        self.pager.writes().with_ledger(access)
    }

    fn retry_writes(&self) {
        self.pager.writes().retry_parked();
    }

    fn has_fenced_users(&self, inode: Inode) -> bool {
        self.has_fenced_users.get().is_some_and(|has_users| has_users(inode))
    }

    fn open(&self, inode: Inode) -> Result<Option<Arc<File>>, ReplicationError> {
        let query = || match self.namespace.query_local_with_index(&Query::File { inode }) {
            Ok((index, QueryResult::File(info))) => Some((index, info)),
            _ => None,
        };
        if query().is_none() {
            return Ok(None);
        }
        // Events are ignored until the pager knows the file, so the first result may be outdated.
        let file = self.pager.file(inode)?;
        let Some((index, info)) = query() else {
            self.pager.delete_file(inode);
            return Ok(None);
        };
        self.pager.apply_info(&file, index, &info);
        Ok(Some(file))
    }

    fn layout(&self, file: &Arc<File>) -> Option<Layout> {
        let query = Query::File { inode: file.inode() };
        let Ok((index, QueryResult::File(info))) = self.namespace.query_local_with_index(&query) else {
            return None;
        };
        self.pager.apply_info(file, index, &info);
        Some(info.layout)
    }

    async fn read_pages(&self, file: &Arc<File>, pages: &[u32]) -> Result<Vec<PageData>, ReplicationError> {
        copy::read_pages(&self.pager, file, pages)
    }

    async fn write_pages(&self, writes: Vec<(&Arc<File>, PageData)>) -> Outcome {
        copy::write_runs(&self.pager, writes)
    }

    fn recycle(&self, buffer: Vec<u8>) {
        self.pager.io().recycle_buffer(buffer);
    }
}
