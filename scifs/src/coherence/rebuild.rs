//! The second phase of recovery: the home rebuilds the directory of each affected extent.
//!
//! It asks the extent's users for their pages, and `resolution.rs` derives each entry from the replies. Only
//! a few extents are rebuilt at a time, so other messages are never queued behind much of this work. An
//! extent that a request is waiting for goes first.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::Diff;
use super::backup::DiffLog;
use super::copyset::CopySet;
use super::directory::{Busy, Transaction, with_diffs_in_flight};
use super::engine::{Context, Engine, mutant};
use super::ids::{Epoch, ExtentId, MemberNo, PageId};
use super::input::Effect;
use super::limits::REBUILDS_MAX;
use super::local_page::LocalPage;
use super::message::{Body, DiffMessage, Doubt, HeldAs, PageReport};
use super::page_state::PageState;
use super::protocol::Holders;
use super::resolution::{Evidence, PageCopy};

/// The extents homed here whose directory entries cannot be trusted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Rebuilds {
    /// Maps each extent to the last epoch in which its entries were accurate.
    bases: BTreeMap<ExtentId, Epoch>,
    waiting: BTreeSet<ExtentId>,
    running: BTreeMap<ExtentId, Query>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Query {
    awaiting: CopySet,
    copies: BTreeMap<PageId, Vec<PageCopy>>,
    log: DiffLog,
}

impl Rebuilds {
    pub(super) fn is_empty(&self) -> bool {
        self.bases.is_empty()
    }

    /// Returns the last epoch in which the extent's entries were accurate, if it needs a rebuild.
    pub(super) fn base(&self, extent: ExtentId) -> Option<Epoch> {
        self.bases.get(&extent).copied()
    }

    /// Discards the replies of an epoch that has ended.
    pub(super) fn restart(&mut self) {
        self.waiting.extend(std::mem::take(&mut self.running).into_keys());
    }

    pub(super) fn forget(&mut self, extents: &RangeInclusive<ExtentId>) {
        self.bases.extract_if(extents.clone(), |_, _| true).for_each(drop);
        self.waiting.extract_if(extents.clone(), |_| true).for_each(drop);
        self.running.extract_if(extents.clone(), |_, _| true).for_each(drop);
    }
}

impl Engine {
    /// Blocks an extent whose entries have been in doubt since the start of epoch `since`.
    pub(super) fn schedule_rebuild(&mut self, id: ExtentId, since: Epoch) {
        let base = Epoch(since.0.saturating_sub(1));
        self.rebuilds.bases.entry(id).and_modify(|earlier| *earlier = base.min(*earlier)).or_insert(base);
        self.rebuilds.waiting.insert(id);
        let extent = self.extents.entry(id).or_default();
        extent.doubt = Doubt::merge(extent.doubt, Some(Doubt::since(since)));
    }

    pub(super) fn request_more_rebuilds(&self, cx: &mut Context) {
        if self.barrier.is_none() && !self.rebuilds.waiting.is_empty() {
            cx.effects.push(Effect::ContinueRecovery);
        }
    }

    pub(super) fn continue_recovery(&mut self, cx: &mut Context) {
        let room = REBUILDS_MAX.saturating_sub(self.rebuilds.running.len());
        let next: Vec<_> = self.rebuilds.waiting.iter().take(room).copied().collect();
        next.into_iter().for_each(|extent| self.begin_rebuild(cx, extent));
    }

    /// Queries the users of an extent, if it is waiting for a rebuild and all members have reported.
    pub(super) fn begin_rebuild(&mut self, cx: &mut Context, extent: ExtentId) {
        if self.barrier.is_some() || !self.rebuilds.waiting.remove(&extent) {
            return;
        }
        let mut awaiting = self.extents.get(&extent).map(|extent| extent.users.clone()).unwrap_or_default();
        awaiting.insert(self.me);
        awaiting.iter().for_each(|user| self.send(cx, user, extent.first(), Body::PageQuery));
        self.rebuilds
            .running
            .insert(extent, Query { awaiting, copies: BTreeMap::new(), log: DiffLog::new() });
    }

    pub(super) fn on_page_query(&mut self, cx: &mut Context, from: MemberNo, extent: ExtentId) {
        self.offer_backups(extent);
        self.offer_logged_diffs(cx, from, extent);
        let report = |(page, held): (PageId, &LocalPage)| {
            let offset = (page.index - extent.first().index) as u16;
            Some(PageReport { offset, held: self.held_as(held)?, version: held.version })
        };
        let pages = self.held.range(extent.first()..=extent.last()).filter_map(report).collect();
        self.send(cx, from, extent.first(), Body::PageList(pages));
    }

    fn held_as(&self, held: &LocalPage) -> Option<HeldAs> {
        match held.state {
            PageState::Shared | PageState::UpgradePending if mutant!(self, HideShared) => None,
            PageState::Shared | PageState::UpgradePending => Some(HeldAs::Shared),
            PageState::Exclusive => Some(HeldAs::Exclusive),
            PageState::InTransfer => Some(HeldAs::InTransfer),
            _ if held.is_backup() => Some(HeldAs::Backup),
            _ if mutant!(self, RestoreStaleCopy) => held.retained.map(|_| HeldAs::Retained(u32::MAX)),
            _ => held.retained.map(|until| HeldAs::Retained(until.get())),
        }
    }

