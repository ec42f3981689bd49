//! Performs the effects of the replication engine on a simulated host, and reports flushes to the oracle.

use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::time::Duration;

use roaring::RoaringBitmap;
use scifs::coherence::MemberNo;
use scifs::namespace::{Command, Layout, Namespace};
use scifs::pager::{DirtyFile, WriteLedger};
use scifs::replication::{
    self, CutHost, CutReply, CutStep, DataPages, Fetch, FetchReply, MemberRole, Mutation, Outcome, PageData,
    PageRun, ReplicationError, Stage,
};
use scifs_control::files::Inode;
use scios::Nanos;

use super::table::{FILE, FILE_BYTES, index_of, page_at};
use super::task::{Replay, TaskId, Unhashed, Wait, Work};
use crate::model::host::Host;
use crate::model::twins::Waiter;

const NO_CUTS: &str = "the file rolls back by pages";

pub(super) struct Call<Reply> {
    task: TaskId,
    decode: fn(Vec<Outcome>) -> Reply,
}

impl Replay<'_, '_> {
    fn call<Reply>(&self, member: u32, work: Work, decode: fn(Vec<Outcome>) -> Reply) -> Option<Call<Reply>> {
        let task = self.input(|at| at.cx.replication.spawn(MemberNo(member), Some(self.me), work))?;
        Some(Call { task, decode })
    }
}

impl replication::Host for Replay<'_, '_> {
    type Call<Reply> = Call<Reply>;

    fn mutation(&self) -> Option<Mutation> {
        self.input(|at| at.cx.replication.setup.mutation)
    }

    fn now(&self) -> Nanos {
        self.input(|at| at.cx.replication.clock.unwrap_or_default())
    }

    async fn sleep(&self, duration: Duration) {
        self.wait(Wait::Time(self.now() + duration)).await;
    }

    /// A call fails only when its member is removed.
    fn timeout(&self) -> Duration {
        Duration::MAX
    }

    fn member(&self) -> Option<u32> {
        Some(self.me.0)
    }

    fn members(&self) -> Result<Vec<MemberRole>, ReplicationError> {
        Ok(self.input(|at| at.cx.replication.nodes.values().map(|node| node.role).collect()))
    }

    fn is_client(&self) -> bool {
        self.input(|at| at.node().role.is_client)
    }

    fn stage(&self) -> Stage {
        self.input(|at| at.node().stage)
    }

    fn advance(&self, stage: Stage) {
        self.input(|at| at.cx.replication.advance(self.me, stage));
    }

    fn assign_replicas(&self, mut candidates: Vec<u32>, count: usize, _: u64) -> Vec<u32> {
        let roomiest = self.input(|at| at.cx.replication.setup.roomiest);
        candidates.sort_by_key(|member| Some(*member as usize) != roomiest);
        candidates.truncate(count);
        candidates
    }

    fn read<T>(&self, read: impl FnOnce(&Namespace) -> T) -> T {
        read(self.input(|at| at.cx.replication.table.clone()).namespace())
    }

