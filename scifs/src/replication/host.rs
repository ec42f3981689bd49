//! The inputs and effects of the replication engine. [`crate::procedure`] explains how a host drives it.
#![expect(async_fn_in_trait, reason = "a procedure never moves to another thread")]

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use roaring::RoaringBitmap;
use scios::Nanos;
use scios::limits::PAGE_BYTES;

use super::wire::{CutReply, CutStep, Fetch, FetchReply, Outcome, PageRun, ReplicationError};
use crate::namespace::replicas::FileExtent;
use crate::namespace::{Command, Inode, Layout, Namespace};
use crate::pager::{DirtyFile, WriteLedger};

/// How far a node has come in giving up its replicas. It only moves forward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Stage {
    #[default]
    Serving,
    /// The node takes on no further extents.
    Leaving,
    /// The node has stopped serving requests, so it cannot fetch any page.
    Closed,
    /// Others have replaced all its replicas.
    Evacuated,
}

impl Stage {
    /// Returns whether a member in this stage must keep the pages of an extent as a replica.
    pub fn must_keep(self, namespace: &Namespace, extent: FileExtent, member: u32) -> bool {
        // For lack of other members, a repair may name an evacuated node again. It refuses every fetch, so
        // nobody relies on its pages, and keeping them would stall its handover.
        self != Self::Evacuated
            && namespace.replicas().of_extent(extent).iter().any(|replica| replica.member == member)
    }
}

/// What replication knows about a member of the current view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MemberRole {
    pub number: u32,
    pub is_client: bool,
    /// The member has asked for its removal.
    pub is_leaving: bool,
}

/// The pages that hold data, by file.
pub type DataPages = BTreeMap<Inode, RoaringBitmap>;

/// The contents of consecutive pages.
#[derive(Debug)]
pub struct PageData {
    pub first: u32,
    pub data: Vec<u8>,
}

impl PageData {
    pub(super) fn offset(&self) -> u64 {
        u64::from(self.first) * PAGE_BYTES as u64
    }
}

/// The node on which a job runs.
pub trait Host {
    /// A request that has been sent.
    type Call<Reply>;

    #[cfg(feature = "mutations")]
    fn mutation(&self) -> Option<super::Mutation> {
        None
    }

    // Time.

    fn now(&self) -> Nanos;
    async fn sleep(&self, duration: Duration);
    /// Returns the time within which the cluster expels an unreachable member.
    fn timeout(&self) -> Duration;

    // Membership.

    /// Returns this node's number, or `None` after its membership.
    fn member(&self) -> Option<u32>;
    fn members(&self) -> Result<Vec<MemberRole>, ReplicationError>;
    fn is_client(&self) -> bool;
    fn stage(&self) -> Stage;
    /// Enters a stage, unless the node is already past it.
    fn advance(&self, stage: Stage);
    /// Assigns `bytes` to up to `count` candidates. Prefers those with room, and then those that come first.
    fn assign_replicas(&self, candidates: Vec<u32>, count: usize, bytes: u64) -> Vec<u32>;

    // The namespace.

    /// Reads this node's copy of the namespace, which may be stale.
    fn read<T>(&self, read: impl FnOnce(&Namespace) -> T) -> T;
    /// Commits a command, and returns its log index once this node has applied it.
    async fn run(&self, command: &Command) -> Result<u64, ReplicationError>;
    /// Waits until this node has applied all commands that are committed now.
    async fn catch_up(&self) -> Outcome;
    async fn wait_for_index(&self, index: u64) -> Outcome;
    /// Waits until the other members have handled the events up to a log index.
    async fn barrier(&self, index: u64) -> Outcome;
    /// Returns the committed size of a file.
    async fn file_size(&self, inode: Inode) -> Result<Option<u64>, ReplicationError>;

    // Requests to members. They cannot start if either node has left.