    pub(super) fn on_logged_diff(&mut self, from: MemberNo, page: PageId, diff: Diff, version: u64) {
        if let Some(query) =
            self.rebuilds.running.get_mut(&page.extent()).filter(|q| q.awaiting.contains(from))
        {
            query.log.insert((page, version), diff);
        }
    }

    pub(super) fn on_page_list(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        extent: ExtentId,
        pages: &[PageReport],
    ) {
        // Without a query, the segment has been discarded since, which also leaves room for another rebuild.
        if let Some(query) = self.rebuilds.running.get_mut(&extent).filter(|q| q.awaiting.contains(from)) {
            query.awaiting.remove(from);
            for &PageReport { offset, held, version } in pages {
                let Some(page) = extent.first().offset_in_extent(offset.into()) else { continue };
                let copies = query.copies.entry(page).or_default();
                copies.push(PageCopy { member: from, held, version });
                copies.sort_unstable_by_key(|copy| copy.member);
            }
            if !query.awaiting.is_empty() {
                return;
            }
            self.finish_rebuild(cx, extent);
        }
        self.request_more_rebuilds(cx);
    }

    fn finish_rebuild(&mut self, cx: &mut Context, id: ExtentId) {
        let (Some(Query { mut copies, log, .. }), Some(base), Some(extent)) =
            (self.rebuilds.running.remove(&id), self.rebuilds.bases.remove(&id), self.extents.get(&id))
        else {
            return;
        };
        let (homed_since, doubt) = (extent.homed_since, extent.doubt.unwrap_or(Doubt::since(base.next())));
        let is_replicated =
            self.config.replicas.is_recoverable(id, &self.view) || mutant!(self, RecoverWithoutReplica);
        let all_returned =
            is_replicated || self.view.all_returned_since(doubt.since) || mutant!(self, DontWaitForAbsent);
        for (page, _) in self.directory.range(id.first()..=id.last()) {
            copies.entry(page).or_default();
        }
        let mut has_lost = doubt.lost && !all_returned;
        for (&page, copies) in &copies {
            let entry = self.entry(page);
            if doubt.lost && base < homed_since {
                // This entry was created for a queued request, possibly before the loss was reported.
                entry.holders = Holders::Lost;
            }
            let evidence = Evidence { copies, log: &log, base, homed_since, all_returned, is_replicated };
            has_lost |= self.rebuild_entry(cx, page, &evidence) == Holders::Lost;
        }
        self.extents.entry(id).or_default().doubt = has_lost.then_some(doubt);
        let blocked: Vec<_> = self.blocked_entries.range(id.first()..=id.last()).copied().collect();
        blocked.into_iter().for_each(|page| self.start(cx, page));
    }

    /// Replaces a page's entry, and tells the members with undecided copies what to do with them.
    fn rebuild_entry(&mut self, cx: &mut Context, page: PageId, evidence: &Evidence<'_>) -> Holders {
        let before = self.entry(page).clone();
        let mut resolution = self.resolve(&before, evidence);
        let transaction = resolution.resolve.map(|(member, keep)| {
            if keep {
                resolution.version = resolution.version.max(self.replay(cx, page, member, evidence));
            }
            self.send(cx, member, page, Body::Resolve { keep });
            Transaction { restores_copy: keep, ..Transaction::until_unblock_from(member) }
        });
        resolution.discard.iter().for_each(|member| self.send(cx, member, page, Body::Discard));
        let entry = self.entry(page);
        entry.primary = entry.primary.filter(|primary| resolution.holders.contains(*primary));
        entry.holders = resolution.holders.clone();
        entry.version = resolution.version;
        let queue = entry.busy.take().map(|b| b.queue).unwrap_or_default();
        if transaction.is_some() || !queue.is_empty() {
            entry.busy = Some(Box::new(Busy { transaction, update: None, queue }));
            self.blocked_entries.insert(page);
        }
        let may_differ =
            evidence.copies.iter().any(|copy| copy.version == with_diffs_in_flight(copy.version));
        if may_differ && !mutant!(self, KeepDivergentCopies) {
            self.reconcile_copies(page);
        }
        resolution.holders
    }

    /// Sends a member the logged diffs that its retained copy lacks. Returns the version of the last, or 0.
    fn replay(&self, cx: &mut Context, page: PageId, to: MemberNo, evidence: &Evidence<'_>) -> u64 {
        let is_restored = |copy: &&PageCopy| copy.member == to && copy.held != HeldAs::InTransfer;
        let Some(copy) = evidence.copies.iter().find(is_restored) else { return 0 };
        let first = if mutant!(self, ReplayOldDiffs) { 0 } else { copy.version.saturating_add(1) };
        let mut last = 0;
        for (&(_, version), diff) in evidence.log.range((page, first)..=(page, u64::MAX)) {
            self.send_diff_message(cx, to, page, DiffMessage::Replay { diff: diff.clone(), version });
            last = version;
        }
        last
    }
}
