//! Moves every page that only this node holds to other members before a graceful leave.
//!
//! The engine decides which pages must move and when the handover is complete. This module polls it, chooses
//! the recipients, and limits the pages in flight and the total time.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use rustc_hash::FxHashMap;
use scios::limits::PAGE_BYTES;

use super::gate::Gate;
use crate::coherence::{HandoverState, Input, MemberNo, PageId};
use crate::pager::dispatch::Dispatcher;
use crate::pager::file::{Run, inode_of, message_runs};
use crate::pager::limits::{
    HANDOVER_PAGES_MAX, HANDOVER_POLL_INTERVAL, HANDOVER_RETRY_AFTER, HANDOVER_STALL_TIMEOUT,
    HANDOVER_TIMEOUT, SHARDS,
};
use crate::pager::memory::FreeMemory;
use crate::pager::net::Peers;
use crate::pager::shard::{DeferredActions, ShardContext, shard_of};

/// A page that was offered and has not left yet.
#[derive(Clone, Copy)]
struct Offer {
    page: PageId,
    sent_at: Instant,
    retries: usize,
}

/// The scan position within one shard.
#[derive(Clone, Copy)]
enum Cursor {
    Start,
    Past(PageId),
    End,
}

pub(crate) struct Handover<'a> {
    dispatcher: &'a Arc<Dispatcher>,
    peers: &'a Peers,
    free: &'a FreeMemory,
    in_flight: Vec<Offer>,
    cursors: [Cursor; SHARDS],
    /// The bytes offered to each member, which are subtracted from its announced free memory.
    assigned: FxHashMap<MemberNo, u64>,
    pages_moved: u64,
    last_progress: Instant,
}

impl<'a> Handover<'a> {
    pub(crate) fn new(dispatcher: &'a Arc<Dispatcher>, peers: &'a Peers, free: &'a FreeMemory) -> Self {
        Self {
            dispatcher,
            peers,
            free,
            in_flight: Vec::new(),
            cursors: [Cursor::Start; SHARDS],
            assigned: FxHashMap::default(),
            pages_moved: 0,
            last_progress: Instant::now(),
        }
    }