    /// Has a member, which may be this node, run `Job::serve_fetch`.
    fn start_fetch(&self, member: u32, fetch: Fetch) -> Option<Self::Call<FetchReply>>;
    /// Has another member run `Job::flush_file`.
    fn start_flush(&self, member: u32, inode: Inode) -> Option<Self::Call<Outcome>>;
    /// Returns `None` if the call fails.
    async fn reply<Reply>(&self, call: Self::Call<Reply>) -> Option<Reply>;

    // Dirty pages. `WriteLedger` has methods of the same names.

    fn dirty_files(&self) -> Vec<DirtyFile>;
    /// With `wait`, first waits for the end of a running flush.
    async fn begin_flush(&self, inode: Inode, wait: bool) -> Option<RoaringBitmap>;
    fn end_flush(&self, inode: Inode, succeeded: bool, recorded: Option<u64>) -> Option<u64>;
    fn end_flush_keeping_intent(&self, inode: Inode, flushed: Option<&RoaringBitmap>);

    // Pages.

    /// Write-protects pages. Returns those that have not been truncated, or `None` for a deleted file.
    async fn protect(&self, inode: Inode, pages: &RoaringBitmap) -> Option<RoaringBitmap>;
    /// Publishes this node's stores to lazy pages.
    async fn release(&self) -> Outcome;
    /// Applies a file's number of replicas. If it has just become replicated, makes all further stores to it
    /// fault, and publishes the earlier ones.
    async fn track_writes(&self, inode: Inode);
    /// Fails all further accesses of local programs.
    async fn stop_requests(&self);
    /// Asks the homes which pages of some disjoint ranges hold data. Returns `None` if one does not respond.
    async fn data_pages(
        &self,
        ranges: &[(Inode, RangeInclusive<u32>)],
    ) -> Result<Option<DataPages>, ReplicationError>;
    /// Fetches and keeps pages, and returns an outcome for each run.
    async fn fetch_pages(&self, runs: &[PageRun]) -> Vec<Outcome>;
    /// Stops keeping the flushed pages among `pages`, except where [`Stage::must_keep`] holds. The test and
    /// its consequence must be atomic with respect to fetches.
    fn unkeep(&self, inode: Inode, pages: &RoaringBitmap);
    /// Works like `unkeep` for all pages.
    async fn unkeep_all(&self);
}

/// What the files that roll back consistently need in addition.
pub trait CutHost: Host {
    /// A file whose pages this node can access.
    type File;

    /// Keeps this node's other jobs from a file's claim until the result is dropped. Returns `None` if one of
    /// them has it or is obtaining it. The namespace excludes only other members.
    fn try_claim_locally(&self, inode: Inode) -> Option<impl Sized>;
    /// Has a member, which may be this node, run `Job::serve_cut_step`.
    fn start_cut_step(&self, member: u32, step: CutStep, timeout: Duration) -> Option<Self::Call<CutReply>>;

    /// Runs `transition`, which joins or leaves a cut, while no other is running on this node.
    fn exclusively<T>(&self, transition: impl FnOnce() -> T) -> T;
    fn with_ledger<T>(&self, access: impl FnOnce(&mut WriteLedger) -> T) -> T;
    /// Lets the write requests that have got no permit try again.
    fn retry_writes(&self);
    /// Returns whether fenced descriptors or mappings of a file on this node may still change it.
    fn has_fenced_users(&self, inode: Inode) -> bool;

    /// Returns `None` if the file has been deleted.
    fn open(&self, inode: Inode) -> Result<Option<Self::File>, ReplicationError>;
    /// Returns a file's layout, once this node's accesses use it or a later one.
    fn layout(&self, file: &Self::File) -> Option<Layout>;
    /// Reads ascending pages.
    async fn read_pages(&self, file: &Self::File, pages: &[u32]) -> Result<Vec<PageData>, ReplicationError>;
    /// Waits until all writes have ended, even after an error, because none may outlast the claim.
    async fn write_pages(&self, writes: Vec<(&Self::File, PageData)>) -> Outcome;
    /// Takes back a buffer from `read_pages`.
    fn recycle(&self, _buffer: Vec<u8>) {}
}
