//! One node's side of the cache protocol, as a pure state machine. See `PROTOCOL.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use scios::Nanos;
use smallvec::SmallVec;

use super::limits::{
    APPLY_DELAY_MAX, FACTS_TRACKED_MAX, IDLE_MAX, LOCK_PATIENCE, NAMES_PER_FACT_MAX, QUIET_MIN, TIMEOUT_MAX,
    TIMEOUT_SLACK,
};
use crate::namespace::limits::FACTS_MAX;
use crate::namespace::{Fact, Inode, LeaseUpdate};

macro_rules! mutated {
    ($engine:expr, $mutation:ident) => {{
        #[cfg(feature = "mutations")]
        let is_mutated = $engine.mutation == Some(super::Mutation::$mutation);
        #[cfg(not(feature = "mutations"))]
        let is_mutated = false;
        is_mutated
    }};
}

/// A request of the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request {
    /// The TID of the caller, or 0 if it is outside the daemon's PID namespace.
    pub thread: u32,
    /// Rises with each request of the mount.
    pub id: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub parent: Inode,
    pub text: Arc<[u8]>,
}

/// A name, and the inode to which it refers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub name: Name,
    pub occupant: Option<Inode>,
}

impl Entry {
    pub fn fact(&self) -> Fact {
        Fact::of_name(self.name.parent, &self.name.text, self.occupant)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Make the kernel drop the attributes of an inode, before the next input and before using this one's
    /// result.
    DropAttributes(Inode),
    /// Make the kernel look a name up again, and then call [`Engine::on_expired`]. That waits for the lock of
    /// the directory.
    Expire { id: u64, name: Name },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// A name was found absent once, as it is before each creation.
    Noticed,
    Wanted,
    Requested,
    Held,
    /// The fact is being dropped from the kernel.
    Recalled,
    Returnable,
    Returning,
}

#[derive(Debug)]
struct Lease {
    state: State,
    used_at: Nanos,
    /// The end of the timeouts of all replies that have been applied.
    cached_until: Nanos,
    /// The replies with a timeout for this fact that the kernel may have yet to apply.
    replies: u32,
    /// The names under which the kernel may cache the fact, unless an expiry has been started for them.
    names: SmallVec<[Name; 1]>,
}

impl Lease {
    fn new(state: State, now: Nanos) -> Self {
        Self { state, used_at: now, cached_until: Nanos::ZERO, replies: 0, names: SmallVec::new() }
    }

    fn is_cached(&self, now: Nanos) -> bool {
        self.replies > 0 || now < self.cached_until
    }

    fn add_name(&mut self, name: &Name) {
        if !self.names.contains(name) {
            self.names.push(name.clone());
        }
    }
}

/// A reply with a timeout. The kernel applies it on the thread that has made the request, when that runs
/// again.
#[derive(Debug, Default)]
struct Reply {
    facts: SmallVec<[Fact; 2]>,
    /// The kernel ignores the reply to a GETATTR if it has dropped the attributes since the request.
    is_revocable: bool,
    timeout: Duration,
    sent_at: Option<Nanos>,
}

/// A request that changes names. The kernel keeps their directories locked until it has applied the reply.
#[derive(Debug)]
struct Change {
    entries: Vec<Entry>,
    began_at: Nanos,
    sent_at: Option<Nanos>,
}

/// A name that the kernel has been told to look up again.
#[derive(Clone, Debug)]
struct Expiry {
    name: Name,
    fact: Fact,
    /// When the entry times out by itself.
    until: Nanos,
    gate: Gate,
}

/// Whether path walks must wait in front of the directory of an expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gate {
    /// The entry is still correct, because its lease is held.
    Open,
    /// The kernel corrects the entry itself when it applies the reply to this change.
    ClosedFor(Request),
    Closed,
}

#[derive(Debug, Default)]
pub struct Engine {
    leases: BTreeMap<Fact, Lease>,
    /// The facts whose leases are in these three states.
    wanted: BTreeSet<Fact>,
    recalled: BTreeSet<Fact>,
    returnable: BTreeSet<Fact>,
    /// The facts that change too often to be leased, and until when that holds.
    volatile: BTreeMap<Fact, Nanos>,
    /// The facts that local commands are changing, once for each command.
    suspended: Vec<Fact>,
    replies: BTreeMap<Request, Reply>,
    changes: BTreeMap<Request, Change>,
    expiries: BTreeMap<u64, Expiry>,
    last_expiry: u64,
    effects: Vec<Effect>,
    #[cfg(feature = "mutations")]
    pub mutation: Option<super::Mutation>,
}

