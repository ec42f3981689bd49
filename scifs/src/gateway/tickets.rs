//! The tickets that a node has issued, and the bounds on them and their connections.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use scios::{Nanos, NodeId};

use super::limits::{SEATS_MAX, SEATS_PER_USER_MAX, TICKET_LIFETIME};

/// A user of one member. Members need not agree on what a user ID means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct User {
    pub(super) node: NodeId,
    pub(super) uid: u32,
}

type SeatCounts = Mutex<FxHashMap<User, usize>>;

/// The right to one connection. It is taken with the ticket, so that a refusal reaches the process as an error
/// and not as a closed connection.
pub(super) struct Seat {
    user: User,
    counts: Arc<SeatCounts>,
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        if let Some(count @ 2..) = counts.remove(&self.user) {
            counts.insert(self.user, count - 1);
        }
    }
}

/// The unused tickets. Each stands for a `T`.
pub(super) struct Tickets<T> {
    /// Strangers choose the keys that are looked up, so this has the standard hasher.
    unused: Mutex<HashMap<u64, Unused<T>>>,
    seats: Arc<SeatCounts>,
}

struct Unused<T> {
    value: T,
    seat: Seat,
    expires_at: Nanos,
}

impl<T> Tickets<T> {
    pub(super) fn new() -> Self {
        Self { unused: Mutex::default(), seats: Arc::default() }
    }

    /// Adds a ticket. Returns false if there is no seat for it.
    pub(super) fn insert(&self, id: u64, user: User, value: T, now: Nanos) -> bool {
        self.remove_expired(now);
        let Some(seat) = self.take_seat(user) else { return false };
        self.unused.lock().insert(id, Unused { value, seat, expires_at: now + TICKET_LIFETIME });
        true
    }

    /// Uses up a ticket. Its connection must keep the seat.
    pub(super) fn redeem(&self, id: u64, now: Nanos) -> Option<(T, Seat)> {
        let Unused { value, seat, expires_at } = self.unused.lock().remove(&id)?;
        (now < expires_at).then_some((value, seat))
    }

    pub(super) fn seats_taken(&self, now: Nanos) -> usize {
        self.remove_expired(now);
        self.seats.lock().values().sum()
    }

    fn remove_expired(&self, now: Nanos) {
        self.unused.lock().retain(|_, ticket| now < ticket.expires_at);
    }

    fn take_seat(&self, user: User) -> Option<Seat> {
        let mut counts = self.seats.lock();
        let own = counts.get(&user).copied().unwrap_or(0);
        if own >= SEATS_PER_USER_MAX || counts.values().sum::<usize>() >= SEATS_MAX {
            return None;
        }
        counts.insert(user, own + 1);
        Some(Seat { user, counts: Arc::clone(&self.seats) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Nanos = Nanos(1);

    fn new_user() -> User {
        User { node: NodeId::random().unwrap(), uid: 1000 }
    }

    #[test]
    fn ticket_works_once_and_only_until_it_expires() {
        let tickets = Tickets::new();
        assert!(tickets.insert(1, new_user(), (), START) && tickets.insert(2, new_user(), (), START));
        assert!(tickets.redeem(1, START).is_some());
        assert!(tickets.redeem(1, START).is_none());
        assert!(tickets.redeem(2, START + TICKET_LIFETIME).is_none());
        assert_eq!(tickets.seats_taken(START), 0);
    }

    #[test]
    fn user_with_too_many_tickets_and_connections_leaves_seats_to_others() {
        let tickets = Tickets::new();
        let mut ids = 0..;
        let mut take_all =
            |user, now| ids.by_ref().take_while(|id| tickets.insert(*id, user, (), now)).count();
        let greedy = new_user();
        assert_eq!(take_all(greedy, START), SEATS_PER_USER_MAX);
        let connection = tickets.redeem(0, START);
        assert_eq!(take_all(greedy, START), 0);
        assert_eq!(take_all(new_user(), START), SEATS_MAX - SEATS_PER_USER_MAX);
        assert_eq!(take_all(new_user(), START), 0);

        let later = START + TICKET_LIFETIME;
        assert_eq!(take_all(greedy, later), SEATS_PER_USER_MAX - 1);
        drop(connection);
        assert_eq!(take_all(greedy, later), 1);
    }
}
