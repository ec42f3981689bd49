//! One node's side of the cache protocol, as a pure state machine. See `PROTOCOL.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use scios::Nanos;

use super::dentries::{Dentries, Dentry, Entry, Name, Request};
use super::limits::{FACTS_TRACKED_MAX, IDLE_MAX, LOCK_PATIENCE, QUIET_MIN, REPLY_PATIENCE, TIMEOUT_MAX};
use crate::namespace::limits::FACTS_MAX;
use crate::namespace::{Attr, Fact, Inode, Kind, LeaseUpdate, Namespace};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Make the kernel drop the attributes of an inode, before the next input and before using this one's
    /// result. It then also ignores the replies to all earlier requests for them.
    DropAttributes(Inode),
    /// Send a notification about a name, and then call [`Engine::on_notified`]. That waits for the lock of
    /// the directory.
    Notify(Dentry, Notice),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Make the kernel look the name up again.
    Expire,
    /// Do the same, although a reply under way may undo it.
    TryExpire,
    /// Remove the dentry, which also detaches the mounts below it. No reply can undo that.
    Invalidate,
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
    /// When the lease was last used. A recall counts as the last use.
    used_at: Nanos,
}

/// A request that changes names. The kernel keeps their directories locked until it has applied the reply.
#[derive(Debug)]
struct Change {
    entries: Vec<Entry>,
    began_at: Nanos,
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
    /// The inodes whose attributes have had a timeout since they were last dropped.
    attributes: BTreeSet<Inode>,
    dentries: Dentries,
    /// The dentries for which a notification is running.
    notified: BTreeSet<Dentry>,
    /// Those of them whose leases have been returned regardless.
    overdue: BTreeSet<Dentry>,
    /// The changes that have not been answered.
    changes: BTreeMap<Request, Change>,
    /// The dentries that the kernel replaces when it applies the reply to a change.
    replaced: BTreeMap<Request, Vec<Dentry>>,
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
            Some(lease) if lease.state == State::Recalled => {}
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

    /// Records the reply to a LOOKUP, and returns the timeout of its name, which is at most `timeout`.
    ///
    /// Its attributes must have none. The kernel may create the inode from them at any later time, and no
    /// notification can prevent that.
    pub fn permit_entry(
        &mut self,
        now: Nanos,
        replica: &Namespace,
        request: Request,
        name: Name,
        found: Option<&Attr>,
        timeout: Duration,
    ) -> Duration {
        let entry = Entry { name, occupant: found.map(|attr| attr.inode) };
        let mut changing = self.changes.values().flat_map(|change| &change.entries);
        // Nothing would ever prove that a thread without an ID has applied the reply.
        let is_permitted = request.thread != 0
            && !timeout.is_zero()
            && is_current(replica, &entry)
            && self.is_usable(entry.fact())
            && !changing.any(|changed| changed.name == entry.name)
            && self.dentries.add_reply(now, request, &entry, timeout);
        if mutated!(self, IgnoreUnappliedReplies) {
            self.dentries.on_applied(now, request);
        }
        if is_permitted {
            return timeout;
        }
        // A directory has only one dentry, which the kernel moves to the name under which it finds it.
        let is_known = self.dentries.of_fact(now, entry.fact()).iter().any(|dentry| dentry.entry == entry);
        if found.is_some_and(|attr| attr.kind == Kind::Directory) && !is_known {
            self.follow_move(now, &entry);
        }
        Duration::ZERO
    }

    /// Returns whether the reply to a GETATTR may have a timeout. It must equal the attributes in `replica`.
    pub fn permit_attributes(&mut self, now: Nanos, replica: &Namespace, inode: Inode) -> bool {
        let is_permitted = self.is_usable(Fact::Attributes(inode)) && self.pass_gate(now, replica, inode);
        if is_permitted {
            self.attributes.insert(inode);
        }
        is_permitted
    }

    /// Returns whether a GETATTR must pass the gate of a directory before it is answered.
    pub fn has_gate(&self, now: Nanos, directory: Inode) -> bool {
        self.dentries.suspects_in(now, directory).next().is_some()
    }

    /// Returns whether the path walk behind a GETATTR can find no outdated entry in a directory, and
    /// otherwise starts to remove those. `replica` must have all changes that preceded the request.
    pub fn pass_gate(&mut self, now: Nanos, replica: &Namespace, directory: Inode) -> bool {
        // An overdue entry is about to be outdated. A change that passed now could lock the directory before
        // the notification does, and then wait here until the entry times out.
        let is_overdue =
            self.dentries.suspects_in(now, directory).any(|dentry| self.overdue.contains(dentry));
        let suspects = self.dentries.suspects_in(now, directory);
        let outdated = Vec::from_iter(suspects.filter(|dentry| !is_current(replica, &dentry.entry)).cloned());
        for dentry in &outdated {
            let may_revive = self.dentries.may_revive(&dentry.entry) && !mutated!(self, NeverInvalidate);
            self.notify(dentry.clone(), if may_revive { Notice::Invalidate } else { Notice::Expire });
        }
        outdated.is_empty() && !is_overdue || mutated!(self, OpenGate)
    }

