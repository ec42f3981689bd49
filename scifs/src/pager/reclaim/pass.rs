//! One reclaim pass, which deactivates and evicts a bounded number of pages.

use std::sync::Arc;

use scios::limits::PAGE_BYTES;

use super::clock::Clock;
use super::spills::Spills;
use super::transfers::Transfers;
use crate::coherence::{Input, MemberNo, Mode, PageId, PageState};
use crate::pager::dispatch::Dispatcher;
use crate::pager::file::{File, FileTable, Run, coalesce, inode_of, message_runs};
use crate::pager::limits::{INACTIVE_DIVISOR, RECLAIM_SCAN_PAGES_MAX};
use crate::pager::memory::{FreeMemory, Room};
use crate::pager::shard::{ShardContext, shard_of};

/// The pages that a pass should still evict.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    pub(super) pages: usize,
    /// How many of them may go to a member that is itself short of memory. Without a limit, two such members
    /// would swap pages forever.
    pub(super) urgent: usize,
    /// How many of them may go to a member that seems to be full, since it may have freed memory.
    pub(super) probes: usize,
    /// How many of them may go into the read reserve of any member. See [`super::exchange`].
    pub(super) exchange: usize,
    /// A request is waiting, so the hand may make a whole revolution.
    pub(super) is_waiting: bool,
}

pub(super) struct Pass<'a> {
    pub(super) dispatcher: &'a Arc<Dispatcher>,
    pub(super) files: &'a FileTable,
    pub(super) free: &'a FreeMemory,
    pub(super) clock: &'a mut Clock,
    pub(super) transfers: &'a mut Transfers,
    pub(super) spills: Spills,
    pub(super) demand: Demand,
    /// Memory was freed, or will be once a transfer or a flush completes.
    pub(super) progressed: bool,
}

/// How a page can be evicted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Eviction {
    /// Another member has a copy that it must retain.
    Drop,
    Move,
    /// The page is a replica, which must stay on this node.
    Spill,
}

