//! One node's side of the cache protocol, as a pure state machine. See `PROTOCOL.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use scios::Nanos;

use super::limits::{FACTS_TRACKED_MAX, IDLE_MAX, QUIET_MIN, TIMEOUT_MAX};
use crate::namespace::limits::FACTS_MAX;
use crate::namespace::{Attr, Fact, FsError, Inode, Kind, LeaseUpdate, Namespace};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// A name was found absent once, as it is before each creation.
    Noticed,
    Wanted,
    Requested,
    Held,
    Returnable,
    Returning,
}

#[derive(Debug)]
struct Lease {
    state: State,
    used_at: Nanos,
}

#[derive(Debug, Default)]
pub struct Engine {
    leases: BTreeMap<Fact, Lease>,
    /// The facts whose leases are in these two states.
    wanted: BTreeSet<Fact>,
    returnable: BTreeSet<Fact>,
    /// The facts that change too often to be leased, and until when that holds.
    volatile: BTreeMap<Fact, Nanos>,
    /// The facts that local commands are changing, once for each command.
    suspended: Vec<Fact>,
    /// The inodes whose attributes have had a timeout since they were last dropped.
    attributes: BTreeSet<Inode>,
    /// See [`Self::take_invalidations`].
    invalidations: Vec<Inode>,
    #[cfg(feature = "mutations")]
    pub mutation: Option<super::Mutation>,
}

/// Queries and their replies.
impl Engine {
    /// Answers a LOOKUP from the local replica, if leases show that it is current. Otherwise asks for them.
    pub fn look_up(
        &mut self,
        now: Nanos,
        replica: &Namespace,
        parent: Inode,
        name: &[u8],
    ) -> Option<Result<Attr, FsError>> {
        let found = replica.paths().inode_at(parent, name).and_then(|inode| replica.attr(inode));
        let fact = Fact::of_name(parent, name, found.map(|attr| attr.inode));
        // The attributes of a directory change with each of its entries, but paths through it must stay
        // cheap. The kernel uses only the owner in this reply without a GETATTR, and the lease on the name
        // covers that.
        let directory = found.is_none_or(|attr| attr.kind != Kind::Directory).then_some(parent);
        let has_name = self.access(now, replica, fact, directory) || mutated!(self, LookUpWithoutLease);
        let has_attributes = found.is_none_or(|attr| {
            attr.kind == Kind::Directory || self.access(now, replica, Fact::Attributes(attr.inode), directory)
        });
        (has_name && has_attributes).then_some(found.ok_or(FsError::NotFound))
    }

    /// Works like [`Self::look_up`] for a GETATTR.
    pub fn get_attributes(&mut self, now: Nanos, replica: &Namespace, inode: Inode) -> Option<Attr> {
        let attr = replica.attr(inode)?;
        let directory = match attr.kind {
            Kind::Directory => None,
            _ => replica.paths().first_entry(inode).map(|(parent, _)| parent),
        };
        self.access(now, replica, Fact::Attributes(inode), directory).then_some(attr)
    }

    /// Notes that a request needs a fact, and returns whether the local replica is sure to have its current
    /// value. `directory` is given for an entry that is not a directory itself.
    fn access(&mut self, now: Nanos, replica: &Namespace, fact: Fact, directory: Option<Inode>) -> bool {
        if !replica.is_leasable(fact) {
            return false;
        }
        // In a spool directory, most files would be gone before their lease had saved a request.
        let is_volatile = self.is_volatile(now, fact)
            || directory.is_some_and(|directory| self.is_volatile(now, Fact::Attributes(directory)));
        let has_room = self.leases.len() < FACTS_TRACKED_MAX;
        match self.leases.get_mut(&fact) {
            Some(lease) if lease.state != State::Noticed => lease.used_at = now,
            _ if is_volatile || !has_room => {}
            None if matches!(fact, Fact::Absence { .. }) => self.set_state(now, fact, State::Noticed),
            _ => self.set_state(now, fact, State::Wanted),
        }
        self.is_usable(fact)
    }