/// Queries and their replies.
impl Engine {
    /// Notes that a request needs a fact, and returns whether the local replica is sure to have its current
    /// value. `directory` is given for an entry that is not a directory itself.
    pub fn access(&mut self, now: Nanos, fact: Fact, directory: Option<Inode>) -> bool {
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

    /// Returns the timeout for a reply. Even if the reply is delayed until the node's membership lease ends,
    /// the timeout is shorter than the time from then to the expulsion.
    pub fn timeout(&self, now: Nanos, member_until: Nanos) -> Duration {
        if mutated!(self, OutliveMembership) {
            return TIMEOUT_MAX;
        }
        TIMEOUT_MAX.min(member_until.since(now) / 5)
    }

    /// Returns whether the reply to a LOOKUP may have a timeout for its name. The caller of this method and
    /// the next two has checked the reply against the local replica, and must call [`Self::on_sent`].
    pub fn permit_entry(&mut self, now: Nanos, request: Request, entry: &Entry, timeout: Duration) -> bool {
        let fact = entry.fact();
        let mut changing = self.changes.values().flat_map(|change| &change.entries);
        if !self.is_usable(fact) || changing.any(|changed| changed.name == entry.name) {
            return false;
        }
        let lease = self.lease(fact);
        if !lease.is_cached(now) {
            lease.names.clear();
        }
        if lease.names.len() >= NAMES_PER_FACT_MAX {
            return false;
        }
        lease.add_name(&entry.name);
        self.add_reply(request, fact, timeout);
        true
    }

    /// Returns whether the reply to a LOOKUP may have a timeout for its attributes.
    pub fn permit_entry_attributes(&mut self, request: Request, inode: Inode, timeout: Duration) -> bool {
        // The next change would have to wait for a thread that cannot be observed.
        let is_permitted = request.thread != 0 && self.may_cache_attributes(inode);
        if is_permitted {
            self.add_reply(request, Fact::Attributes(inode), timeout);
        }
        is_permitted
    }

    /// Returns whether the reply to a GETATTR may have a timeout.
    pub fn permit_attributes(&mut self, request: Request, inode: Inode, timeout: Duration) -> bool {
        let is_permitted = self.may_cache_attributes(inode);
        if is_permitted {
            self.add_reply(request, Fact::Attributes(inode), timeout + APPLY_DELAY_MAX).is_revocable = true;
        }
        is_permitted
    }

    /// Returns whether a GETATTR must wait, because the path walk behind it could find an outdated entry.
    pub fn is_gated(&self, directory: Inode) -> bool {
        self.expiries.values().any(|expiry| expiry.gate != Gate::Open && expiry.name.parent == directory)
    }

    /// Records that the kernel has received the reply to a change, or one with a timeout.
    pub fn on_sent(&mut self, now: Nanos, request: Request) {
        let mut is_awaited = false;
        if let Some(reply) = self.replies.get_mut(&request) {
            reply.sent_at = Some(now);
            is_awaited = !reply.is_revocable;
        } else if let Some(change) = self.changes.get_mut(&request) {
            change.sent_at = Some(now);
            is_awaited = self.expiries.values().any(|expiry| expiry.gate == Gate::ClosedFor(request));
        }
        if !is_awaited || mutated!(self, IgnoreUnappliedReplies) {
            self.on_applied(now, request);
        }
    }

    /// Records the arrival of a request, which shows that its thread has applied all earlier replies.
    pub fn on_request(&mut self, now: Nanos, request: Request) {
        if request.thread == 0 {
            return;
        }
        let earlier = Request { id: 0, ..request }..request;
        while let Some((&applied, _)) = self.replies.range(earlier.clone()).next() {
            self.on_applied(now, applied);
        }
        while let Some((&applied, _)) = self.changes.range(earlier.clone()).next() {
            self.on_applied(now, applied);
        }
    }

    /// Returns the answered requests for which something waits until [`Self::on_applied`] is called.
    pub fn awaited_requests(&self) -> Vec<Request> {
        let is_expiring_in = |directory| self.expiries.values().any(|expiry| expiry.name.parent == directory);
        let is_awaited = |fact: &Fact| !self.is_usable(*fact) || is_expiring_in(fact.inode());
        let replies = self.replies.iter().filter(|(_, reply)| reply.sent_at.is_some());
        let replies = replies.filter(|(_, reply)| reply.facts.iter().any(is_awaited));
        let changes = self.changes.iter().filter(|(_, change)| change.sent_at.is_some());
        replies.map(|(request, _)| *request).chain(changes.map(|(request, _)| *request)).collect()
    }

    /// Records that the kernel has applied the reply to a request.
    pub fn on_applied(&mut self, now: Nanos, request: Request) {
        if let Some(reply) = self.replies.remove(&request) {
            for fact in reply.facts {
                let lease = self.lease(fact);
                lease.replies -= 1;
                lease.cached_until = lease.cached_until.max(now + reply.timeout + TIMEOUT_SLACK);
            }
        }
        if self.changes.remove(&request).is_some() {
            self.expiries.retain(|_, expiry| expiry.gate != Gate::ClosedFor(request));
        }
    }

    fn add_reply(&mut self, request: Request, fact: Fact, timeout: Duration) -> &mut Reply {
        self.lease(fact).replies += 1;
        let reply = self.replies.entry(request).or_default();
        reply.facts.push(fact);
        reply.timeout = timeout;
        reply
    }

    fn may_cache_attributes(&self, inode: Inode) -> bool {
        self.is_usable(Fact::Attributes(inode))
            && (!self.is_gated(inode) || mutated!(self, CacheGatedDirectory))
    }

    fn is_usable(&self, fact: Fact) -> bool {
        self.state(fact) == Some(State::Held) && !self.suspended.contains(&fact)
    }

    fn is_volatile(&self, now: Nanos, fact: Fact) -> bool {
        self.volatile.get(&fact).is_some_and(|until| now < *until)
    }
}

/// Local changes.
impl Engine {
    /// Records a request that creates or removes one entry, or moves each to the next. The occupants are
    /// those in the local replica. The caller must call [`Self::on_sent`].
    pub fn begin_change(&mut self, now: Nanos, request: Request, entries: Vec<Entry>) {
        if !mutated!(self, ForgetRenamedEntry) {
            for pair in entries.windows(2) {
                self.follow_move(now, &pair[0], &pair[1].name);
            }
        }
        self.changes.insert(request, Change { entries, began_at: now, sent_at: None });
    }

