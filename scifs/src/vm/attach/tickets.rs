//! Single-use random tickets. The ATTACH ioctl issues one, and the client presents it on the attach socket as
//! proof that it has the file open.

use std::time::Instant;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};
use scifs_abi::Ticket;

use crate::vm::limits::{TICKET_LIFETIME, TICKETS_MAX, TICKETS_PER_USER_MAX};

const ROOT: u32 = 0;

struct Issued<T> {
    issued_at: Instant,
    /// The FUSE file handle that the ticket was issued for.
    handle: u64,
    uid: u32,
    value: T,
}

pub(crate) struct Tickets<T>(Mutex<FxHashMap<Ticket, Issued<T>>>);

impl<T> Default for Tickets<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Tickets<T> {
    pub(crate) fn issue(&self, handle: u64, uid: u32, value: T) -> Result<Ticket, Errno> {
        let mut ticket = Ticket::default();
        let random = getrandom(&mut ticket, GetRandomFlags::empty())?;
        if random < ticket.len() {
            return Err(Errno::AGAIN);
        }
        let mut issued = self.0.lock();
        let user_count = || issued.values().filter(|issued| issued.uid == uid).count();
        if issued.len() >= TICKETS_MAX || uid != ROOT && user_count() >= TICKETS_PER_USER_MAX {
            return Err(Errno::AGAIN);
        }
        issued.insert(ticket, Issued { issued_at: Instant::now(), handle, uid, value });
        Ok(ticket)
    }

    /// Returns whether the user has an unredeemed ticket.
    pub(crate) fn is_held_by(&self, uid: u32) -> bool {
        self.0.lock().values().any(|issued| issued.uid == uid)
    }

    pub(crate) fn take(&self, ticket: &Ticket) -> Option<T> {
        let issued = self.0.lock().remove(ticket)?;
        (issued.issued_at.elapsed() < TICKET_LIFETIME).then_some(issued.value)
    }

    /// Revokes all tickets of a file handle.
    pub(crate) fn revoke(&self, handle: u64) {
        self.remove_where(|issued| issued.handle == handle);
    }

    pub(crate) fn expire(&self) {
        self.remove_where(|issued| issued.issued_at.elapsed() >= TICKET_LIFETIME);
    }

    fn remove_where(&self, predicate: impl Fn(&Issued<T>) -> bool) {
        let mut issued = self.0.lock();
        if issued.is_empty() {
            return;
        }
        let removed: Vec<_> = issued.extract_if(|_, issued| predicate(issued)).collect();
        drop(issued);
        // Drop the values outside the lock, since their destructors may take other locks.
        drop(removed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_are_single_use_and_revoked_on_close() {
        let tickets = Tickets::default();
        let first = tickets.issue(1, 0, "a").unwrap();
        let second = tickets.issue(2, 0, "b").unwrap();
        assert_eq!(tickets.take(&first), Some("a"));
        assert_eq!(tickets.take(&first), None);
        tickets.revoke(2);
        assert_eq!(tickets.take(&second), None);
        assert_eq!(tickets.take(&Ticket::default()), None);
    }

    #[test]
    fn unredeemed_tickets_are_bounded() {
        let tickets = Tickets::default();
        let refused = |uid, count: usize| {
            (0..count as u64).filter(|handle| tickets.issue(*handle, uid, ()).is_err()).count()
        };
        assert_eq!(refused(1000, TICKETS_PER_USER_MAX + 1), 1);
        assert_eq!(refused(ROOT, TICKETS_MAX - TICKETS_PER_USER_MAX + 1), 1);
    }
}