    /// Returns the timeout for a reply. It ends well within the node's membership lease.
    pub fn timeout(&self, now: Nanos, member_until: Nanos) -> Duration {
        TIMEOUT_MAX.min(member_until.since(now) / 5)
    }

    /// Returns whether the reply to a GETATTR may have a timeout. It must equal the attributes in the local
    /// replica.
    pub fn permit_attributes(&mut self, inode: Inode) -> bool {
        let is_permitted = self.is_usable(Fact::Attributes(inode));
        if is_permitted {
            self.attributes.insert(inode);
        }
        is_permitted
    }

    fn is_usable(&self, fact: Fact) -> bool {
        let is_suspended = self.suspended.contains(&fact) && !mutated!(self, UseSuspendedLease);
        self.state(fact) == Some(State::Held) && !is_suspended
    }

    fn is_volatile(&self, now: Nanos, fact: Fact) -> bool {
        self.volatile.get(&fact).is_some_and(|until| now < *until)
    }
}

/// Local changes.
impl Engine {
    /// Stops using the leases on some facts, so that a command may change them. Other nodes can see the
    /// change before the local kernel has the reply.
    pub fn suspend(&mut self, facts: &[Fact]) {
        self.suspended.extend(facts);
        for &fact in facts {
            self.drop_from_kernel(fact);
        }
    }

    /// Ends a suspension. Unless the command `is_decided`, the kernel gets an error although it may take
    /// effect.
    pub fn resume(&mut self, now: Nanos, facts: &[Fact], is_decided: bool) {
        for fact in facts {
            let position = self.suspended.iter().position(|suspended| suspended == fact);
            self.suspended.swap_remove(position.expect("each suspension ends once"));
        }
        if !is_decided && !mutated!(self, TrustUndecidedCommand) {
            self.recall(now, facts);
        }
    }
}

/// Recalls.
impl Engine {
    /// Starts to return some leases. That waits for no local process.
    pub fn recall(&mut self, now: Nanos, facts: &[Fact]) {
        for &fact in facts {
            self.volatile.insert(fact, now + QUIET_MIN);
            match self.state(fact) {
                Some(State::Held) => self.give_up(now, fact),
                Some(State::Returning) => {}
                Some(State::Requested) if mutated!(self, UseRecalledGrant) => {
                    _ = self.returnable.insert(fact)
                }
                _ => self.set_state(now, fact, State::Returnable),
            }
        }
    }

    /// Recalls everything, because the membership has ended.
    pub fn recall_all(&mut self, now: Nanos) {
        let facts: Vec<_> = self.leases.keys().copied().collect();
        self.recall(now, &facts);
    }

    /// Makes the kernel ask before it uses anything, because the membership lease has run out. Timeouts do
    /// not ensure that, since the kernel may apply a reply at any later time.
    pub fn on_lease_expired(&mut self) {
        if !mutated!(self, OutliveMembership) {
            self.invalidations.extend(std::mem::take(&mut self.attributes));
        }
    }

    /// Records that another node has changed a fact.
    pub fn on_remote_change(&mut self, now: Nanos, fact: Fact) {
        if let Some(until) = self.volatile.get_mut(&fact) {
            *until = now + QUIET_MIN;
        }
    }

    /// Starts to return a lease that is held.
    fn give_up(&mut self, now: Nanos, fact: Fact) {
        self.drop_from_kernel(fact);
        self.set_state(now, fact, State::Returnable);
    }

    fn drop_from_kernel(&mut self, fact: Fact) {
        if let Fact::Attributes(inode) = fact
            && self.attributes.remove(&inode)
            && !mutated!(self, KeepAttributes)
        {
            self.invalidations.push(inode);
        }
    }

