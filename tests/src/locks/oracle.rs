//! Checks mutual exclusion, fairness and deadlock reports, using the results that processes received and a
//! global view of all lock tables.

use std::collections::{BTreeMap, BTreeSet};

use scifs::peers::{Epoch, MemberNo};
use scifs::sync::locks::{Kind, LockSpace, Owner, Range, Ranges, Table, Waiter, WaiterId};

use super::violation::Violation;

#[derive(Debug, Default)]
pub(super) struct Oracle {
    /// The locks that processes believe they hold.
    held: BTreeMap<(u64, Owner), Ranges>,
    /// The revocations whose victims may still write, oldest first.
    revoked: Vec<Revoked>,
    /// Downgrades in progress. Their owners can no longer rely on the stronger lock.
    downgrading: BTreeMap<(WaiterId, u64, Owner), (Range, Option<Kind>)>,
    /// The step at which each request was first seen in a queue.
    queued: BTreeMap<(Epoch, WaiterId), usize>,
    /// The step at which each owner's current request or lock reached the table.
    arrived_at: BTreeMap<(Epoch, u64, Owner), usize>,
    /// Owners whose latest request for a file was non-blocking.
    non_blocking: BTreeSet<(u64, Owner)>,
    /// The step at which each request was last seen in a queue.
    last_queued: BTreeMap<WaiterId, usize>,
    /// The step at which each request was last seen in a wait-for cycle.
    last_in_cycle: BTreeMap<WaiterId, usize>,
}

/// The locks that one node has lost on a file.
#[derive(Debug)]
struct Revoked {
    node: MemberNo,
    inode: u64,
    locks: Vec<(Owner, Ranges)>,
}

/// All lock tables by epoch, including those being transferred.
pub(super) type Tables<'a> = BTreeMap<Epoch, Vec<(u64, &'a Table)>>;

impl Oracle {
    pub(super) fn on_request(&mut self, inode: u64, owner: Owner, wait: bool) {
        if wait {
            self.non_blocking.remove(&(inode, owner));
        } else {
            self.non_blocking.insert((inode, owner));
        }
    }

    /// Records that the owner can no longer rely on more than `to` within `range`.
    pub(super) fn on_downgrade(
        &mut self,
        request_id: WaiterId,
        inode: u64,
        owner: Owner,
        range: Range,
        to: Option<Kind>,
    ) {
        self.downgrading.insert((request_id, inode, owner), (range, to));
        if to.is_none() {
            self.downgrade(inode, owner, range, to);
        }
    }

    /// Records a completed request. If it succeeded, `new_kind` is the owner's resulting lock on `range`.
    pub(super) fn on_complete(
        &mut self,
        request_id: WaiterId,
        inode: u64,
        owner: Owner,
        range: Range,
        new_kind: Option<Option<Kind>>,
    ) {
        self.downgrading.remove(&(request_id, inode, owner));
        let Some(new_kind) = new_kind else { return };
        self.downgrade(inode, owner, range, new_kind);
        if let Some(kind) = new_kind {
            self.held.entry((inode, owner)).or_default().upgrade(range, kind);
        }
    }

    fn downgrade(&mut self, inode: u64, owner: Owner, range: Range, to: Option<Kind>) {
        if let Some(ranges) = self.held.get_mut(&(inode, owner)) {
            ranges.downgrade(range, to);
            if ranges.is_empty() {
                self.held.remove(&(inode, owner));
            }
        }
    }

    pub(super) fn on_crash(&mut self, node: MemberNo) {
        self.revoked.retain(|revoked| revoked.node != node);
        self.held.retain(|(_, owner), _| owner.node != node);
        self.downgrading.retain(|(_, _, owner), _| owner.node != node);
        self.last_queued.retain(|id, _| id.node != node);
        self.last_in_cycle.retain(|id, _| id.node != node);
    }

    pub(super) fn on_revoke(&mut self, node: MemberNo, inode: u64) {
        let is_revoked = |(file, owner): &(u64, Owner)| *file == inode && owner.node == node;
        let locks = self.guaranteed_locks().into_iter().filter(|(key, _)| is_revoked(key));
        let locks = locks.map(|((_, owner), ranges)| (owner, ranges)).collect();
        self.revoked.push(Revoked { node, inode, locks });
        self.held.retain(|key, _| !is_revoked(key));
    }

    pub(super) fn on_resume(&mut self, node: MemberNo, inode: u64) {
        if let Some(oldest) = self.revoked.iter().position(|other| other.node == node && other.inode == inode)
        {
            self.revoked.remove(oldest);
        }
    }

    fn guaranteed_locks(&self) -> BTreeMap<(u64, Owner), Ranges> {
        let mut held = self.held.clone();
        for ((_, inode, owner), (range, to)) in &self.downgrading {
            if let Some(ranges) = held.get_mut(&(*inode, *owner)) {
                ranges.downgrade(*range, *to);
            }
        }
        held
    }

    pub(super) fn check_exclusion(&self) -> Result<(), Violation> {
        let held = self.guaranteed_locks();
        for ((inode, owner), ranges) in &held {
            let later = held.range((*inode, *owner)..).skip(1).take_while(|((i, _), _)| i == inode);
            let later = later.map(|((_, other), others)| (other, others));
            let revoked = self.revoked.iter().filter(|revoked| revoked.inode == *inode);
            let revoked = revoked.flat_map(|revoked| &revoked.locks).map(|(other, others)| (other, others));
            for (other, others) in later.chain(revoked).filter(|(o, _)| o.local.space == owner.local.space) {
                let overlap = ranges.iter().find(|(range, kind)| others.conflict(*range, *kind).is_some());
                if let Some((range, _)) = overlap {
                    return Err(Violation::Exclusion(*owner, *other, *inode, range));
                }
            }
        }
        Ok(())
    }

