//! A model of the driver's part of replication: the replica table, dirty pages, flushes and repairs.
//!
//! All pages share one set of replicas. The table is linearizable, and a request to fetch a page is delayed
//! by a separate step instead of by the network.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use scifs::coherence::{
    Epoch, ExtentId, Fault, Input, MapperId, MemberNo, Mode, PageId, Protection, Replicas, Token,
    Unwitnessed, View,
};

use super::host::{Context, Host};
use super::membership::Removal;
use super::oracle::Oracle;
use super::twins::Waiter;
use super::violation::Violation;

/// The token of a replica's faults. Those of threads are their indices.
pub(super) const FETCH: Token = Token(u64::MAX);

thread_local! {
    /// Set before each input, so that it is not part of an engine's state.
    static IS_RECOVERABLE: Cell<bool> = const { Cell::new(false) };
    static UNWITNESSED_SINCE: Cell<Option<Epoch>> = const { Cell::new(None) };
}

/// Answers an engine from the table of the cluster that it runs in.
#[derive(Clone, Copy, Debug)]
pub(super) struct FromTable;

impl Replicas for FromTable {
    fn is_recoverable(&self, _: ExtentId, _: &View) -> bool {
        IS_RECOVERABLE.get()
    }

    fn first_unwitnessed(&self, extents: RangeInclusive<ExtentId>) -> Option<Unwitnessed> {
        Some(Unwitnessed { extent: *extents.start(), since: UNWITNESSED_SINCE.get()? })
    }
}

/// The replication state of all nodes. By default, no page is replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Replication {
    pub budget: Budget,
    /// Set once all anchors have failed together, to the epoch of the first failure that was not recovered.
    pub(super) unwitnessed_since: Option<Epoch>,
    pages: Arc<Vec<PageId>>,
    wanted: usize,
    replicas: BTreeMap<MemberNo, ReplicaState>,
    write_back: Option<WriteBack>,
    dirty: BTreeMap<MemberNo, BTreeSet<PageId>>,
    flushes: BTreeMap<MemberNo, Flush>,
    /// The outstanding fetches, and whether each has reached its engine.
    fetches: BTreeMap<Fetch, bool>,
}

/// Takes the place of the replicas for pages that have none, and that clients write.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct WriteBack {
    clients: BTreeSet<MemberNo>,
    /// The contributor that fetches the flushed pages. No flush begins after it has departed.
    target: MemberNo,
}

