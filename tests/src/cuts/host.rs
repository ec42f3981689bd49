//! Performs the effects of the replication engine on ideal memory.

use std::cell::{Cell, RefCell};
use std::ops::RangeInclusive;
use std::rc::{Rc, Weak};
use std::time::Duration;

use roaring::RoaringBitmap;
use scifs::namespace::cuts::CutOp;
use scifs::namespace::{Command, Layout, Namespace, NamespaceError};
use scifs::pager::{DirtyFile, WriteLedger};
use scifs::replication::{
    CutHost, CutReply, CutStep, DataPages, Fetch, FetchReply, Host, Job, MemberRole, Mutation, Outcome,
    PageData, PageRun, ReplicationError, Stage,
};
use scifs_control::files::Inode;
use scios::Nanos;
use scios::limits::PAGE_BYTES;

use super::{Cluster, PAGES};
use crate::procedures::{pass, until};

const TIMEOUT: Duration = Duration::from_secs(1);
/// The share of calls that time out, although the member may yet perform them.
const TIMEOUT_PERCENT: u64 = 2;

#[derive(Clone)]
pub(super) struct Member {
    cluster: Weak<RefCell<Cluster>>,
    role: MemberRole,
    ledger: Rc<RefCell<WriteLedger>>,
    /// The job that has the local claim borrows this.
    local_claim: Rc<RefCell<()>>,
}

/// The procedure that serves the call has the other reference, until it ends or its member fails.
type Call<Reply> = Rc<Cell<Option<Reply>>>;

impl Member {
    pub(super) fn new(cluster: &Rc<RefCell<Cluster>>, number: u32, is_client: bool) -> Self {
        let role = MemberRole { number, is_client, is_leaving: false };
        Self { cluster: Rc::downgrade(cluster), role, ledger: Rc::default(), local_claim: Rc::default() }
    }

    pub(super) fn role(&self) -> MemberRole {
        self.role
    }

    pub(super) fn job(&self) -> Job<'_, Self> {
        Job::new(self).expect("a procedure ends with its member")
    }

    pub(super) fn with<T>(&self, access: impl FnOnce(&mut Cluster) -> T) -> T {
        access(&mut self.cluster.upgrade().expect("the simulation is running").borrow_mut())
    }

    /// Takes a permit for a write, or else requests the intent.
    pub(super) fn try_admit(&self, inode: Inode) -> bool {
        let is_admitted = self.ledger.borrow_mut().try_count_permit(inode);
        if !is_admitted {
            self.ledger.borrow_mut().on_write_held(inode);
            self.start_intents();
        }
        is_admitted
    }

    /// Starts to commit the intents that have been requested.
    pub(super) fn start_intents(&self) {
        let inodes = self.ledger.borrow_mut().take_intent_requests(usize::MAX);
        if !inodes.is_empty() {
            self.call(self.role.number, async move |this| {
                let index = this.job().commit_intents(&inodes).await;
                this.ledger.borrow_mut().on_intents(&inodes, index.ok());
            });
        }
    }

    fn call<Reply: 'static>(
        &self,
        member: u32,
        serve: impl AsyncFnOnce(Self) -> Reply + 'static,
    ) -> Option<Call<Reply>> {
        self.with(|cluster| {
            let callee = cluster.members.get(&member)?.clone();
            let call = Call::default();
            let reply = Rc::clone(&call);
            cluster.spawn(member, async move { reply.set(Some(serve(callee).await)) });
            Some(call)
        })
    }

    async fn commit(&self, command: &Command) -> Result<u64, ReplicationError> {
        pass().await;
        Ok(self.with(|cluster| cluster.commit(command)).map_err(NamespaceError::Fs)?)
    }
}

impl Host for Member {
    type Call<Reply> = Call<Reply>;

    fn mutation(&self) -> Option<Mutation> {
        self.with(|cluster| cluster.mutation)
    }

    fn now(&self) -> Nanos {
        self.with(|cluster| cluster.now)
    }

    async fn sleep(&self, _: Duration) {
        pass().await;
    }

    fn timeout(&self) -> Duration {
        TIMEOUT
    }

    fn member(&self) -> Option<u32> {
        Some(self.role.number)
    }

    fn members(&self) -> Result<Vec<MemberRole>, ReplicationError> {
        Ok(self.with(|cluster| cluster.members.values().map(Self::role).collect()))
    }

    fn is_client(&self) -> bool {
        self.role.is_client
    }

    fn stage(&self) -> Stage {
        Stage::Serving
    }

    fn advance(&self, _: Stage) {
        unreachable!("no member evacuates")
    }

    fn assign_replicas(&self, mut candidates: Vec<u32>, count: usize, _: u64) -> Vec<u32> {
        candidates.truncate(count);
        candidates
    }

    fn read<T>(&self, read: impl FnOnce(&Namespace) -> T) -> T {
        self.with(|cluster| read(&cluster.namespace))
    }

    async fn run(&self, command: &Command) -> Result<u64, ReplicationError> {
        let mut command = command.clone();
        // The coordinator would stage groups only for a much larger file.
        if let Command::Cut { inode, op: CutOp::Commit { since, groups, .. } } = &mut command {
            let op = CutOp::Stage { since: *since, groups: groups.split_off(groups.len() / 2) };
            self.commit(&Command::Cut { inode: *inode, op }).await?;
        }
        let result = self.commit(&command).await;
        pass().await;
        result
    }

