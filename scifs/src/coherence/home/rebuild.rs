//! The second phase of recovery: the home rebuilds the directory of each affected extent.
//!
//! It asks the extent's users for their pages, and `resolution.rs` derives each entry from the replies. Only
//! a few extents are rebuilt at a time, so other messages are never queued behind much of this work. An
//! extent that a request is waiting for goes first.

use std::collections::{BTreeMap, BTreeSet};

use scios::memory::Diff;

use super::HomeHandler;
use super::resolution::{Evidence, PageCopy, Resolution, Verdict};
use crate::coherence::btree::{remove_items, remove_keys};
use crate::coherence::context::{Context, mutant};
use crate::coherence::copyset::CopySet;
use crate::coherence::diff_log::DiffLog;
use crate::coherence::directory::{BusyEntry, Fallback, Transaction};
use crate::coherence::extents::ExtentState;
use crate::coherence::ids::{ExtentId, PageId, Segments};
use crate::coherence::input::Effect;
use crate::coherence::limits::REBUILDS_MAX;
use crate::coherence::message::{Body, DiffMessage, Doubt, PageReport};
use crate::coherence::protocol::Holders;
use crate::coherence::version::{NEVER_WRITTEN, contains_diffs};
use crate::peers::{Epoch, MemberNo};

/// The extents homed here whose directory entries cannot be trusted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Rebuilds {
    /// Maps each extent to the last epoch in which its entries were accurate.
    last_accurate: BTreeMap<ExtentId, Epoch>,
    waiting: BTreeSet<ExtentId>,
    running: BTreeMap<ExtentId, Query>,
}

/// A `PageQuery` and the replies so far.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Query {
    awaiting: CopySet,
    /// Sorted by member, so that the result does not depend on the order of the replies.
    copies: BTreeMap<PageId, Vec<PageCopy>>,
    log: DiffLog,
}

impl Rebuilds {
    pub(super) fn is_empty(&self) -> bool {
        self.last_accurate.is_empty()
    }

    pub(super) fn contains(&self, id: ExtentId) -> bool {
        self.last_accurate.contains_key(&id)
    }

    /// Returns whether this node has inherited the extent and not rebuilt it yet.
    pub(super) fn lacks_directory(&self, id: ExtentId, extent: &ExtentState) -> bool {
        self.last_accurate.get(&id).is_some_and(|epoch| *epoch < extent.homed_since)
    }

    /// Blocks an extent whose entries have been in doubt since the start of epoch `since`.
    pub(super) fn schedule(&mut self, id: ExtentId, extent: &mut ExtentState, since: Epoch) {
        let before = Epoch(since.0.saturating_sub(1));
        let last_accurate = self.last_accurate.entry(id).or_insert(before);
        *last_accurate = before.min(*last_accurate);
        self.waiting.insert(id);
        extent.doubt = Doubt::merge(extent.doubt, Some(Doubt::since(since)));
    }

    /// Discards the replies of an epoch that has ended.
    pub(super) fn restart(&mut self) {
        self.waiting.extend(std::mem::take(&mut self.running).into_keys());
    }

    /// Returns the extent's query if it is waiting for a reply from `member`.
    fn query_awaiting(&mut self, id: ExtentId, member: MemberNo) -> Option<&mut Query> {
        self.running.get_mut(&id).filter(|query| query.awaiting.contains(member))
    }

    pub(super) fn forget(&mut self, segments: Segments) {
        remove_keys(&mut self.last_accurate, segments.extents());
        remove_items(&mut self.waiting, segments.extents());
        remove_keys(&mut self.running, segments.extents());
    }
}

