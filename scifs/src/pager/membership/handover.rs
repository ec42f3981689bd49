//! Moves every page that only this node holds to other members before a graceful leave.
//!
//! The engine decides which pages must move and when the handover is complete. This module polls it, chooses
//! the recipients, and limits the pages in flight.

use std::cmp::Reverse;
use std::sync::Arc;

use scios::limits::PAGE_BYTES;
use scios::{Nanos, NodeId};

use crate::coherence::{HandoverState, Input, MemberNo, PageId};
use crate::pager::dispatch::Dispatcher;
use crate::pager::file::{Run, message_runs};
use crate::pager::limits::{
    HANDOVER_PAGES_MAX, HANDOVER_POLL_INTERVAL, HANDOVER_RETRY_AFTER, HANDOVER_STALL_TIMEOUT, SHARDS,
};
use crate::pager::query::{Capacity, PageScan};
use crate::pager::shard::{ShardContext, shard_of};
use crate::peers::Peers;

/// A page that was offered and has not left yet.
#[derive(Clone, Copy)]
struct Offer {
    page: PageId,
    sent_at: Nanos,
    retries: usize,
}

pub(crate) struct Handover<'a> {
    dispatcher: &'a Arc<Dispatcher>,
    peers: &'a Peers,
    /// The capacity of each recipient, less the bytes offered to it.
    recipients: Vec<(MemberNo, Capacity)>,
    proceed: &'a mut dyn FnMut(u64) -> bool,
    in_flight: Vec<Offer>,
    /// The last epoch in which shards were closed.
    closed_in: Option<u64>,
}

impl<'a> Handover<'a> {
    pub(crate) fn new(
        dispatcher: &'a Arc<Dispatcher>,
        peers: &'a Peers,
        recipients: &[(NodeId, Capacity)],
        proceed: &'a mut dyn FnMut(u64) -> bool,
    ) -> Self {
        let roster = peers.roster();
        let recipients =
            recipients.iter().filter_map(|(id, capacity)| Some((roster.number(*id)?, *capacity))).collect();
        Self { dispatcher, peers, recipients, proceed, in_flight: Vec::new(), closed_in: None }
    }

    /// Performs the handover. See `Lifecycle::hand_over`.
    pub(crate) fn run(mut self) -> Option<u64> {
        let start = Nanos::monotonic();
        self.dispatcher.with_each_shard(|shard| shard.input(Input::Leave));
        let completed_in = self.drain_and_close();
        if completed_in.is_some() {
            tracing::info!(seconds = start.elapsed().as_secs_f64(), "handover complete");
        } else if let Some(epoch) = self.closed_in {
            // A closed home serves no requests until the next epoch.
            self.peers.membership().report_message_loss(epoch);
        }
        completed_in
    }

    fn drain_and_close(&mut self) -> Option<u64> {
        let mut pause = HANDOVER_POLL_INTERVAL;
        while (self.proceed)(0) {
            let start = Nanos::monotonic();
            // Shards apply a view in order, so all have reached the epoch of the last one.
            let epoch = self.dispatcher.shards().inspect(SHARDS - 1, |engine| engine.epoch().0)?;
            if self.move_pages()? > 0 {
                continue;
            }
            if self.close(epoch) {
                return Some(epoch);
            }
            // An unresponsive member either recovers or is expelled, so this needs no timeout.
            scios::sync::sleep(pause.max(start.elapsed()));
            pause = (pause * 2).min(HANDOVER_RETRY_AFTER);
        }
        None
    }

