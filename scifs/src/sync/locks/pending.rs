//! The state of a pending local request. Each request takes at most one acquire and one downgrade.
//!
//! ```text
//!  lock     Acquiring ──granted──▶ (Downgrading, if a write lock becomes a read lock) ──▶ complete
//!              │  ▲
//!    cancelled │  │ the owner's downgrade has been sent
//!              ▼  │
//!            Paused                interrupted or aborted ──▶ failed
//!
//!  unlock   Deferred ──no overlapping acquire in flight──▶ Downgrading ──▶ complete
//!                                                               └─ (flock conversion) ──▶ Acquiring
//! ```
//!
//! Two threads of a process can lock and unlock overlapping ranges concurrently. If both operations were in
//! flight, the client could not tell in which order they took effect. It therefore cancels the acquire, sends
//! the downgrade, and then resends the acquire.

use super::ids::{Kind, LocalOwner, Range};
use crate::peers::Epoch;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Pending {
    pub(super) inode: u64,
    pub(super) owner: LocalOwner,
    pub(super) pid: u32,
    pub(super) range: Range,
    /// The requested lock kind; `None` unlocks.
    pub(super) kind: Option<Kind>,
    pub(super) wait: bool,
    pub(super) since: Epoch,
    pub(super) phase: Phase,
    /// The operation was sent to the registrar and has neither been answered nor reached a local table.
    pub(super) routed: bool,
    /// A `Cancel` is in flight.
    pub(super) cancelled: bool,
    pub(super) interrupted: bool,
    /// The deadlock search that chose this request as its victim.
    pub(super) aborted_by: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Acquiring,
    Paused,
    Deferred { to: Option<Kind>, then_acquire: bool },
    Downgrading { then_acquire: bool },
    Testing { kind: Kind },
}

impl Pending {
    /// Returns whether the request is, or may soon be, blocked in a table's queue.
    pub(super) fn is_waiting(&self) -> bool {
        self.phase == Phase::Acquiring && self.wait && !self.cancelled
    }
}