    /// Performs the handover. See `Pager::hand_over`.
    pub(crate) fn run(mut self, gate: &Gate, refresh_file: impl Fn(u64)) -> Option<u64> {
        let start = Instant::now();
        gate.close_permanently();
        self.dispatcher.revoke_all();
        self.dispatcher.with_each_shard(|shard| shard.input(Input::Leave));
        self.last_progress = Instant::now();
        while start.elapsed() < HANDOVER_TIMEOUT && self.last_progress.elapsed() < HANDOVER_STALL_TIMEOUT {
            self.remove_accepted();
            self.retry_expired(&refresh_file);
            for index in 0..SHARDS {
                let pages = self.scan(index);
                self.offer(&pages, 0);
            }
            if self.is_drained() {
                if let Some(epoch) = self.close() {
                    let seconds = start.elapsed().as_secs_f64();
                    tracing::info!(pages = self.pages_moved, seconds, "handover complete");
                    return Some(epoch);
                }
                // Keep waiting for unresponsive members, since they will soon be expelled.
                if start.elapsed() < gate.timeout() {
                    self.last_progress = Instant::now();
                }
            }
            std::thread::sleep(HANDOVER_POLL_INTERVAL);
        }
        let count = |shard: &mut ShardContext<'_>| {
            shard.engine().map_or(0, |engine| engine.to_hand_over(None).count())
        };
        let remaining: usize = self.dispatcher.with_each_shard(count).into_iter().sum();
        let reason = if remaining > 0 { "the other members are full" } else { "a member did not reply" };
        tracing::error!(
            pages = self.pages_moved,
            remaining,
            "handover failed: {reason}; data held only by this node will be lost"
        );
        None
    }

    /// Returns the epoch in which all shards are empty and all other members have acknowledged the leave.
    fn close(&self) -> Option<u64> {
        let closed = self.dispatcher.with_each_shard(|shard| {
            shard.input(Input::Close);
            shard.engine().filter(|engine| engine.has_handed_over()).map(|engine| engine.epoch().0)
        });
        let first = closed.first().copied().flatten()?;
        closed.iter().all(|epoch| *epoch == Some(first)).then_some(first)
    }

    /// Returns whether no page is left to move. Restarts the scan if it has ended but missed some.
    fn is_drained(&mut self) -> bool {
        if !self.in_flight.is_empty() || self.cursors.iter().any(|cursor| !matches!(cursor, Cursor::End)) {
            return false;
        }
        let remaining = self.dispatcher.with_each_shard(|shard| shard.engine()?.to_hand_over(None).next());
        let drained = remaining.iter().all(Option::is_none);
        if !drained {
            self.cursors.fill(Cursor::Start);
        }
        drained
    }

    fn remove_accepted(&mut self) {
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
        if self.in_flight.len() < offers.len() {
            self.pages_moved += (offers.len() - self.in_flight.len()) as u64;
            self.last_progress = Instant::now();
        }
    }

    fn retry_expired(&mut self, refresh_file: impl Fn(u64)) {
        let (mut expired, pending): (Vec<_>, Vec<_>) =
            self.in_flight.drain(..).partition(|offer| offer.sent_at.elapsed() > HANDOVER_RETRY_AFTER);
        self.in_flight = pending;
        if expired.is_empty() {
            return;
        }
        // Faults that were in flight when the handover started may have mapped more pages.
        self.dispatcher.revoke_all();
        let inodes: BTreeSet<u64> = expired.iter().map(|offer| inode_of(offer.page)).collect();
        inodes.into_iter().for_each(refresh_file);
        expired.sort_unstable_by_key(|offer| (offer.retries, offer.page));
        for group in expired.chunk_by(|a, b| a.retries == b.retries) {
            let pages: Vec<_> = group.iter().map(|offer| offer.page).collect();
            let retries = group.first().map_or(0, |offer| offer.retries);
            self.offer(&pages, retries + 1);
        }
    }

    /// Returns the next pages of a shard, as many as the in-flight limit allows.
    fn scan(&mut self, index: usize) -> Vec<PageId> {
        let limit = HANDOVER_PAGES_MAX.saturating_sub(self.in_flight.len());
        let cursor = &mut self.cursors[index];
        let from = match *cursor {
            Cursor::Start => None,
            Cursor::Past(page) => Some(page),
            Cursor::End => return Vec::new(),
        };
        let found = self.dispatcher.shards().with(index, &mut DeferredActions::default(), |shard| {
            let all = shard.engine().into_iter().flat_map(|engine| engine.to_hand_over(from));
            all.map(|(page, _)| page).take(limit).collect::<Vec<_>>()
        });
        match found.last() {
            Some(last) => *cursor = Cursor::Past(*last),
            None if limit > 0 => *cursor = Cursor::End,
            None => {}
        }
        found
    }

    fn offer(&mut self, pages: &[PageId], retries: usize) {
        let (dispatcher, sent_at) = (self.dispatcher, Instant::now());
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

    /// Picks the member with the most free memory, or the next in that ranking for each retry.
    fn choose_recipient(&mut self, pages: usize, retries: usize) -> Option<MemberNo> {
        let free_bytes = |member: &MemberNo| {
            let assigned = self.assigned.get(member).copied().unwrap_or(0);
            self.free.announced(*member).saturating_sub(assigned)
        };
        let mut members: Vec<_> = self.peers.roster().numbers().collect();
        members.sort_by_cached_key(|member| (Reverse(free_bytes(member)), *member));
        let chosen = members.get(retries.checked_rem(members.len())?).copied()?;
        *self.assigned.entry(chosen).or_default() += (pages * PAGE_BYTES) as u64;
        Some(chosen)
    }
}

/// Evicts pages to their remote home. Pages homed here, or not accepted by their home, are offered to `to`.
fn offer_run(shard: &mut ShardContext<'_>, run: Run, to: Option<MemberNo>, retries: usize) {
    let remaining: Vec<_> =
        run.iter().filter_map(|page| Some((page, shard.engine()?.handover_state(page)?))).collect();
    let needs_recipient = |entry: &&(PageId, HandoverState)| match entry.1 {
        HandoverState::SoleCopy => true,
        HandoverState::RemoteHome => retries > 0,
        HandoverState::Busy => false,
    };
    let offered: Vec<_> = remaining.iter().filter(needs_recipient).map(|(page, _)| *page).collect();
    if let Some(to) = to {
        for run in message_runs(&offered) {
            shard.input(Input::Offer { page: run.first, run: run.pages, to });
        }
    }
    for (page, _) in remaining.into_iter().filter(|(_, status)| *status == HandoverState::RemoteHome) {
        shard.input(Input::Evict { page });
    }
}
