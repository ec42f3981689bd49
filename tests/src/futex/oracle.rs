//! Checks the futex and barrier invariants, using the results that processes received and the contents of the
//! wait queues.

use std::collections::{BTreeMap, BTreeSet};

use scifs::sync::futex::{FutexWord, Key, Queue, Round, WaiterId, WaiterState};

use super::calls::Call;
use super::violation::Violation;

#[derive(Debug, Default)]
pub(super) struct Oracle {
    woken: BTreeMap<FutexWord, u64>,
    /// The sum of the `count` arguments of all notifications.
    allowed: BTreeMap<FutexWord, u64>,
    /// The sum of the results of all notifications.
    reported: BTreeMap<FutexWord, u64>,
    /// For each pending notification, the waiters that were asleep when it started.
    asleep_at_notify: BTreeMap<WaiterId, (FutexWord, Vec<WaiterId>)>,
    /// Waiters that were asleep before a notification that emptied their queue.
    must_wake: BTreeMap<WaiterId, FutexWord>,
    /// The latest stored value whose notification emptied the queue.
    broadcast_value: BTreeMap<FutexWord, u64>,
    /// The parties of each round that appeared in a message.
    rounds: BTreeMap<(Key, Round), BTreeSet<WaiterId>>,
    /// The round and return value of each party that passed such a round.
    released: BTreeMap<WaiterId, (Round, u32)>,
}

impl Oracle {
    pub(super) fn on_notify(
        &mut self,
        notifier: WaiterId,
        word: FutexWord,
        count: u32,
        asleep: Vec<WaiterId>,
    ) {
        *self.allowed.entry(word).or_default() += u64::from(count);
        self.asleep_at_notify.insert(notifier, (word, asleep));
    }

    pub(super) fn on_success(&mut self, id: WaiterId, call: Call, result: u32) -> Result<(), Violation> {
        match call {
            Call::Wait { word, .. } => {
                let woken = self.woken.entry(word).or_default();
                *woken += 1;
                let allowed = self.allowed.get(&word).copied().unwrap_or_default();
                if *woken > allowed {
                    return Err(Violation::TooMany(word, *woken, allowed));
                }
            }
            Call::Notify { word, count, written } => {
                *self.reported.entry(word).or_default() += u64::from(result);
                let (_, asleep) = self.asleep_at_notify.remove(&id).unwrap_or((word, Vec::new()));
                if result < count {
                    self.must_wake.extend(asleep.into_iter().map(|id| (id, word)));
                    self.broadcast_value.extend(written.map(|value| (word, value)));
                }
            }
            Call::Arrive { .. } => {}
        }
        Ok(())
    }

    /// Records the parties that passed one barrier in one step, with their return values. `rounds` lists the
    /// rounds seen in messages. Any other party must belong to a complete round local to its node.
    pub(super) fn on_barrier_passed(
        &mut self,
        key: Key,
        parties: &BTreeMap<WaiterId, u32>,
        rounds: &[(Key, Round, Vec<WaiterId>)],
        expected: Option<u32>,
    ) -> Result<(), Violation> {
        let mut local_parties = 0;
        for (id, result) in parties {
            match rounds.iter().find(|(k, _, parties)| *k == key && parties.contains(id)) {
                Some((_, round, all)) => {
                    self.rounds.entry((key, *round)).or_default().extend(all);
                    self.released.insert(*id, (*round, *result));
                }
                None => local_parties += 1,
            }
        }
        match (parties.keys().next(), expected) {
            (Some(id), Some(expected)) if local_parties % expected > 0 => Err(Violation::NoRound(*id, key)),
            _ => Ok(()),
        }
    }