impl Pass<'_> {
    /// Returns the final value of `progressed`.
    pub(super) fn run(mut self) -> bool {
        let status = self.files.memory().status();
        let [resident, budget] = [status.segments_bytes, status.budget_bytes].map(|n| n / PAGE_BYTES as u64);
        let mut allowance =
            if self.demand.is_waiting { resident } else { RECLAIM_SCAN_PAGES_MAX.min(resident) };
        while self.demand.pages > 0 {
            // The queue grows gradually, so that no pass has to unmap much.
            let is_short = (self.clock.inactive_pages() as u64) < budget / INACTIVE_DIVISOR;
            let wanted = self.clock.inactive_pages() + self.demand.pages * (1 + usize::from(is_short));
            while self.clock.inactive_pages() < wanted
                && allowance > 0
                && let Some((file, run)) = self.clock.advance(self.files)
            {
                allowance = allowance.saturating_sub(run.pages.into());
                self.deactivate(&file, run);
            }
            if self.clock.inactive_pages() == 0 {
                break;
            }
            while self.demand.pages > 0
                && let Some(run) = self.clock.pop()
            {
                self.evict(run);
            }
        }
        self.spills.write(self.dispatcher, self.files.memory()) || self.progressed
    }

    /// Unmaps the evictable pages of a run and queues them.
    fn deactivate(&mut self, file: &File, run: Run) {
        let (mut pages, mut cached, mut mapped) = (Vec::new(), Vec::new(), Vec::new());
        let dispatcher = self.dispatcher;
        dispatcher.with_shard(shard_of(run.first), |shard| {
            let can_move = self.spills.has_room() || self.destination(shard, run).is_some();
            for page in run.iter() {
                let is_evictable = |eviction| can_move || eviction == Eviction::Drop;
                if !self.classify(shard, file, page).is_some_and(is_evictable) || !shard.deactivate(page) {
                    continue;
                }
                // Invalidating an uncached page could block on a READ that is waiting for this pass.
                let is_cached = shard.is_cached(page, Mode::Read) && shard.claim_invalidation(page);
                cached.extend(is_cached.then_some(page));
                mapped
                    .extend((shard.process_mode(page).is_some() && shard.claim_unmap(page)).then_some(page));
                pages.push(page);
            }
        });
        if !cached.is_empty() || !mapped.is_empty() {
            dispatcher.run(|deferred| dispatcher.revoke_claimed(cached, mapped, deferred));
        }
        coalesce(pages).into_iter().for_each(|run| self.clock.push(run));
    }

    /// Starts to evict the pages of a run that have not been used since they were deactivated.
    fn evict(&mut self, run: Run) {
        let (dispatcher, file) = (self.dispatcher, self.files.get(inode_of(run.first)));
        dispatcher.with_shard(shard_of(run.first), |shard| {
            let (mut dropped, mut moved, mut kept) = (Vec::new(), Vec::new(), Vec::new());
            for page in run.iter() {
                let (true, Some(file)) = (shard.take_inactive(page), &file) else { continue };
                match self.classify(shard, file, page) {
                    Some(Eviction::Drop) => dropped.push(page),
                    Some(Eviction::Move) => moved.push(page),
                    Some(Eviction::Spill) => kept.push(page),
                    None => {}
                }
            }
            for run in message_runs(&dropped) {
                shard.input(Input::Evict { page: run.first, run: run.pages });
                self.on_evicted(run, None);
            }
            message_runs(&kept).for_each(|run| self.spill(run));
            for run in message_runs(&moved) {
                let Some((to, room)) = self.destination(shard, run) else {
                    self.spill(run);
                    continue;
                };
                let is_home = shard.engine().and_then(|engine| engine.home(run.first)) == Some(to);
                let (page, pages) = (run.first, run.pages);
                shard.input(if is_home && room != Room::Reserve {
                    Input::Evict { page, run: pages }
                } else {
                    Input::Offer { page, run: pages, to, is_urgent: room == Room::Reserve }
                });
                self.free.assign(to, u64::from(pages) * PAGE_BYTES as u64);
                if room == Room::Unknown {
                    self.demand.probes = self.demand.probes.saturating_sub(pages.into());
                }
                self.on_evicted(run, Some(to));
            }
        });
    }

    fn on_evicted(&mut self, run: Run, to: Option<MemberNo>) {
        self.transfers.begin(run, to);
        self.reduce_demand(run.pages);
    }

    fn spill(&mut self, run: Run) {
        let pages = self.spills.push(run);
        self.reduce_demand(pages);
    }

    fn reduce_demand(&mut self, pages: u16) {
        self.demand.pages = self.demand.pages.saturating_sub(pages.into());
        self.demand.urgent = self.demand.urgent.saturating_sub(pages.into());
        self.demand.exchange = self.demand.exchange.saturating_sub(pages.into());
    }

    /// Chooses the member to take over pages, and returns how much room it needed to qualify.
    fn destination(&self, shard: &ShardContext<'_>, run: Run) -> Option<(MemberNo, Room)> {
        let engine = shard.engine()?;
        let (me, home) = (engine.me(), engine.home(run.first));
        let Demand { urgent, probes, exchange, .. } = self.demand;
        let is_willing = |member| member != me && !self.transfers.has_refused(member);
        let choose = |room| match room {
            Room::Unknown => self.free.choose_recipient(home, room, |member| member != me),
            Room::Reserve => self.free.choose_in_turn(self.transfers.count, is_willing),
            Room::Ample | Room::Disk | Room::Some => self.free.choose_recipient(home, room, is_willing),
        };
        let rooms = [
            (Room::Ample, true),
            (Room::Disk, true),
            (Room::Some, urgent > 0),
            (Room::Reserve, exchange > 0),
            (Room::Unknown, probes > 0),
        ];
        // The local disk is better than a member that would have to evict other pages in turn.
        let tried = if self.spills.has_room() { 1 } else { rooms.len() };
        let mut allowed = rooms.into_iter().take(tried).filter(|(_, is_allowed)| *is_allowed);
        allowed.find_map(|(room, _)| Some((choose(room)?, room)))
    }

    /// Returns how a page can be evicted once it is unmapped. If it cannot be, helps it along if possible.
    fn classify(&mut self, shard: &mut ShardContext<'_>, file: &File, page: PageId) -> Option<Eviction> {
        if shard.tidy_spilled(file, page) {
            return None;
        }
        let engine = shard.engine()?;
        let Some(view) = engine.page(page) else {
            file.release(page, 1);
            self.progressed = true;
            return None;
        };
        let is_idle = !view.busy
            && matches!(view.state, PageState::Shared | PageState::Exclusive)
            && !shard.is_invalidating(page);
        if view.is_kept {
            let writes = self.dispatcher.shards().writes();
            if writes.is_unflushed(file.inode(), page.index) {
                writes.request_flush();
                self.progressed = true;
            } else if self.spills.has_room() && is_idle {
                return Some(Eviction::Spill);
            }
        } else if let Some(new_owner) = engine.transfer_recipient(page) {
            shard.request_ack_flush(new_owner, page);
            self.progressed = true;
        } else if view.busy {
            self.progressed = true;
        } else if is_idle {
            return Some(if engine.must_retain(page) { Eviction::Move } else { Eviction::Drop });
        }
        None
    }
}