    /// Returns whether the reply to a rename must wait. If another node has replaced the `source` while its
    /// gate was closed, the kernel would give the new name to the previous inode instead of the one that has
    /// `moved`.
    pub fn would_misplace(&self, source: &Name, moved: Inode) -> bool {
        let is_other = |fact| matches!(fact, Fact::Names(inode) if inode != moved);
        self.expiries
            .values()
            .any(|expiry| expiry.gate == Gate::Closed && expiry.name == *source && is_other(expiry.fact))
    }

    /// Allows for a rename, in which the kernel moves an entry together with its timeout.
    fn follow_move(&mut self, now: Nanos, from: &Entry, to: &Name) {
        if let Some(lease) = self.leases.get_mut(&from.fact())
            && from.occupant.is_some()
            && lease.is_cached(now)
        {
            lease.add_name(to);
        }
        let outrun = self.expiries.values().filter(|expiry| expiry.name == from.name);
        let moved: Vec<_> = outrun.map(|expiry| Expiry { name: to.clone(), ..expiry.clone() }).collect();
        for expiry in moved {
            // An expiry that already waits for the new name may have finished unnoticed, so it is replaced.
            self.expiries.retain(|_, other| {
                (&other.name, other.fact, other.gate) != (to, expiry.fact, expiry.gate)
                    || other.until > expiry.until
            });
            self.start_expiry(expiry);
        }
    }

