//! One reclaim pass, which deactivates and evicts a bounded number of pages.

use std::sync::Arc;

use scios::limits::PAGE_BYTES;

use super::ack_requests::AckRequests;
use super::clock::Clock;
use super::spills::Spills;
use super::transfers::Transfers;
use crate::coherence::{Input, MapperId, MemberNo, Mode, PageId, PageState};
use crate::pager::dispatch::Dispatcher;
use crate::pager::file::{File, FileTable, Run, coalesce, inode_of, message_runs};
use crate::pager::limits::{INACTIVE_DIVISOR, RECLAIM_SCAN_PAGES_MAX};
use crate::pager::memory::{FreeMemory, Room};
use crate::pager::shard::{MappedPages, ShardContext, shard_of};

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
    pub(super) ack_requests: &'a mut AckRequests,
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

/// The member that takes over pages.
struct Destination {
    to: MemberNo,
    /// How much room it needed to qualify.
    room: Room,
}

impl Pass<'_> {
    /// Returns the final value of `progressed`.
    pub(super) fn run(mut self) -> bool {
        let memory = self.files.memory();
        let resident = memory.status().segments_bytes / PAGE_BYTES as u64;
        let budget = memory.budget_bytes() / PAGE_BYTES as u64;
        let mut allowance =
            if self.demand.is_waiting { resident } else { RECLAIM_SCAN_PAGES_MAX.min(resident) };
        while self.demand.pages > 0 {
            // The queue grows gradually, so that no pass has to unmap much.
            let is_short = (self.clock.inactive_pages() as u64) < budget / INACTIVE_DIVISOR;
            let growth = if is_short { self.demand.pages } else { 0 };
            let wanted = self.clock.inactive_pages() + self.demand.pages + growth;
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
        let has_spilled = self.spills.write(self.dispatcher, self.files.memory());
        has_spilled || self.progressed
    }

    /// Unmaps the evictable pages of a run and queues them.
    fn deactivate(&mut self, file: &File, run: Run) {
        let mut pages = Vec::new();
        let mut claimed = MappedPages::default();
        let dispatcher = self.dispatcher;
        dispatcher.with_shard(shard_of(run.first), |shard| {
            let can_move = self.spills.has_room() || self.destination(shard, run).is_some();
            for page in run.iter() {
                let Some(eviction) = self.classify(shard, file, page) else { continue };
                if eviction != Eviction::Drop && !can_move {
                    continue;
                }
                if !shard.inactive().insert(page) {
                    continue;
                }
                pages.push(page);
                // Invalidating an uncached page could block on a READ that is waiting for this pass.
                if shard.pages().is_cached(page, Mode::Read)
                    && shard.revocations().claim(page, MapperId::FILE)
                {
                    claimed.in_cache.push(page);
                }
                if shard.pages().process_mode(page).is_some() && shard.revocations().claim(page, MapperId::VM)
                {
                    claimed.in_processes.push(page);
                }
            }
        });
        if !claimed.is_empty() {
            dispatcher.revoke_claimed(claimed);
        }
        for run in coalesce(pages) {
            self.clock.push(run);
        }
    }

    /// Starts to evict the pages of a run that have not been used since they were deactivated.
    fn evict(&mut self, run: Run) {
        let dispatcher = self.dispatcher;
        let file = self.files.get(inode_of(run.first));
        dispatcher.with_shard(shard_of(run.first), |shard| {
            let mut dropped = Vec::new();
            let mut moved = Vec::new();
            let mut spilled = Vec::new();
            for page in run.iter() {
                // A direct access has removed the mark, and a fault has left a mapper.
                let is_unused = shard.inactive().remove(page) && shard.pages().is_unmapped(page);
                if is_unused && let Some(file) = &file {
                    match self.classify(shard, file, page) {
                        Some(Eviction::Drop) => dropped.push(page),
                        Some(Eviction::Move) => moved.push(page),
                        Some(Eviction::Spill) => spilled.push(page),
                        None => {}
                    }
                }
            }
            for run in message_runs(&dropped) {
                shard.input(Input::Evict { page: run.first, run: run.pages });
                self.on_evicted(run, None);
            }
            for run in message_runs(&spilled) {
                self.spill(run);
            }
            let prefers_spilling = file.as_ref().is_some_and(|file| file.prefers_spilling());
            for run in message_runs(&moved) {
                if prefers_spilling && self.spills.has_room() {
                    self.spill(run);
                    continue;
                }
                match self.destination(shard, run) {
                    Some(destination) => self.move_to(shard, run, destination),
                    None => self.spill(run),
                }
            }
        });
    }

    fn move_to(&mut self, shard: &mut ShardContext<'_>, run: Run, Destination { to, room }: Destination) {
        let is_home = shard.engine().and_then(|engine| engine.home(run.first)) == Some(to);
        // Only an offer can ask for the read reserve.
        let is_urgent = room == Room::Reserve;
        if is_home && !is_urgent {
            shard.input(Input::Evict { page: run.first, run: run.pages });
        } else {
            shard.input(Input::Offer { page: run.first, run: run.pages, to, is_urgent });
        }
        self.free.assign(to, u64::from(run.pages) * PAGE_BYTES as u64);
        if room == Room::Unknown {
            self.demand.probes = self.demand.probes.saturating_sub(run.pages.into());
        }
        self.on_evicted(run, Some(to));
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

    /// Chooses the member to take over pages.
    fn destination(&self, shard: &ShardContext<'_>, run: Run) -> Option<Destination> {
        let engine = shard.engine()?;
        let me = engine.me();
        let home = engine.home(run.first);
        let is_willing = |member| member != me && !self.transfers.has_refused(member);
        for room in [Room::Ample, Room::Disk, Room::Some, Room::Reserve, Room::Unknown] {
            let chosen = match room {
                Room::Ample => self.free.choose_recipient(home, room, is_willing),
                // The local disk is better than a member that would have to evict other pages in turn.
                _ if self.spills.has_room() => return None,
                Room::Disk => self.free.choose_recipient(home, room, is_willing),
                Room::Some if self.demand.urgent > 0 => self.free.choose_recipient(home, room, is_willing),
                Room::Reserve if self.demand.exchange > 0 => {
                    self.free.choose_in_turn(self.transfers.count(), is_willing)
                }
                Room::Unknown if self.demand.probes > 0 => {
                    self.free.choose_recipient(home, room, |member| member != me)
                }
                _ => None,
            };
            if let Some(to) = chosen {
                return Some(Destination { to, room });
            }
        }
        None
    }

    /// Returns how a page can be evicted once it is unmapped. If it is waiting for an ack or a flush instead,
    /// this requests that.
    fn classify(&mut self, shard: &mut ShardContext<'_>, file: &File, page: PageId) -> Option<Eviction> {
        if shard.spill().tidy(file, page) {
            shard.apply_follow_ups();
            return None;
        }
        let is_invalidating = shard.revocations().is_invalidating(page);
        let engine = shard.engine()?;
        let Some(view) = engine.page(page) else {
            // The frame is spare, or a request has reserved it and will be retried.
            file.frames().free(Run::single(page));
            self.progressed = true;
            return None;
        };
        let is_idle =
            !view.busy && matches!(view.state, PageState::Shared | PageState::Exclusive) && !is_invalidating;
        if view.is_kept {
            let writes = self.dispatcher.shards().writes();
            if writes.is_unflushed(file.inode(), page.index) {
                writes.request_flush();
                self.progressed = true;
            } else if self.spills.has_room() && is_idle {
                return Some(Eviction::Spill);
            }
        } else if let Some(new_owner) = engine.transfer_recipient(page) {
            // The frame is needed until the new owner acks the transfer.
            if self.ack_requests.should_ask(new_owner, page) {
                shard.messages().request_ack_flush(new_owner, page);
            }
            self.progressed = true;
        } else if view.busy {
            self.progressed = true;
        } else if is_idle {
            return Some(if engine.must_retain(page) { Eviction::Move } else { Eviction::Drop });
        }
        None
    }
}
