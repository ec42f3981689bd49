//! The state of a pending local request.
//!
//! ```text
//!  futex     Enqueuing ──Enqueued──▶ Checking ──match──▶ Waiting ──Wake──▶ complete
//!                │                     │  ▲                │ │
//!                │  mismatch or cancel │  └────Enqueued────┘ │ cancel
//!                └───────cancel────────┴────▶ Dequeuing ◀────┘   (a racing Wake still succeeds)
//!
//!  barrier   Enqueuing ──Enqueued──▶ Waiting ──Release──▶ complete
//!                └────────Released, if a tree holds it──────▶ complete
//!
//!  notify    Notifying ──NotifyReply──▶ complete, but kept as AwaitingAcks until NotifyAcked
//! ```

use super::ids::{Key, Participant, Ticket, Token};
use super::input::WaitError;
use super::message::WaiterReport;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Pending {
    pub(super) key: Key,
    /// The party count, for barriers.
    pub(super) parties: u32,
    /// The arriving process and its participant, for barriers.
    pub(super) process: Option<u64>,
    pub(super) participant: Option<Participant>,
    /// The maximum number of waiters to wake, for notifications.
    pub(super) count: u32,
    pub(super) phase: Phase,
    pub(super) ticket: Option<Ticket>,
    /// `SleepAck` was received. The waiter stays eligible for wake-ups while it rechecks the value after an
    /// epoch change.
    pub(super) asleep: bool,
    /// The timeout expired before the value check finished. The waiter is dequeued after the check.
    pub(super) timed_out: bool,
    /// The arrival is in a barrier's tree, and the owner does not know of it.
    pub(super) is_held: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Enqueuing,
    Checking { check: u64 },
    Waiting,
    Dequeuing { reason: WaitError },
    Notifying,
    AwaitingAcks,
}

impl Pending {
    pub(super) fn new(key: Key, phase: Phase) -> Self {
        Self {
            key,
            parties: 0,
            process: None,
            participant: None,
            count: 0,
            phase,
            ticket: None,
            asleep: false,
            timed_out: false,
            is_held: false,
        }
    }

    /// Describes the waiter to an owner that does not know it.
    pub(super) fn report(&self, token: Token) -> WaiterReport {
        let Self { key, parties, participant, ticket, asleep, .. } = *self;
        WaiterReport { key, token, parties, participant, ticket, asleep, cancelled: self.is_dequeuing() }
    }

    pub(super) fn is_futex(&self) -> bool {
        matches!(self.key, Key::Word(_))
    }

    pub(super) fn is_dequeuing(&self) -> bool {
        matches!(self.phase, Phase::Dequeuing { .. })
    }

    /// Returns whether the request is a wait rather than a notification.
    pub(super) fn is_waiting(&self) -> bool {
        !matches!(self.phase, Phase::Notifying | Phase::AwaitingAcks)
    }
}