    async fn catch_up(&self) -> Outcome {
        Ok(())
    }

    async fn wait_for_index(&self, _: u64) -> Outcome {
        Ok(())
    }

    async fn barrier(&self, _: u64) -> Outcome {
        Ok(())
    }

    async fn file_size(&self, inode: Inode) -> Result<Option<u64>, ReplicationError> {
        Ok(Some(self.with(|cluster| cluster.info(inode).attr.size)))
    }

    fn start_fetch(&self, member: u32, fetch: Fetch) -> Option<Call<FetchReply>> {
        self.call(member, async move |callee| callee.job().serve_fetch(&fetch).await)
    }

    fn start_flush(&self, member: u32, inode: Inode) -> Option<Call<Outcome>> {
        self.call(member, async move |callee| callee.job().flush_file(inode).await)
    }

    async fn reply<Reply>(&self, call: Call<Reply>) -> Option<Reply> {
        if !self.with(|cluster| cluster.random.percent(TIMEOUT_PERCENT)) {
            until(|| Rc::strong_count(&call) == 1).await;
        }
        call.take()
    }

    fn dirty_files(&self) -> Vec<DirtyFile> {
        self.ledger.borrow().dirty_files()
    }

    async fn begin_flush(&self, inode: Inode, wait: bool) -> Option<RoaringBitmap> {
        until(|| !wait || !self.ledger.borrow().is_flushing(inode)).await;
        self.ledger.borrow_mut().begin_flush(inode)
    }

    fn end_flush(&self, inode: Inode, succeeded: bool, recorded: Option<u64>) -> Option<u64> {
        self.ledger.borrow_mut().end_flush(inode, succeeded, recorded)
    }

    fn end_flush_keeping_intent(&self, inode: Inode, flushed: Option<&RoaringBitmap>) {
        self.ledger.borrow_mut().end_flush_keeping_intent(inode, flushed);
    }

    async fn protect(&self, _: Inode, pages: &RoaringBitmap) -> Option<RoaringBitmap> {
        Some(pages.clone())
    }

    async fn release(&self) -> Outcome {
        Ok(())
    }

    async fn track_writes(&self, _: Inode) {}

    async fn stop_requests(&self) {}

    async fn data_pages(
        &self,
        ranges: &[(Inode, RangeInclusive<u32>)],
    ) -> Result<Option<DataPages>, ReplicationError> {
        let mut found = DataPages::new();
        for (inode, range) in ranges {
            let has_data =
                |page: &u32| range.contains(page) && self.with(|cluster| cluster.read(*inode, *page)) != 0;
            found.entry(*inode).or_default().extend(PAGES.into_iter().filter(has_data));
        }
        pass().await;
        Ok(Some(found))
    }

    async fn fetch_pages(&self, runs: &[PageRun]) -> Vec<Outcome> {
        vec![Ok(()); runs.len()]
    }

    fn unkeep(&self, _: Inode, _: &RoaringBitmap) {}

    async fn unkeep_all(&self) {}
}

impl CutHost for Member {
    type File = Inode;

    fn try_claim_locally(&self, _: Inode) -> Option<impl Sized> {
        self.local_claim.try_borrow_mut().ok()
    }

    fn start_cut_step(&self, member: u32, step: CutStep, _: Duration) -> Option<Call<CutReply>> {
        self.call(member, async move |callee| callee.job().serve_cut_step(step).await)
    }

    fn exclusively<T>(&self, transition: impl FnOnce() -> T) -> T {
        transition()
    }

    fn with_ledger<T>(&self, access: impl FnOnce(&mut WriteLedger) -> T) -> T {
        access(&mut self.ledger.borrow_mut())
    }

    /// Writes poll for their permits.
    fn retry_writes(&self) {}

    /// A fence takes effect at once.
    fn has_fenced_users(&self, _: Inode) -> bool {
        false
    }

    fn open(&self, inode: Inode) -> Result<Option<Inode>, ReplicationError> {
        Ok(Some(inode))
    }

    fn layout(&self, inode: &Inode) -> Option<Layout> {
        Some(self.with(|cluster| cluster.info(*inode).layout))
    }

    async fn read_pages(&self, inode: &Inode, pages: &[u32]) -> Result<Vec<PageData>, ReplicationError> {
        let mut runs = Vec::new();
        for run in pages.chunk_by(|a, b| a + 1 == *b) {
            let mut data = Vec::new();
            for &page in run {
                pass().await;
                data.extend_from_slice(&[self.with(|cluster| cluster.read(*inode, page)); PAGE_BYTES]);
            }
            runs.push(PageData { first: run[0], data });
        }
        Ok(runs)
    }

    async fn write_pages(&self, writes: Vec<(&Inode, PageData)>) -> Outcome {
        for (&inode, run) in writes {
            until(|| self.try_admit(inode)).await;
            for (page, data) in (run.first..).zip(run.data.chunks(PAGE_BYTES)) {
                pass().await;
                self.with(|cluster| cluster.write(inode, page, data[0]));
                self.ledger.borrow_mut().mark_dirty(inode, page);
            }
            self.ledger.borrow_mut().release_permit(inode);
        }
        Ok(())
    }
}