    async fn run(&self, command: &Command) -> Result<u64, ReplicationError> {
        self.wait(Wait::Turn).await;
        let Unhashed(index) = self.input(|at| Unhashed(at.cx.replication.commit(at.cx.oracle, command)));
        self.wait(Wait::Turn).await;
        Ok(index)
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

    async fn file_size(&self, _: Inode) -> Result<Option<u64>, ReplicationError> {
        Ok(Some(FILE_BYTES))
    }

    fn start_fetch(&self, member: u32, fetch: Fetch) -> Option<Call<FetchReply>> {
        let runs = fetch.runs.iter().map(|run| (run.first, run.last)).collect();
        self.call(member, Work::ServeFetch(runs), FetchReply)
    }

    fn start_flush(&self, member: u32, _: Inode) -> Option<Call<Outcome>> {
        self.call(member, Work::FlushFile, |outcomes| outcomes[0])
    }

    async fn reply<Reply>(&self, call: Call<Reply>) -> Option<Reply> {
        self.wait(Wait::Reply(call.task)).await;
        self.input(|at| at.cx.replication.replies.remove(&call.task).flatten()).map(call.decode)
    }

    fn dirty_files(&self) -> Vec<DirtyFile> {
        self.input(|at| Unhashed(at.node().ledger.dirty_files())).0
    }

    async fn begin_flush(&self, inode: Inode, wait: bool) -> Option<RoaringBitmap> {
        if wait {
            self.wait(Wait::EndOfFlush).await;
        }
        let pages = self.input(|at| {
            let pages = at.node().ledger.begin_flush(inode)?;
            at.cx.oracle.begin_flush(self.me);
            Some(Vec::from_iter(pages))
        });
        pages.map(RoaringBitmap::from_iter)
    }

    fn end_flush(&self, inode: Inode, succeeded: bool, recorded: Option<u64>) -> Option<u64> {
        self.input(|at| at.cx.oracle.end_flush(self.me, succeeded));
        self.input(|at| Unhashed(at.node().ledger.end_flush(inode, succeeded, recorded))).0
    }

    fn end_flush_keeping_intent(&self, _: Inode, _: Option<&RoaringBitmap>) {
        unreachable!("{NO_CUTS}")
    }

    async fn protect(&self, _: Inode, pages: &RoaringBitmap) -> Option<RoaringBitmap> {
        self.input(|at| {
            at.node().protecting = pages.iter().map(page_at).collect();
            at.on_host(Host::advance_protection);
        });
        self.wait(Wait::Protection).await;
        let kept: Vec<_> = self.input(|at| at.host.kept_pages().map(index_of).collect());
        Some(pages & RoaringBitmap::from_iter(kept))
    }

    async fn release(&self) -> Outcome {
        self.input(|at| at.host.lazy.begin_release(Waiter::Flush));
        self.wait(Wait::Release).await;
        self.input(|at| at.node().released.take().expect("the release has ended"))
    }

    /// The file has its number of replicas from the start.
    async fn track_writes(&self, _: Inode) {}

    /// A node that leaves has ended its operations before.
    async fn stop_requests(&self) {}

    async fn data_pages(
        &self,
        _: &[(Inode, RangeInclusive<u32>)],
    ) -> Result<Option<DataPages>, ReplicationError> {
        let pages = self.input(|at| at.cx.replication.pages.clone());
        Ok(Some([(FILE, pages.iter().copied().map(index_of).collect())].into()))
    }

    async fn fetch_pages(&self, runs: &[PageRun]) -> Vec<Outcome> {
        if self.input(|at| std::mem::take(&mut at.node().is_full)) {
            return vec![Err(ReplicationError::Full); runs.len()];
        }
        let pages_of = |run: &PageRun| (run.first..=run.last).map(page_at);
        self.input(|at| {
            at.task().awaited_pages = runs.iter().flat_map(pages_of).collect();
            for page in runs.iter().flat_map(pages_of) {
                at.on_host(|host, cx| host.fetch(cx, page));
            }
        });
        self.wait(Wait::Pages).await;
        let lost = self.input(|at| std::mem::take(&mut at.task().lost_pages));
        let is_lost = |run| pages_of(run).any(|page| lost.contains(&page));
        runs.iter().map(|run| if is_lost(run) { Err(ReplicationError::Lost) } else { Ok(()) }).collect()
    }

    fn unkeep(&self, _: Inode, pages: &RoaringBitmap) {
        self.input(|at| {
            if !at.cx.replication.must_keep(self.me) {
                at.node().to_unkeep.extend(pages.iter().map(page_at));
            }
        });
    }

    async fn unkeep_all(&self) {
        self.wait(Wait::Turn).await;
        self.input(|at| at.on_host(|host, cx| host.unkeep(cx, |_| true)));
    }
}

/// Cuts copy pages between files, which this model lacks. They have a simulator of their own.
impl CutHost for Replay<'_, '_> {
    type File = Infallible;

    fn try_claim_locally(&self, _: Inode) -> Option<impl Sized> {
        None::<()>
    }

    fn start_cut_step(&self, _: u32, _: CutStep, _: Duration) -> Option<Call<CutReply>> {
        unreachable!("{NO_CUTS}")
    }

    fn exclusively<T>(&self, _: impl FnOnce() -> T) -> T {
        unreachable!("{NO_CUTS}")
    }

    fn with_ledger<T>(&self, _: impl FnOnce(&mut WriteLedger) -> T) -> T {
        unreachable!("{NO_CUTS}")
    }

    fn retry_writes(&self) {
        unreachable!("{NO_CUTS}")
    }

    fn has_fenced_users(&self, _: Inode) -> bool {
        unreachable!("{NO_CUTS}")
    }

    fn open(&self, _: Inode) -> Result<Option<Infallible>, ReplicationError> {
        unreachable!("{NO_CUTS}")
    }

    fn layout(&self, file: &Infallible) -> Option<Layout> {
        match *file {}
    }

    async fn read_pages(&self, file: &Infallible, _: &[u32]) -> Result<Vec<PageData>, ReplicationError> {
        match *file {}
    }

    async fn write_pages(&self, _: Vec<(&Infallible, PageData)>) -> Outcome {
        unreachable!("{NO_CUTS}")
    }
}