    /// Stops using the leases on some facts. A command may change them once [`Self::hide`] has succeeded.
    pub fn suspend(&mut self, now: Nanos, facts: &[Fact]) {
        self.suspended.extend(facts);
        if mutated!(self, NoGateForOwnChanges) {
            return;
        }
        // Other nodes can see the change before the local kernel has the reply.
        let mut gates = Vec::new();
        for (&request, change) in self.changes.iter().filter(|(_, change)| change.sent_at.is_none()) {
            for entry in &change.entries {
                let fact = entry.fact();
                if facts.contains(&fact) && self.leases.get(&fact).is_some_and(|lease| lease.is_cached(now)) {
                    let until = now + APPLY_DELAY_MAX + TIMEOUT_MAX + TIMEOUT_SLACK;
                    gates.push(Expiry {
                        name: entry.name.clone(),
                        fact,
                        until,
                        gate: Gate::ClosedFor(request),
                    });
                }
            }
        }
        for expiry in gates {
            self.start_expiry(expiry);
        }
    }

    /// Tries to hide some suspended facts from local processes. Returns false if it must be called again.
    pub fn hide(&mut self, now: Nanos, facts: &[Fact]) -> bool {
        let mut is_hidden = true;
        for fact in facts {
            if let Fact::Attributes(inode) = *fact {
                is_hidden &= self.drop_attributes(now, inode);
            }
        }
        is_hidden
    }

    /// Ends a suspension. Unless the command `is_decided`, the kernel gets an error although it may take
    /// effect.
    pub fn resume(&mut self, now: Nanos, facts: &[Fact], is_decided: bool) {
        for fact in facts {
            let position = self.suspended.iter().position(|suspended| suspended == fact);
            self.suspended.swap_remove(position.expect("each suspension ends once"));
        }
        if !is_decided && !mutated!(self, TrustUndecidedCommand) {
            for expiry in self.expiries.values_mut() {
                if facts.contains(&expiry.fact) && expiry.gate != Gate::Open {
                    expiry.gate = Gate::Closed;
                }
            }
            self.recall(now, facts);
        }
    }
}

/// Recalls.
impl Engine {
    pub fn recall(&mut self, now: Nanos, facts: &[Fact]) {
        for &fact in facts {
            self.volatile.insert(fact, now + QUIET_MIN);
            match self.state(fact) {
                Some(State::Held) => self.set_state(now, fact, State::Recalled),
                Some(State::Recalled | State::Returning) => {}
                Some(State::Requested) if mutated!(self, UseRecalledGrant) => {
                    _ = self.returnable.insert(fact)
                }
                _ => self.set_state(now, fact, State::Returnable),
            }
        }
        self.advance_recalls(now);
    }

    /// Recalls everything, because the membership has ended.
    pub fn recall_all(&mut self, now: Nanos) {
        let facts: Vec<_> = self.leases.keys().copied().collect();
        self.recall(now, &facts);
    }

    /// Records that another node has changed a fact.
    pub fn on_remote_change(&mut self, now: Nanos, fact: Fact) {
        if let Some(until) = self.volatile.get_mut(&fact) {
            *until = now + QUIET_MIN;
        }
    }

    pub fn on_expired(&mut self, id: u64) {
        self.expiries.remove(&id);
    }

    /// Returns whether the kernel may still serve a fact that was recalled.
    pub fn is_recalling(&self) -> bool {
        !self.recalled.is_empty()
    }

    /// Makes progress on recalls and gates. Call this often while anything waits for either.
    pub fn poll(&mut self, now: Nanos) {
        let replies = self.replies.iter().map(|(request, reply)| (*request, reply.sent_at));
        let changes = self.changes.iter().map(|(request, change)| (*request, change.sent_at));
        let deadlines =
            replies.chain(changes).filter_map(|(request, at)| Some((request, at? + APPLY_DELAY_MAX)));
        let overdue: Vec<_> = deadlines.filter(|(_, deadline)| *deadline <= now).collect();
        for (request, deadline) in overdue {
            self.on_applied(deadline, request);
        }
        self.expiries.retain(|_, expiry| now < expiry.until);
        self.advance_recalls(now);
    }