    /// Checks fairness and records wait-for cycles after a step.
    pub(super) fn observe(&mut self, step: usize, tables: &Tables<'_>) -> Result<(), Violation> {
        for (epoch, tables) in tables {
            for (inode, table) in tables {
                self.observe_order(step, *epoch, *inode, table)?;
            }
            for id in waiters_in_cycles(tables, None) {
                self.last_in_cycle.insert(id, step);
            }
        }
        Ok(())
    }

    /// Checks that conflicting `flock` requests are granted in FIFO order.
    fn observe_order(
        &mut self,
        step: usize,
        epoch: Epoch,
        inode: u64,
        table: &Table,
    ) -> Result<(), Violation> {
        let flock = |owner: &Owner| owner.local.space == LockSpace::Flock;
        let holders: BTreeMap<Owner, Kind> = (table.held())
            .filter(|(owner, _)| flock(owner))
            .filter_map(|(owner, ranges)| Some((owner, ranges.iter().next()?.1)))
            .collect();
        let waiters: BTreeSet<Owner> = table.waiters().map(|w| w.owner()).collect();
        self.arrived_at.retain(|(e, i, owner), _| {
            (*e, *i) != (epoch, inode) || holders.contains_key(owner) || waiters.contains(owner)
        });
        for waiter in table.waiters() {
            self.last_queued.insert(waiter.id(), step);
            let queued = *self.queued.entry((epoch, waiter.id())).or_insert(step);
            self.arrived_at.insert((epoch, inode, waiter.owner()), queued);
        }
        for (owner, kind) in holders {
            // A non-blocking request fails only on held locks, so it may overtake waiters.
            let arrived_at = if self.non_blocking.contains(&(inode, owner)) { 0 } else { step };
            let arrived_at = *self.arrived_at.entry((epoch, inode, owner)).or_insert(arrived_at);
            let others = table.waiters().filter(|w| flock(&w.owner()) && w.owner() != owner);
            for waiter in others.filter(|w| w.acquire.kind.conflicts(kind)) {
                if self.queued.get(&(epoch, waiter.id())).is_some_and(|queued| *queued < arrived_at) {
                    return Err(Violation::Overtaken(waiter.owner(), owner, inode));
                }
            }
        }
        Ok(())
    }

    /// Checks that an `EDEADLK` was justified. With `strict`, the cycle must have lasted until the request
    /// was aborted. A request that blocked and failed within one step was never observed, so it is added to
    /// the current tables to look for the cycle.
    pub(super) fn check_deadlock(
        &self,
        inode: u64,
        waiter: Waiter,
        strict: bool,
        tables: &Tables<'_>,
    ) -> Result<(), Violation> {
        let id = waiter.id();
        let last_in_cycle = self.last_in_cycle.get(&id);
        match self.last_queued.get(&id) {
            None => {
                let has_cycle =
                    |tables: &Vec<_>| waiters_in_cycles(tables, Some((inode, waiter))).contains(&id);
                tables.values().any(has_cycle).then_some(()).ok_or(Violation::FalseDeadlock(id))
            }
            Some(_) if last_in_cycle.is_none() => Err(Violation::FalseDeadlock(id)),
            last_queued if strict && last_queued != last_in_cycle => Err(Violation::StaleDeadlock(id)),
            Some(_) => Ok(()),
        }
    }
}

/// Returns the requests that are part of a wait-for cycle, treating `extra` as queued too.
fn waiters_in_cycles(tables: &[(u64, &Table)], extra: Option<(u64, Waiter)>) -> Vec<WaiterId> {
    let mut edges: BTreeMap<Owner, BTreeSet<Owner>> = BTreeMap::new();
    let mut waiting = Vec::new();
    for (inode, table) in tables {
        let extra = extra.iter().filter(|(file, _)| file == inode).map(|(_, waiter)| waiter);
        let waiters = table.waiters().chain(extra);
        for waiter in waiters.filter(|w| w.acquire.owner.space == LockSpace::Posix) {
            let blockers: BTreeSet<Owner> = (table.held())
                .filter(|(owner, _)| *owner != waiter.owner() && owner.local.space == LockSpace::Posix)
                .filter(|(_, held)| held.conflict(waiter.acquire.range, waiter.acquire.kind).is_some())
                .map(|(owner, _)| owner)
                .collect();
            edges.entry(waiter.owner()).or_default().extend(&blockers);
            waiting.push((waiter.id(), waiter.owner(), blockers));
        }
    }
    let reaches = |from: BTreeSet<Owner>, goal: Owner| {
        let mut seen = from.clone();
        let mut next = Vec::from_iter(from);
        while let Some(at) = next.pop() {
            next.extend(edges.get(&at).into_iter().flatten().filter(|to| seen.insert(**to)));
        }
        seen.contains(&goal)
    };
    waiting
        .into_iter()
        .filter(|(_, owner, blockers)| reaches(blockers.clone(), *owner))
        .map(|(id, ..)| id)
        .collect()
}
