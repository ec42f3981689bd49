//! The lock table of one file: its granted locks and a FIFO queue of blocked requests. It exists only on the
//! file's manager.
//!
//! A request is granted if it conflicts with no other owner's lock and, if it is blocking, with no earlier
//! waiter. Waiters that are blocked by the requester's own locks are ignored, because queueing behind them
//! would deadlock.

use std::collections::BTreeMap;

use super::ids::{Kind, LocalOwner, LockSpace, Owner, Range, WaiterId};
use super::input::{Conflict, LockError};
use super::limits::{TRANSFER_ITEMS_MAX, WAITERS_MAX};
use super::message::{Acquire, Edge, HeldEntry, TableSnapshot, WaitReason, WaiterEntry};
use super::ranges::Ranges;
use crate::peers::MemberNo;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Table {
    /// A logical clock that lets the deadlock detector notice changes between two observations.
    clock: u64,
    held: BTreeMap<Owner, Held>,
    /// The total number of locked ranges.
    range_count: usize,
    /// Blocked requests by queue position, which is the clock value at their arrival.
    waiting: BTreeMap<u64, Waiter>,
    positions: BTreeMap<WaiterId, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Held {
    pid: u32,
    /// The clock value at the owner's latest downgrade, or else at its first grant.
    since: u64,
    ranges: Ranges,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Waiter {
    pub node: MemberNo,
    pub acquire: Acquire,
    /// The request is exempt from FIFO order.
    pub bypass_queue: bool,
}

/// The immediate outcome of an `Acquire`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Granted,
    Queued,
    Failed(LockError),
}

impl Waiter {
    pub fn owner(&self) -> Owner {
        Owner { node: self.node, local: self.acquire.owner }
    }

    pub fn id(&self) -> WaiterId {
        WaiterId { node: self.node, token: self.acquire.token }
    }

    fn conflicts(&self, other: &Acquire, other_owner: Owner) -> bool {
        self.owner() != other_owner
            && self.acquire.owner.space == other.owner.space
            && self.acquire.range.overlaps(other.range)
            && self.acquire.kind.conflicts(other.kind)
    }
}

impl Table {
    pub fn is_empty(&self) -> bool {
        self.held.is_empty() && self.waiting.is_empty()
    }

    /// Returns whether the table is small enough to migrate.
    pub(super) fn is_transferable(&self) -> bool {
        self.range_count + self.waiting.len() <= TRANSFER_ITEMS_MAX
    }

    pub(super) fn holds(&self, node: MemberNo) -> bool {
        let from = Owner { node, local: LocalOwner { space: LockSpace::Posix, id: 0 } };
        self.held.range(from..).next().is_some_and(|(owner, _)| owner.node == node)
    }

    pub fn waiters(&self) -> impl Iterator<Item = &Waiter> {
        self.waiting.values()
    }

    /// Returns the locked ranges of each owner.
    pub fn held(&self) -> impl Iterator<Item = (Owner, &Ranges)> {
        self.held.iter().map(|(owner, held)| (*owner, &held.ranges))
    }

    pub(super) fn acquire(&mut self, node: MemberNo, acquire: Acquire, unfair: bool) -> Outcome {
        let waiter = Waiter { node, acquire, bypass_queue: !acquire.wait || unfair };
        if self.is_grantable(&waiter, u64::MAX) {
            self.upgrade(waiter.owner(), acquire.pid, acquire.range, acquire.kind);
            Outcome::Granted
        } else if !acquire.wait {
            Outcome::Failed(LockError::WouldBlock)
        } else if self.waiting.len() >= WAITERS_MAX || self.positions.contains_key(&waiter.id()) {
            Outcome::Failed(LockError::TooManyWaiters)
        } else {
            self.clock += 1;
            self.positions.insert(waiter.id(), self.clock);
            self.waiting.insert(self.clock, waiter);
            Outcome::Queued
        }
    }

    pub(super) fn upgrade(&mut self, owner: Owner, pid: u32, range: Range, kind: Kind) {
        self.clock += 1;
        let since = self.clock;
        let held = self.held.entry(owner).or_insert_with(|| Held { pid, since, ranges: Ranges::default() });
        self.range_count -= held.ranges.len();
        held.ranges.upgrade(range, kind);
        self.range_count += held.ranges.len();
    }

    /// Downgrades a range and returns the waiters granted as a result.
    pub(super) fn downgrade(&mut self, owner: Owner, range: Range, to: Option<Kind>) -> Vec<WaiterId> {
        let Some(held) = self.held.get_mut(&owner) else { return Vec::new() };
        self.clock += 1;
        held.since = self.clock;
        self.range_count -= held.ranges.len();
        held.ranges.downgrade(range, to);
        self.range_count += held.ranges.len();
        if held.ranges.is_empty() {
            self.held.remove(&owner);
        }
        self.grant(range)
    }

    /// Removes a waiter and returns the waiters granted as a result, or `None` if it was not queued.
    pub(super) fn cancel(&mut self, id: WaiterId) -> Option<Vec<WaiterId>> {
        let waiter = self.remove(id)?;
        Some(self.grant(waiter.acquire.range))
    }

    fn remove(&mut self, id: WaiterId) -> Option<Waiter> {
        self.waiting.remove(&self.positions.remove(&id)?)
    }

    /// Exempts a waiter from FIFO order and returns the waiters granted as a result.
    pub(super) fn bypass(&mut self, id: WaiterId) -> Vec<WaiterId> {
        let Some(waiter) = self.positions.get(&id).and_then(|position| self.waiting.get_mut(position)) else {
            return Vec::new();
        };
        waiter.bypass_queue = true;
        let range = waiter.acquire.range;
        self.grant(range)
    }

    /// Rescans the queue after a grant to `owner`. Its other requests no longer have to queue behind the
    /// waiters that the new lock blocks.
    pub(super) fn rescan_for(&mut self, owner: Owner) -> Vec<WaiterId> {
        let waits = self.waiting.values().any(|waiter| waiter.owner() == owner);
        if waits { self.grant(Range::ALL) } else { Vec::new() }
    }

    /// Grants waiters in FIFO order after part of `range` was released. Only overlapping waiters can have
    /// become grantable, and a grant can in turn unblock only requests of the same owner.
    pub(super) fn grant(&mut self, range: Range) -> Vec<WaiterId> {
        let granted = self.grant_once(range);
        let mut ids: Vec<_> = granted.iter().map(Waiter::id).collect();
        for waiter in granted {
            ids.extend(self.rescan_for(waiter.owner()));
        }
        ids
    }

    fn grant_once(&mut self, range: Range) -> Vec<Waiter> {
        let mut granted = Vec::new();
        // Once a write lock covers all of `range`, other owners need no conflict check. With a long queue,
        // this saves most of the cost of a handoff.
        let mut covering_writer: Option<Owner> = None;
        let mut next = 0;
        while let Some((&position, &waiter)) = self.waiting.range(next..).next() {
            next = position + 1;
            let excluded = covering_writer.is_some_and(|writer| {
                writer != waiter.owner() && writer.local.space == waiter.acquire.owner.space
            });
            if excluded || !waiter.acquire.range.overlaps(range) || !self.is_grantable(&waiter, position) {
                continue;
            }
            self.remove(waiter.id());
            let Acquire { pid, range: wanted, kind, .. } = waiter.acquire;
            self.upgrade(waiter.owner(), pid, wanted, kind);
            granted.push(waiter);
            if kind == Kind::Write && wanted.covers(range) {
                covering_writer = Some(waiter.owner());
            }
        }
        granted
    }

    fn is_grantable(&self, waiter: &Waiter, position: u64) -> bool {
        self.blockers(waiter).next().is_none()
            && (waiter.bypass_queue || self.waiters_ahead(waiter, position).next().is_none())
    }

    /// Returns the owners whose locks conflict with `waiter`.
    fn blockers(&self, waiter: &Waiter) -> impl Iterator<Item = (Owner, &Held)> {
        let acquire = waiter.acquire;
        let requester = waiter.owner();
        self.held.iter().map(|(owner, held)| (*owner, held)).filter(move |(owner, held)| {
            *owner != requester
                && owner.local.space == requester.local.space
                && held.ranges.conflict(acquire.range, acquire.kind).is_some()
        })
    }

    /// Returns the conflicting waiters ahead of `position` that `waiter` has to queue behind.
    fn waiters_ahead(&self, waiter: &Waiter, position: u64) -> impl Iterator<Item = (u64, &Waiter)> {
        let acquire = waiter.acquire;
        let requester = waiter.owner();
        let own_locks = self.held.get(&requester);
        self.waiting.range(..position).map(|(position, earlier)| (*position, earlier)).filter(
            move |(_, earlier)| {
                let Acquire { range, kind, .. } = earlier.acquire;
                earlier.conflicts(&acquire, requester)
                    && own_locks.is_none_or(|m| m.ranges.conflict(range, kind).is_none())
            },
        )
    }

    /// Returns the wait-for edges of a waiter.
    pub(super) fn edges(&self, inode: u64, id: WaiterId) -> Vec<Edge> {
        let Some(&position) = self.positions.get(&id) else { return Vec::new() };
        let Some(waiter) = self.waiting.get(&position) else { return Vec::new() };
        let edge = |to, reason| Edge { inode, waiter: id, from: waiter.owner(), to, reason };
        let mut edges = Vec::new();
        for (owner, held) in self.blockers(waiter) {
            edges.push(edge(owner, WaitReason::Holds { since: held.since }));
        }
        if !waiter.bypass_queue {
            for (position, ahead) in self.waiters_ahead(waiter, position) {
                edges.push(edge(ahead.owner(), WaitReason::QueuedAhead { position }));
            }
        }
        edges
    }

    /// Returns the conflicting lock with the lowest start offset.
    pub(super) fn test(&self, owner: Owner, range: Range, kind: Kind) -> Option<Conflict> {
        let others = self.held.iter().filter(|(o, _)| **o != owner && o.local.space == owner.local.space);
        let conflicts = others.filter_map(|(other, held)| {
            let (range, kind) = held.ranges.conflict(range, kind)?;
            Some(Conflict { kind, range, pid: held.pid, node: other.node })
        });
        conflicts.min_by_key(|conflict| conflict.range.start)
    }

    pub(super) fn snapshot(&self) -> TableSnapshot {
        let held = self.held.iter().flat_map(|(owner, held)| {
            let Held { pid, since, ranges } = held;
            ranges.iter().map(|(range, kind)| HeldEntry {
                owner: *owner,
                pid: *pid,
                since: *since,
                range,
                kind,
            })
        });
        let waiting = self.waiting.iter().map(|(position, waiter)| {
            let Waiter { node, acquire, bypass_queue } = *waiter;
            WaiterEntry { node, position: *position, bypass_queue, acquire }
        });
        TableSnapshot { clock: self.clock, held: held.collect(), waiting: waiting.collect() }
    }

    pub fn from_snapshot(snapshot: &TableSnapshot) -> Self {
        let mut table = Self::default();
        for HeldEntry { owner, pid, since, range, kind } in &snapshot.held {
            table.upgrade(*owner, *pid, *range, *kind);
            if let Some(held) = table.held.get_mut(owner) {
                held.since = *since;
            }
        }
        for WaiterEntry { node, position, bypass_queue, acquire } in &snapshot.waiting {
            let waiter = Waiter { node: *node, acquire: *acquire, bypass_queue: *bypass_queue };
            table.positions.insert(waiter.id(), *position);
            table.waiting.insert(*position, waiter);
        }
        table.clock = snapshot.clock;
        table
    }
}