    fn advance_recalls(&mut self, now: Nanos) {
        let mut dropped = BTreeSet::new();
        for fact in self.recalled.clone() {
            let has_begun = match fact {
                Fact::Attributes(inode) => self.drop_attributes(now, inode),
                Fact::Names(_) | Fact::Absence { .. } => self.expire_names(now, fact),
            };
            if has_begun {
                dropped.insert(fact);
            }
        }
        if !mutated!(self, WaitForLockedDirectory) {
            self.gate_locked_directories(now);
        }
        for expiry in self.expiries.values().filter(|expiry| expiry.gate == Gate::Open) {
            dropped.remove(&expiry.fact);
        }
        for fact in dropped {
            self.set_state(now, fact, State::Returnable);
        }
    }

    /// Returns whether the kernel has no attributes of an inode, and no reply under way can bring them back.
    fn drop_attributes(&mut self, now: Nanos, inode: Inode) -> bool {
        let Some(lease) = self.leases.get_mut(&Fact::Attributes(inode)) else { return true };
        if lease.is_cached(now) && !mutated!(self, KeepAttributes) {
            self.effects.push(Effect::DropAttributes(inode));
            lease.cached_until = Nanos::ZERO;
        }
        lease.replies == 0
    }

    /// Starts to expire the names of a fact. Returns false if a reply under way could still undo that.
    fn expire_names(&mut self, now: Nanos, fact: Fact) -> bool {
        let lease = self.lease(fact);
        if lease.replies > 0 {
            return false;
        }
        let until = lease.cached_until;
        if now < until {
            for name in std::mem::take(&mut lease.names) {
                self.start_expiry(Expiry { name, fact, until, gate: Gate::Open });
            }
        }
        true
    }

    /// Stops waiting for the expiries that a local change is blocking. That change may itself be waiting for
    /// the node that has recalled them.
    fn gate_locked_directories(&mut self, now: Nanos) {
        let is_stuck =
            |change: &&Change| change.sent_at.is_none() && now.since(change.began_at) >= LOCK_PATIENCE;
        let entries = self.changes.values().filter(is_stuck).flat_map(|change| &change.entries);
        // The kernel also locks a directory that is removed or moved.
        let locked = entries.flat_map(|entry| entry.occupant.into_iter().chain([entry.name.parent]));
        for directory in BTreeSet::from_iter(locked) {
            let is_blocked = |expiry: &Expiry| expiry.gate == Gate::Open && expiry.name.parent == directory;
            if self.expiries.values().any(is_blocked) && self.drop_attributes(now, directory) {
                for expiry in self.expiries.values_mut().filter(|expiry| is_blocked(expiry)) {
                    expiry.gate = Gate::Closed;
                }
            }
        }
    }

    fn start_expiry(&mut self, expiry: Expiry) {
        self.last_expiry += 1;
        self.effects.push(Effect::Expire { id: self.last_expiry, name: expiry.name.clone() });
        self.expiries.insert(self.last_expiry, expiry);
    }

    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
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
        self.poll(now);
        self.volatile.retain(|_, until| now < *until);
        let is_idle = |lease: &Lease| now.since(lease.used_at) >= IDLE_MAX && !lease.is_cached(now);
        self.leases.retain(|_, lease| lease.state != State::Noticed || !is_idle(lease));
        let idle = self.leases.iter().filter(|(_, lease)| lease.state == State::Held && is_idle(lease));
        for fact in Vec::from_iter(idle.map(|(fact, _)| *fact)) {
            self.set_state(now, fact, State::Returnable);
        }
    }

    /// Counts the leases that the namespace may record for this node.
    pub fn lease_count(&self) -> usize {
        self.leases.values().filter(|lease| lease.state != State::Noticed).count()
    }

    fn state(&self, fact: Fact) -> Option<State> {
        Some(self.leases.get(&fact)?.state)
    }

    fn lease(&mut self, fact: Fact) -> &mut Lease {
        self.leases.get_mut(&fact).expect("a lease is kept while it is used or recalled")
    }

    fn set_state(&mut self, now: Nanos, fact: Fact, state: State) {
        let lease = self.leases.entry(fact).or_insert_with(|| Lease::new(state, now));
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
            State::Recalled => Some(&mut self.recalled),
            State::Returnable => Some(&mut self.returnable),
            State::Noticed | State::Requested | State::Held | State::Returning => None,
        }
    }
}