impl HomeHandler<'_> {
    pub(super) fn request_more_rebuilds(&self, cx: &mut Context) {
        if !self.home.is_paused && !self.home.rebuilds.waiting.is_empty() {
            cx.emit(Effect::ContinueRecovery);
        }
    }

    /// Begins as many background rebuilds as may run at once.
    pub(crate) fn continue_rebuilding(&mut self, cx: &mut Context) {
        let rebuilds = &self.home.rebuilds;
        let room = REBUILDS_MAX.saturating_sub(rebuilds.running.len());
        let next: Vec<_> = rebuilds.waiting.iter().take(room).copied().collect();
        for extent in next {
            self.begin_rebuild(cx, extent);
        }
    }

    /// Queries the users of an extent, if it is waiting for a rebuild and all members have reported.
    pub(super) fn begin_rebuild(&mut self, cx: &mut Context, extent: ExtentId) {
        if self.home.is_paused {
            return;
        }
        let was_waiting = self.home.rebuilds.waiting.remove(&extent);
        if !was_waiting {
            return;
        }
        let mut awaiting = self.extents.users(extent);
        // With the home among them, there is always a reply that finishes the rebuild.
        awaiting.insert(cx.me());
        for user in awaiting.iter() {
            cx.send(user, extent.first(), Body::PageQuery);
        }
        let query = Query { awaiting, copies: BTreeMap::new(), log: DiffLog::default() };
        self.home.rebuilds.running.insert(extent, query);
    }

    pub(crate) fn on_logged_diff(&mut self, from: MemberNo, page: PageId, diff: Diff, version: u64) {
        if let Some(query) = self.home.rebuilds.query_awaiting(page.extent(), from) {
            query.log.insert(page, version, diff);
        }
    }

    pub(crate) fn on_page_list(
        &mut self,
        cx: &mut Context,
        from: MemberNo,
        extent: ExtentId,
        pages: &[PageReport],
    ) {
        let Some(query) = self.home.rebuilds.query_awaiting(extent, from) else {
            // The segment has been discarded since the query, which leaves room for another rebuild.
            return self.request_more_rebuilds(cx);
        };
        query.awaiting.remove(from);
        for &PageReport { offset, held, version } in pages {
            let Some(page) = extent.first().offset_in_extent(offset.into()) else { continue };
            let copies = query.copies.entry(page).or_default();
            copies.push(PageCopy { member: from, held, version });
            copies.sort_unstable_by_key(|copy| copy.member);
        }
        if query.awaiting.is_empty() {
            self.finish_rebuild(cx, extent);
            self.request_more_rebuilds(cx);
        }
    }

    fn finish_rebuild(&mut self, cx: &mut Context, id: ExtentId) {
        let env = cx.env;
        let Some(mut query) = self.home.rebuilds.running.remove(&id) else { return };
        let Some(last_accurate) = self.home.rebuilds.last_accurate.remove(&id) else { return };
        let Some(extent) = self.extents.get(id) else { return };
        let homed_since = extent.homed_since;
        let doubt = extent.doubt.unwrap_or(Doubt::since(last_accurate.next()));
        let is_replicated =
            env.config().replicas.is_recoverable(id, env.view()) || mutant!(env, RecoverWithoutReplica);
        let all_returned =
            is_replicated || env.view().all_returned_since(doubt.since) || mutant!(env, DontWaitForAbsent);

        // Pages that have an entry must be decided even if no member has reported a copy.
        for (page, _) in self.home.directory.range(id.pages()) {
            query.copies.entry(page).or_default();
        }
        let mut has_lost_pages = doubt.lost && !all_returned;
        for (&page, copies) in &query.copies {
            if doubt.lost && last_accurate < homed_since {
                // This entry was created for a queued request, possibly before the loss was reported.
                self.entry(page).holders = Holders::Lost;
            }
            if !self.entry(page).has_fallback(env, last_accurate, copies) {
                self.entry(page).fallback = None;
            }
            // A fallback does for one page what a complete replica does for an extent.
            let has_fallback = self.entry(page).fallback.is_some();
            let evidence = Evidence {
                env,
                copies,
                last_accurate,
                homed_since,
                all_returned: all_returned || has_fallback,
                is_replicated: is_replicated || has_fallback,
            };
            self.rebuild_entry(cx, page, &evidence, &query.log);
            if self.entry(page).holders == Holders::Lost {
                has_lost_pages = true;
            }
        }
        // While the doubt remains, the return of the failed members causes another rebuild.
        self.extents.get_or_default(id).doubt = has_lost_pages.then_some(doubt);

        let blocked: Vec<_> = self.home.directory.blocked_pages().range(id.pages()).collect();
        for page in blocked {
            self.serve_queue(cx, page);
        }
    }

    /// Replaces a page's entry, and tells the members with undecided copies what to do with them.
    fn rebuild_entry(&mut self, cx: &mut Context, page: PageId, evidence: &Evidence<'_>, log: &DiffLog) {
        let entry = self.entry(page);
        let Resolution { holders, mut version, verdict, mut discard } = evidence.resolve(entry);
        let is_only_on_clients = holders.are_all(|holder| evidence.env.is_client(holder));
        if !is_only_on_clients {
            entry.fallback = None;
        }
        if let Some(Fallback::KeptBy(keeper)) = entry.fallback {
            discard.remove(keeper);
        }
        let mut transaction = None;
        if let Some(Verdict { member, keep }) = verdict {
            if keep && let Some(copy) = evidence.retained_copy_of(member) {
                version = version.max(replay_log(cx, page, copy, log));
            }
            cx.send(member, page, Body::Resolve { keep });
            if !keep && is_only_on_clients && entry.fallback.is_none() {
                // The member may turn its frame into a fallback for an earlier home, which nothing would end.
                discard.insert(member);
            }
            transaction =
                Some(Transaction { restores_copy: keep, ..Transaction::until_unblock_from(member) });
        }
        for member in discard.iter() {
            cx.send(member, page, Body::Discard);
        }

        entry.primary = entry.primary.filter(|primary| holders.contains(*primary));
        entry.holders = holders;
        entry.version = version;
        // The interrupted transaction ends here, but the requests of this epoch stay queued.
        let queue = entry.busy.take().map(|busy| busy.queue).unwrap_or_default();
        if transaction.is_some() || !queue.is_empty() {
            entry.busy = Some(Box::new(BusyEntry { transaction, update: None, queue }));
            self.home.directory.mark_blocked(page);
        }
        let may_differ = evidence.copies.iter().any(|copy| contains_diffs(copy.version));
        if may_differ && !mutant!(cx.env, KeepDivergentCopies) {
            self.reconcile_copies(cx.env, page);
        }
        // The client that would have written the page back may be gone, and mere readers never do.
        let is_shared = matches!(self.entry(page).holders, Holders::Shared(_));
        if is_only_on_clients && is_shared && version != NEVER_WRITTEN && !self.leave.is_leaving() {
            self.local_holder().take_over(cx, page);
        }
    }
}

/// Sends a member the logged diffs that its retained copy lacks. Returns the copy's resulting version.
fn replay_log(cx: &mut Context, page: PageId, copy: &PageCopy, log: &DiffLog) -> u64 {
    let mut newest = copy.version;
    for (key, diff) in log.range(page..=page) {
        if key.version > copy.version || mutant!(cx.env, ReplayOldDiffs) {
            cx.send_diff_message(
                copy.member,
                page,
                DiffMessage::Replay { diff: diff.clone(), version: key.version },
            );
            newest = key.version;
        }
    }
    newest
}