/// How many more steps of each kind may happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Budget {
    pub flushes: u8,
    pub repairs: u8,
    pub retirements: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaStep {
    /// A writer starts to flush its dirty pages.
    Flush,
    /// A replica starts the fetches that it has been asked for.
    Fetch,
    /// A node that is not a replica stops keeping its flushed pages.
    Unkeep,
    /// A node becomes a replica, and must fetch all pages.
    Repair,
    /// A replica asks to be replaced.
    Retire,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ReplicaState {
    Joining,
    Complete,
    Retiring,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Flush {
    pages: BTreeSet<PageId>,
    phase: Phase,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// These pages are still writable.
    Protecting(BTreeSet<PageId>),
    Releasing,
    Fetching,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Fetch {
    replica: MemberNo,
    page: PageId,
    /// The node whose flush waits for the fetch. A repair has none.
    writer: Option<MemberNo>,
}

impl Replication {
    pub fn new(replicas: &[usize], pages: impl IntoIterator<Item = PageId>, budget: Budget) -> Self {
        Self {
            budget,
            pages: Arc::new(pages.into_iter().collect()),
            wanted: replicas.len(),
            replicas: replicas.iter().map(|node| (MemberNo(*node as u32), ReplicaState::Complete)).collect(),
            ..Self::default()
        }
    }

    /// Has clients write their changes back to one contributor.
    pub fn writing_back(clients: &[usize], target: usize, budget: Budget) -> Self {
        let clients = clients.iter().map(|node| MemberNo(*node as u32)).collect();
        let write_back = WriteBack { clients, target: MemberNo(target as u32) };
        Self { budget, write_back: Some(write_back), ..Self::default() }
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.wanted > 0 || self.write_back.is_some()
    }

    fn is_client(&self, node: MemberNo) -> bool {
        self.write_back.as_ref().is_some_and(|write_back| write_back.clients.contains(&node))
    }

    fn write_back_target(&self) -> Option<MemberNo> {
        self.write_back.as_ref().map(|write_back| write_back.target)
    }

    /// Iterates over the replicas that have all flushed writes.
    pub(super) fn copies(&self) -> impl Iterator<Item = MemberNo> {
        self.replicas.iter().filter(|(_, state)| **state != ReplicaState::Joining).map(|(no, _)| *no)
    }

    fn is_recoverable(&self) -> bool {
        self.copies().next().is_some()
    }

    pub(super) fn publish(&self) {
        IS_RECOVERABLE.set(self.is_recoverable());
        UNWITNESSED_SINCE.set(self.unwitnessed_since);
    }

    fn count(&self, state: ReplicaState) -> usize {
        self.replicas.values().filter(|other| **other == state).count()
    }

    fn has_intent(&self, node: MemberNo) -> bool {
        self.dirty.contains_key(&node) || self.flushes.contains_key(&node)
    }

    /// Iterates over the pages that a host keeps without a reason.
    fn needlessly_kept(&self, host: &Host) -> impl Iterator<Item = PageId> {
        let me = host.engine.me();
        let unflushed = [self.dirty.get(&me), self.flushes.get(&me).map(|flush| &flush.pages)];
        let is_needed = move |page: &PageId| {
            self.replicas.contains_key(&me) || unflushed.iter().flatten().any(|pages| pages.contains(page))
        };
        host.engine
            .pages()
            .filter(|held| held.is_kept)
            .map(|held| held.page)
            .filter(move |page| !is_needed(page))
    }

    /// Returns whether a host has been evacuated, which must precede its graceful leave.
    pub(super) fn may_leave(&self, host: &Host) -> bool {
        !self.is_enabled()
            || !self.replicas.contains_key(&host.engine.me())
                && host.threads.iter().all(|thread| thread.current_op.is_none())
                && host.engine.pages().all(|held| !held.is_kept && !held.busy)
    }

    /// Returns a page that a flush or a fetch is waiting for on a node.
    pub(super) fn awaited_page(&self, node: MemberNo) -> Option<PageId> {
        let flush = self.flushes.get(&node).filter(|flush| flush.phase != Phase::Fetching);
        let fetch = self.fetches.iter().find(|(fetch, started)| fetch.replica == node && **started);
        flush.and_then(|flush| flush.pages.first().copied()).or(fetch.map(|(fetch, _)| fetch.page))
    }

    /// Lists the steps that a host may take.
    pub(super) fn steps(&self, host: &Host) -> Vec<ReplicaStep> {
        if !self.is_enabled() {
            return Vec::new();
        }
        let me = host.engine.me();
        let budget = self.budget;
        let state = self.replicas.get(&me).copied();
        let is_missing = self.replicas.len() - self.count(ReplicaState::Retiring) < self.wanted;
        let may_flush = self.dirty.contains_key(&me) && !self.flushes.contains_key(&me);
        let steps = [
            (ReplicaStep::Flush, budget.flushes > 0 && may_flush),
            (ReplicaStep::Fetch, self.fetches.iter().any(|(fetch, started)| fetch.replica == me && !started)),
            (ReplicaStep::Unkeep, self.needlessly_kept(host).next().is_some()),
            (ReplicaStep::Repair, budget.repairs > 0 && is_missing && state.is_none() && !host.is_leaving()),
            (ReplicaStep::Retire, budget.retirements > 0 && state == Some(ReplicaState::Complete)),
        ];
        steps.into_iter().filter_map(|(step, is_enabled)| is_enabled.then_some(step)).collect()
    }

    /// Asks all replicas to fetch the pages of a flush whose release has ended.
    pub(super) fn on_released(&mut self, oracle: &mut Oracle, writer: MemberNo, succeeded: bool) {
        let flush = match self.flushes.get_mut(&writer) {
            Some(flush) if succeeded => flush,
            _ => return self.end_flush(oracle, writer, false),
        };
        oracle.complete_flush_release(writer);
        flush.phase = Phase::Fetching;
        let target = self.write_back.as_ref().map(|write_back| &write_back.target);
        for &replica in self.replicas.keys().chain(target) {
            let fetches = flush.pages.iter().map(|&page| Fetch { replica, page, writer: Some(writer) });
            self.fetches.extend(fetches.map(|fetch| (fetch, false)));
        }
        self.complete_fetched(oracle);
    }

    /// Ends the fetches of a page that have reached the replica's engine.
    pub(super) fn on_fetched(
        &mut self,
        oracle: &mut Oracle,
        replica: MemberNo,
        page: PageId,
        succeeded: bool,
    ) {
        let has_ended =
            |fetch: &Fetch, started: &mut bool| (fetch.replica, fetch.page) == (replica, page) && *started;
        let ended: Vec<_> = self.fetches.extract_if(.., has_ended).collect();
        for (fetch, _) in ended.into_iter().filter(|_| !succeeded) {
            match fetch.writer {
                Some(writer) => self.end_flush(oracle, writer, false),
                None => self.remove_replica(replica),
            }
        }
        self.complete_fetched(oracle);
    }

    /// Completes the repairs and flushes that have no outstanding fetch.
    fn complete_fetched(&mut self, oracle: &mut Oracle) {
        for (no, state) in self.replicas.iter_mut().filter(|(_, state)| **state == ReplicaState::Joining) {
            if !self.fetches.keys().any(|fetch| fetch.replica == *no && fetch.writer.is_none()) {
                *state = ReplicaState::Complete;
            }
        }
        for (no, state) in self.replicas.clone() {
            if state == ReplicaState::Retiring && self.count(ReplicaState::Complete) >= self.wanted {
                self.remove_replica(no);
            }
        }
        // While all replicas are joining, nothing may roll back yet.
        if self.is_recoverable() || self.replicas.is_empty() {
            oracle.decide_rollbacks(self.is_recoverable());
        }
        let is_complete = |(no, flush): &(&MemberNo, &Flush)| {
            flush.phase == Phase::Fetching && self.fetches.keys().all(|fetch| fetch.writer != Some(**no))
        };
        for writer in self.flushes.iter().filter(is_complete).map(|(no, _)| *no).collect::<Vec<_>>() {
            self.end_flush(oracle, writer, true);
        }
    }

    fn end_flush(&mut self, oracle: &mut Oracle, writer: MemberNo, succeeded: bool) {
        let Some(flush) = self.flushes.remove(&writer) else { return };
        oracle.end_flush(writer, succeeded);
        if !succeeded {
            self.fetches.retain(|fetch, _| fetch.writer != Some(writer));
            self.dirty.entry(writer).or_default().extend(flush.pages);
        }
    }

    fn remove_replica(&mut self, replica: MemberNo) {
        self.replicas.remove(&replica);
        self.fetches.retain(|fetch, _| fetch.replica != replica);
    }

    /// Records the removal of a node, which starts `epoch`.
    pub(super) fn remove(&mut self, oracle: &mut Oracle, node: MemberNo, removal: Removal, epoch: Epoch) {
        if !self.has_intent(node) {
            // The driver would not report a rollback, so all writes of the node must survive.
            oracle.begin_flush(node);
            oracle.end_flush(node, true);
        }
        self.dirty.remove(&node);
        self.flushes.remove(&node);
        self.fetches.retain(|fetch, _| fetch.writer != Some(node));
        if self.write_back_target() == Some(node) {
            self.budget.flushes = 0;
            for writer in Vec::from_iter(self.flushes.keys().copied()) {
                self.end_flush(oracle, writer, false);
            }
        }
        self.remove_replica(node);
        let keeps_fallbacks =
            self.is_client(node) || (self.write_back.is_some() && removal == Removal::Graceful);
        if !self.is_recoverable() && !keeps_fallbacks {
            oracle.lose_replicas();
        }
        // A joining replica counts once it is complete. It may have fetched a page before the node's last
        // write, and complete before the home decides.
        let may_roll_back = !self.replicas.is_empty() || self.is_client(node);
        oracle.lose_unflushed(node, epoch, may_roll_back);
        if self.is_client(node) {
            oracle.decide_rollbacks(true);
        }
        self.complete_fetched(oracle);
    }
}

impl Host {
    /// Keeps a page and marks it dirty, before the first store under a new permission.
    pub(super) fn on_write(&mut self, cx: &mut Context<'_>, page: PageId) {
        if cx.replication.wanted > 0 || cx.replication.is_client(self.engine.me()) {
            self.engine.keep(page);
            cx.replication.dirty.entry(self.engine.me()).or_default().insert(page);
        }
    }

    pub(super) fn replicate(&mut self, cx: &mut Context<'_>, step: ReplicaStep) -> Result<(), Violation> {
        let me = self.engine.me();
        let table = &mut *cx.replication;
        match step {
            ReplicaStep::Flush => {
                table.budget.flushes -= 1;
                let pages = table.dirty.remove(&me).unwrap_or_default();
                table.flushes.insert(me, Flush { phase: Phase::Protecting(pages.clone()), pages });
                cx.oracle.begin_flush(me);
            }
            ReplicaStep::Fetch => {
                let mut pages = BTreeSet::new();
                for (fetch, started) in table.fetches.iter_mut().filter(|(fetch, _)| fetch.replica == me) {
                    pages.extend((!std::mem::replace(started, true)).then_some(fetch.page));
                }
                for page in pages {
                    self.fetch(cx, page)?;
                }
            }
            ReplicaStep::Unkeep => {
                let pages: Vec<_> = table.needlessly_kept(self).collect();
                for page in pages {
                    self.handle(cx, Input::Unkeep { page }, &[])?;
                }
            }
            ReplicaStep::Repair => {
                table.budget.repairs -= 1;
                table.replicas.insert(me, ReplicaState::Joining);
                let fetches = table.pages.iter().map(|&page| Fetch { replica: me, page, writer: None });
                table.fetches.extend(fetches.map(|fetch| (fetch, false)));
            }
            ReplicaStep::Retire => {
                table.budget.retirements -= 1;
                table.replicas.insert(me, ReplicaState::Retiring);
            }
        }
        self.settle(cx)
    }

    fn fetch(&mut self, cx: &mut Context<'_>, page: PageId) -> Result<(), Violation> {
        let mapper = MapperId::PREFETCH;
        let mode = Mode::Read;
        let consistency = self.lazy.consistency(page, mode);
        let fault =
            Fault { page, mapper, mode, overwrite: false, run: 1, token: FETCH, consistency, keep: true };
        self.handle(cx, Input::Fault(fault), &[])
    }

    /// Write-protects the pages of a flush, and then starts its release.
    pub(super) fn advance_flush(&mut self, cx: &mut Context<'_>) -> Result<(), Violation> {
        let me = self.engine.me();
        let Some(Flush { phase: Phase::Protecting(pages), .. }) = cx.replication.flushes.get(&me) else {
            return Ok(());
        };
        let mut pages = pages.clone();
        for &page in &pages {
            self.handle(cx, Input::Protect { page, scope: Protection::All }, &[])?;
        }
        pages.retain(|page| {
            self.maps.iter().any(|((mapped, _), mode)| mapped == page && *mode == Mode::Write)
        });
        let phase = if pages.is_empty() { Phase::Releasing } else { Phase::Protecting(pages) };
        if phase == Phase::Releasing {
            self.lazy.begin_release(Waiter::Flush);
        }
        cx.replication.flushes.entry(me).and_modify(|flush| flush.phase = phase);
        Ok(())
    }
}