    /// Returns the inodes whose attributes the kernel must drop, before the next input and before the result
    /// of the last one is used. The kernel then also ignores the replies to all earlier requests for them.
    pub fn take_invalidations(&mut self) -> Vec<Inode> {
        std::mem::take(&mut self.invalidations)
    }
}

/// The commands that take and return leases.
impl Engine {
    pub fn has_update(&self) -> bool {
        !self.wanted.is_empty() || self.has_returns()
    }

    pub fn has_returns(&self) -> bool {
        !self.returnable.is_empty()
    }

    /// Returns the next update to commit. The previous one must have ended.
    pub fn begin_update(&mut self, now: Nanos) -> LeaseUpdate {
        let first =
            |facts: &mut BTreeSet<Fact>| std::iter::from_fn(|| facts.pop_first()).take(FACTS_MAX).collect();
        let update = LeaseUpdate { taken: first(&mut self.wanted), returned: first(&mut self.returnable) };
        for &fact in &update.taken {
            self.set_state(now, fact, State::Requested);
        }
        for &fact in &update.returned {
            if self.state(fact) == Some(State::Returnable) {
                self.set_state(now, fact, State::Returning);
            }
        }
        update
    }

    /// Ends an update that the local replica has applied. `is_leased` reads the result from there.
    pub fn on_committed(&mut self, now: Nanos, update: &LeaseUpdate, is_leased: impl Fn(Fact) -> bool) {
        for &fact in update.taken.iter().chain(&update.returned) {
            match self.state(fact) {
                Some(State::Requested) if is_leased(fact) => self.set_state(now, fact, State::Held),
                Some(State::Requested) => {
                    self.leases.remove(&fact);
                    self.volatile.insert(fact, now + QUIET_MIN);
                }
                Some(State::Returning) => _ = self.leases.remove(&fact),
                // A recall has overtaken the grant.
                _ => {}
            }
        }
    }

    /// Ends an update that may or may not take effect.
    pub fn on_update_failed(&mut self, now: Nanos, update: &LeaseUpdate) {
        for &fact in update.taken.iter().chain(&update.returned) {
            if matches!(self.state(fact), Some(State::Requested | State::Returning)) {
                self.set_state(now, fact, State::Returnable);
            }
        }
    }

    /// Gives up the leases that are no longer used, so that no change waits for an idle node.
    pub fn sweep(&mut self, now: Nanos) {
        self.volatile.retain(|_, until| now < *until);
        let is_idle = |lease: &Lease| now.since(lease.used_at) >= IDLE_MAX;
        self.leases.retain(|_, lease| lease.state != State::Noticed || !is_idle(lease));
        let idle = self.leases.iter().filter(|(_, lease)| lease.state == State::Held && is_idle(lease));
        for fact in Vec::from_iter(idle.map(|(fact, _)| *fact)) {
            self.give_up(now, fact);
        }
    }

    /// Counts the leases that the namespace may record for this node.
    pub fn lease_count(&self) -> usize {
        self.leases.values().filter(|lease| lease.state != State::Noticed).count()
    }

    fn state(&self, fact: Fact) -> Option<State> {
        Some(self.leases.get(&fact)?.state)
    }

    fn set_state(&mut self, now: Nanos, fact: Fact, state: State) {
        let lease = self.leases.entry(fact).or_insert(Lease { state, used_at: now });
        let previous = std::mem::replace(&mut lease.state, state);
        if let Some(facts) = self.facts_in(previous) {
            facts.remove(&fact);
        }
        if let Some(facts) = self.facts_in(state) {
            facts.insert(fact);
        }
    }

    fn facts_in(&mut self, state: State) -> Option<&mut BTreeSet<Fact>> {
        match state {
            State::Wanted => Some(&mut self.wanted),
            State::Returnable => Some(&mut self.returnable),
            State::Noticed | State::Requested | State::Held | State::Returning => None,
        }
    }
}