    /// Records the arrival of a request, which shows that its thread has applied all earlier replies.
    pub fn on_request(&mut self, now: Nanos, request: Request) {
        self.dentries.on_request(now, request);
        for (_, dentries) in self.replaced.extract_if(Request { id: 0, ..request }..request, |_, _| true) {
            for dentry in &dentries {
                self.dentries.remove(dentry);
            }
        }
    }

    /// Returns the requests whose replies are not known to be applied.
    pub fn unapplied(&self) -> Vec<Request> {
        self.dentries.unapplied().chain(self.replaced.keys().copied()).collect()
    }

    /// Records that the thread of a request no longer exists.
    pub fn on_exit(&mut self, now: Nanos, request: Request) {
        self.on_request(now, Request { id: request.id + 1, ..request });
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
    /// those in the local replica. The caller must call [`Self::end_change`].
    pub fn begin_change(&mut self, now: Nanos, request: Request, entries: Vec<Entry>) {
        for entry in &entries {
            self.dentries.on_locked(now, entry.name.parent);
        }
        self.changes.insert(request, Change { entries, began_at: now });
    }

    /// Returns whether the reply to a rename must wait. If another node has replaced the `source` meanwhile,
    /// the kernel would give the new name to the previous inode instead of the one that has `moved`.
    pub fn would_misplace(&self, now: Nanos, source: &Name, moved: Inode) -> bool {
        let suspects = self.suspects_at(now, source);
        suspects.iter().any(|dentry| dentry.entry.occupant.is_some_and(|inode| inode != moved))
    }

    /// Records the result of a change. A success must be recorded before its reply is sent.
    pub fn end_change(&mut self, now: Nanos, request: Request, has_succeeded: bool) {
        let Some(Change { entries, .. }) = self.changes.remove(&request) else { return };
        if !has_succeeded {
            return;
        }
        let replaced = Vec::from_iter(entries.iter().map(|entry| self.suspects_at(now, &entry.name)));
        for (sources, target) in replaced.iter().zip(&entries[1..]) {
            for inode in sources.iter().filter_map(|dentry| dentry.entry.occupant) {
                self.follow_move(now, &Entry { name: target.name.clone(), occupant: Some(inode) });
            }
        }
        let replaced = replaced.concat();
        if request.thread != 0 && !replaced.is_empty() {
            self.replaced.insert(request, replaced);
        }
    }

    fn suspects_at(&self, now: Nanos, name: &Name) -> Vec<Dentry> {
        self.dentries
            .suspects_in(now, name.parent)
            .filter(|dentry| dentry.entry.name == *name)
            .cloned()
            .collect()
    }

    fn follow_move(&mut self, now: Nanos, entry: &Entry) {
        // The new name may be outdated already, so the next path walk must come to the gate.
        if !mutated!(self, ForgetRenamedEntry) && self.dentries.add_moved(now, entry) {
            self.drop_attributes(entry.name.parent);
            if !self.is_usable(entry.fact()) {
                self.expire(now, entry.fact());
            }
        }
    }

    /// Stops using the leases on some facts, so that a command may change them. Other nodes can see the
    /// change before the local kernel has the reply.
    pub fn suspend(&mut self, now: Nanos, facts: &[Fact]) {
        self.suspended.extend(facts);
        for &fact in facts {
            if matches!(fact, Fact::Attributes(_)) || !mutated!(self, NoGateForOwnChanges) {
                self.distrust(now, fact);
            }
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
    pub fn recall(&mut self, now: Nanos, facts: &[Fact]) {
        for &fact in facts {
            self.volatile.insert(fact, now + QUIET_MIN);
            match self.state(fact) {
                Some(State::Held) => self.give_up(now, fact),
                Some(State::Recalled | State::Returning) => {}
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
            self.effects.extend(std::mem::take(&mut self.attributes).into_iter().map(Effect::DropAttributes));
        }
    }

    /// Records that another node has changed a fact.
    pub fn on_remote_change(&mut self, now: Nanos, fact: Fact) {
        if let Some(until) = self.volatile.get_mut(&fact) {
            *until = now + QUIET_MIN;
        }
    }

    /// Ends an [`Effect::Notify`]. `delivered` is `None` if it has failed.
    pub fn on_notified(&mut self, now: Nanos, dentry: &Dentry, delivered: Option<Notice>) {
        self.notified.remove(dentry);
        self.overdue.remove(dentry);
        if matches!(delivered, Some(Notice::Expire | Notice::Invalidate)) {
            self.dentries.remove(dentry);
        }
        self.advance_recall(now, dentry.entry.fact());
    }

    /// Returns whether [`Self::poll`] must be called soon.
    pub fn is_recalling(&self) -> bool {
        !self.recalled.is_empty()
    }

    pub fn poll(&mut self, now: Nanos) {
        for fact in self.recalled.clone() {
            self.expire(now, fact);
            self.advance_recall(now, fact);
        }
    }

    /// Starts to return a lease that is held.
    fn give_up(&mut self, now: Nanos, fact: Fact) {
        self.distrust(now, fact);
        self.set_state(now, fact, State::Recalled);
        self.lease(fact).used_at = now;
        self.expire(now, fact);
        self.advance_recall(now, fact);
    }

    fn expire(&mut self, now: Nanos, fact: Fact) {
        for dentry in self.dentries.of_fact(now, fact).to_vec() {
            if !self.dentries.may_revive(&dentry.entry) {
                self.notify(dentry, Notice::Expire);
            } else if !self.may_await_replies(now, fact) {
                self.notify(dentry, Notice::TryExpire);
            }
        }
    }

    /// Makes it safe for a fact to change.
    fn distrust(&mut self, now: Nanos, fact: Fact) {
        match fact {
            Fact::Attributes(inode) => self.drop_attributes(inode),
            Fact::Names(_) | Fact::Absence { .. } => self.dentries.suspect(now, fact),
        }
    }

    /// Returns a recalled lease once its names have expired, which spares path walks a wait at the gate.
    /// Since the gate makes it safe at any time, this does not wait for long.
    fn advance_recall(&mut self, now: Nanos, fact: Fact) {
        if self.state(fact) != Some(State::Recalled) {
            return;
        }
        let is_awaited = |dentry: &Dentry| {
            let is_expiring = self.notified.contains(dentry) || self.may_await_replies(now, fact);
            is_expiring && !self.is_stuck(now, dentry.entry.name.parent)
        };
        if !self.dentries.of_fact(now, fact).iter().any(is_awaited)
            || now.since(self.lease(fact).used_at) >= TIMEOUT_MAX
        {
            let dentries = self.dentries.of_fact(now, fact).iter();
            self.overdue.extend(
                dentries
                    .filter(|dentry| {
                        self.notified.contains(dentry) && !self.dentries.may_revive(&dentry.entry)
                    })
                    .cloned(),
            );
            self.set_state(now, fact, State::Returnable);
        }
    }

    /// Returns whether a recall is recent. Most threads soon make a request that shows their replies applied.
    fn may_await_replies(&self, now: Nanos, fact: Fact) -> bool {
        self.recalled.contains(&fact) && now.since(self.leases[&fact].used_at) < REPLY_PATIENCE
    }

    /// Returns whether the lock of a directory is held by a change that may be waiting for another node.
    fn is_stuck(&self, now: Nanos, directory: Inode) -> bool {
        let slow = self.changes.values().filter(|change| now.since(change.began_at) >= LOCK_PATIENCE);
        // The kernel also locks a directory that is removed or moved.
        let locks = |entry: &Entry| entry.name.parent == directory || entry.occupant == Some(directory);
        slow.flat_map(|change| &change.entries).any(locks) && !mutated!(self, WaitForLockedDirectory)
    }

    fn drop_attributes(&mut self, inode: Inode) {
        if self.attributes.remove(&inode) && !mutated!(self, KeepAttributes) {
            self.effects.push(Effect::DropAttributes(inode));
        }
    }

    fn notify(&mut self, dentry: Dentry, notice: Notice) {
        if self.notified.insert(dentry.clone()) {
            self.effects.push(Effect::Notify(dentry, notice));
        }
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
        self.dentries.sweep(now);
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

    fn lease(&mut self, fact: Fact) -> &mut Lease {
        self.leases.get_mut(&fact).expect("a lease is kept while it is used or recalled")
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
            State::Recalled => Some(&mut self.recalled),
            State::Returnable => Some(&mut self.returnable),
            State::Noticed | State::Requested | State::Held | State::Returning => None,
        }
    }
}

fn is_current(replica: &Namespace, entry: &Entry) -> bool {
    replica.paths().inode_at(entry.name.parent, &entry.name.text) == entry.occupant
}