    /// Scans all shards once and moves the pages that it finds. Returns their number, or `None` on a stall
    /// or cancellation.
    fn move_pages(&mut self) -> Option<usize> {
        // A closing home also moves the pages that only clients hold.
        let recalls = self.closed_in.is_some() && !self.peers.roster().clients().is_empty();
        let mut found = 0;
        for index in 0..SHARDS {
            let mut held = PageScan::new();
            let mut homed = PageScan::new();
            let mut next_batch = |shard: &mut ShardContext<'_>| {
                let engine = shard.engine()?;
                let mut pages = match held.next_batch(engine) {
                    Some(pages) => pages,
                    None if recalls => {
                        let mut pages = homed.next_homed_batch(engine)?;
                        pages.retain(|page| engine.page(*page).is_none());
                        pages
                    }
                    None => return None,
                };
                pages.retain(|page| engine.handover_state(*page).is_some());
                Some(pages)
            };
            while let Some(pages) = self.dispatcher.with_shard(index, &mut next_batch) {
                found += pages.len();
                self.wait_for_window(HANDOVER_PAGES_MAX - pages.len())?;
                self.offer(&pages, 0);
            }
        }
        self.wait_for_window(0)?;
        Some(found)
    }

    /// Waits until at most `limit` pages are in flight. Returns `None` on a stall or cancellation.
    fn wait_for_window(&mut self, limit: usize) -> Option<()> {
        let mut last_progress = Nanos::monotonic();
        let mut pause = HANDOVER_POLL_INTERVAL;
        while self.in_flight.len() > limit {
            scios::sync::sleep(pause);
            let accepted = self.remove_accepted();
            if accepted > 0 {
                last_progress = Nanos::monotonic();
                pause = HANDOVER_POLL_INTERVAL;
            } else {
                pause = (pause * 2).min(HANDOVER_RETRY_AFTER);
            }
            if !(self.proceed)((accepted * PAGE_BYTES) as u64) {
                return None;
            }
            if last_progress.elapsed() > HANDOVER_STALL_TIMEOUT {
                self.log_stall();
                return None;
            }
            // While pages move, the rest may only be queued. Another offer would move them twice.
            if last_progress.elapsed() > HANDOVER_RETRY_AFTER {
                self.retry_expired();
            }
        }
        Some(())
    }

    /// Describes one of the remaining pages, which shows whether anything but a lack of memory holds it back.
    fn log_stall(&self) {
        let Some(&Offer { page, .. }) = self.in_flight.first() else { return };
        let state = self.dispatcher.shards().inspect(shard_of(page), |engine| {
            format!("{:?}, {:?}", engine.handover_state(page), engine.page(page))
        });
        tracing::info!(pages = self.in_flight.len(), ?page, state, "handover stalled");
    }

    /// Closes the shards that were found empty in `epoch`. Returns whether all members have acked the leave.
    fn close(&mut self, epoch: u64) -> bool {
        self.closed_in = Some(epoch);
        let closed = self.dispatcher.with_each_shard(|shard| {
            // A later epoch may have left this node with the only copy of a page.
            if shard.engine().is_none_or(|engine| engine.epoch().0 != epoch) {
                return false;
            }
            shard.input(Input::Close);
            shard.engine().is_some_and(|engine| engine.has_handed_over())
        });
        !closed.contains(&false)
    }

    /// Returns the number of pages that have left since the last call.
    fn remove_accepted(&mut self) -> usize {
        let offers = std::mem::take(&mut self.in_flight);
        self.dispatcher.run(|deferred| {
            for group in offers.chunk_by(|a, b| shard_of(a.page) == shard_of(b.page)) {
                self.dispatcher.shards().with(shard_of(group[0].page), deferred, |shard| {
                    let Some(engine) = shard.engine() else { return };
                    self.in_flight
                        .extend(group.iter().filter(|offer| engine.handover_state(offer.page).is_some()));
                });
            }
        });
        offers.len() - self.in_flight.len()
    }

    fn retry_expired(&mut self) {
        let (mut expired, pending): (Vec<_>, Vec<_>) = self
            .in_flight
            .drain(..)
            .partition(|offer| offer.sent_at.elapsed() > HANDOVER_RETRY_AFTER * (offer.retries as u32 + 1));
        self.in_flight = pending;
        // Faults that were in flight when the handover started may have mapped more pages.
        if expired.iter().any(|offer| self.is_mapped(offer.page)) {
            self.dispatcher.revoke_all();
        }
        expired.sort_unstable_by_key(|offer| (offer.retries, offer.page));
        for group in expired.chunk_by(|a, b| a.retries == b.retries) {
            let pages: Vec<_> = group.iter().map(|offer| offer.page).collect();
            let retries = group.first().map_or(0, |offer| offer.retries);
            self.offer(&pages, retries + 1);
        }
    }

    fn is_mapped(&self, page: PageId) -> bool {
        let mapped = self.dispatcher.shards().inspect(shard_of(page), |engine| {
            engine.page(page).is_some_and(|view| !view.mappers.is_empty() && !view.is_spilled())
        });
        mapped == Some(true)
    }

    fn offer(&mut self, pages: &[PageId], retries: usize) {
        let dispatcher = self.dispatcher;
        let sent_at = Nanos::monotonic();
        dispatcher.run(|deferred| {
            for run in message_runs(pages) {
                let to = self.choose_recipient(run.pages.into(), retries);
                dispatcher
                    .shards()
                    .with(shard_of(run.first), deferred, |shard| offer_run(shard, run, to, retries));
                self.in_flight.extend(run.iter().map(|page| Offer { page, sent_at, retries }));
            }
        });
    }

    /// Picks the member with the most capacity, or the next in that ranking for each retry. Members that are
    /// stopping would have to move the pages again, so they are the last resort.
    fn choose_recipient(&mut self, pages: usize, retries: usize) -> Option<MemberNo> {
        let roster = self.peers.roster();
        self.recipients.retain(|(member, _)| roster.link(*member).is_some());
        self.recipients
            .sort_by_key(|(member, left)| (left.bytes == 0, left.stopping, Reverse(left.bytes), *member));
        let rank = retries.checked_rem(self.recipients.len())?;
        let (member, left) = self.recipients.get_mut(rank)?;
        if retries == 0 {
            left.bytes = left.bytes.saturating_sub((pages * PAGE_BYTES) as u64);
        }
        Some(*member)
    }
}

/// Evicts pages to their remote home. Pages homed here, or not accepted by their home, are offered to `to`.
fn offer_run(shard: &mut ShardContext<'_>, run: Run, to: Option<MemberNo>, retries: usize) {
    let Some(engine) = shard.engine() else { return };
    let mut offered = Vec::new();
    let mut evicted = Vec::new();
    for page in run.iter() {
        match engine.handover_state(page) {
            Some(HandoverState::SoleCopy) => offered.push(page),
            Some(HandoverState::RemoteHome) => {
                evicted.push(page);
                if retries > 0 {
                    offered.push(page);
                }
            }
            Some(HandoverState::Busy) | None => {}
        }
    }
    if let Some(to) = to {
        for run in message_runs(&offered) {
            shard.input(Input::Offer { page: run.first, run: run.pages, to, is_urgent: false });
        }
    }
    for page in evicted {
        shard.input(Input::Evict { page, run: 1 });
    }
}