    /// Checks that a notification dequeued only sleeping waiters, in FIFO order.
    pub(super) fn check_wake_order(
        word: FutexWord,
        before: &Queue,
        after: Option<&Queue>,
    ) -> Result<(), Violation> {
        let remaining: BTreeSet<_> =
            after.into_iter().flat_map(|queue| queue.waiters().map(|(_, id, _)| id)).collect();
        let mut sleeper = None;
        for (_, id, state) in before.waiters() {
            match (remaining.contains(&id), state) {
                (false, WaiterState::Checking { .. }) => return Err(Violation::WokenWhileChecking(word, id)),
                (true, WaiterState::Asleep) => sleeper = sleeper.or(Some(id)),
                (false, WaiterState::Asleep) => {
                    if let Some(first) = sleeper {
                        return Err(Violation::Overtaken(word, id, first));
                    }
                }
                (true, WaiterState::Checking { .. }) => {}
            }
        }
        Ok(())
    }

    /// Checks that no wake-up was lost. The cluster must be quiescent.
    pub(super) fn check_waiting(
        &self,
        waiting: &BTreeMap<WaiterId, Call>,
        value: impl Fn(FutexWord) -> u64,
    ) -> Result<(), Violation> {
        for (id, word) in &self.must_wake {
            if waiting.contains_key(id) {
                return Err(Violation::LostWakeup(*word, *id));
            }
        }
        for (id, call) in waiting {
            if let Call::Wait { word, expected } = call
                && *expected != value(*word)
                && self.broadcast_value.get(word) == Some(&value(*word))
            {
                return Err(Violation::MissedUpdate(*word, *id));
            }
        }
        Ok(())
    }

    /// Checks that no barrier has enough waiters for a round. The cluster must be quiescent.
    pub(super) fn check_arrivals(
        waiting: &BTreeMap<WaiterId, Call>,
        parties_of: impl Fn(&Key) -> Option<u32>,
    ) -> Result<(), Violation> {
        let mut counts = BTreeMap::<Key, u32>::new();
        for call in waiting.values() {
            let Call::Arrive { name, .. } = call else { continue };
            let key = Key::Barrier(*name);
            let count = counts.entry(key).or_default();
            *count += 1;
            if parties_of(&key) == Some(*count) {
                return Err(Violation::NotReleased(key));
            }
        }
        Ok(())
    }

    /// Checks that each round released all or none of its surviving parties and had one leader. `survived`
    /// returns whether a request's node stayed up until the end.
    pub(super) fn check_rounds(
        &self,
        survived: impl Fn(&WaiterId) -> bool,
        parties_of: impl Fn(&Key) -> Option<u32>,
    ) -> Result<(), Violation> {
        for ((key, round), parties) in &self.rounds {
            let passed = |id: &WaiterId| self.released.get(id).filter(|(released, _)| released == round);
            let survivors: Vec<_> = parties.iter().filter(|id| survived(id)).collect();
            let released: Vec<_> = survivors.iter().filter_map(|id| passed(id)).collect();
            if released.is_empty() {
                continue;
            }
            if let Some(blocked) = survivors.iter().find(|id| passed(id).is_none()) {
                return Err(Violation::PartialRelease(*round, *key, **blocked));
            }
            let all_survived = survivors.len() == parties.len();
            if let Some(expected) = parties_of(key)
                && all_survived
                && parties.len() != expected as usize
            {
                return Err(Violation::Incomplete(*round, *key, parties.len(), expected));
            }
            let leaders = released.iter().filter(|(_, result)| *result == 1).count();
            if leaders > 1 || (leaders == 0 && all_survived) {
                return Err(Violation::LeaderCount(*round, *key, leaders));
            }
        }
        Ok(())
    }

    /// Checks that notifications returned the true number of woken waiters. This holds only without faults.
    pub(super) fn check_counts(&self) -> Result<(), Violation> {
        for (word, reported) in &self.reported {
            let woken = self.woken.get(word).copied().unwrap_or_default();
            if woken != *reported {
                return Err(Violation::Miscounted(*word, woken, *reported));
            }
        }
        Ok(())
    }
}
