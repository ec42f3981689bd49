//! The holder's per-page state machine: three stable states, as in MSI, and six transient ones.
//!
//! ```text
//! acquire   Invalid ──Request(Read)──▶ ReadPending ──GrantRead──▶ Shared
//!           Invalid ──Request(Write)─▶ WritePending ──DataWrite──▶ AcksPending
//!           Shared ───Request(Write)─▶ UpgradePending
//!           WritePending (zero fill), AcksPending, UpgradePending ──GrantWrite──▶ Exclusive
//!           WritePending ──GrantRead──▶ Shared   (for a lazy write)
//!           ReadPending, WritePending ──Lost──▶ Invalid
//!
//! release   Exclusive ──Share──▶ Shared        Shared, UpgradePending ──Share──▶ unchanged
//!           Exclusive, Shared ──Drop──▶ Invalid
//!           Exclusive, Shared ──Transfer──▶ InTransfer ──Release──▶ Invalid
//!
//! upgrade   UpgradePending ──Drop──▶ WritePending
//! races     UpgradePending ──Transfer──▶ InTransferWritePending ──Release──▶ WritePending
//!
//! epoch     ReadPending, WritePending ──Abort──▶ Invalid
//! change    AcksPending, UpgradePending ──Abort──▶ Shared
//!           InTransferWritePending ──Abort──▶ InTransfer ──Keep──▶ Shared
//!                                             InTransfer ──Release──▶ Invalid
//!           Invalid, ReadPending, WritePending ──Restore──▶ Shared   (with a retained copy)
//! ```
//!
//! `InTransfer` protects a page while it is in flight: the previous owner retains its frame, unmapped, until
//! the new owner acks the grant. `Abort` cancels outstanding requests, which are reissued in the new epoch.

use thiserror::Error;

use super::ids::Mode;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum PageState {
    /// No copy.
    Invalid,
    /// No copy; read access has been requested.
    ReadPending,
    /// No copy; write access has been requested.
    WritePending,
    /// The data has arrived, but invalidation acks are outstanding.
    AcksPending,
    /// A read-only copy.
    Shared,
    /// A read-only copy; write access has been requested.
    UpgradePending,
    /// The only copy, writable.
    Exclusive,
    /// Sent to a new owner; the frame is retained until the `GrantAck`.
    InTransfer,
    /// Like `InTransfer`, with this node's own write request queued at the home.
    InTransferWritePending,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PageEvent {
    /// This node sends a request to the home.
    Request(Mode),
    /// A read grant arrived.
    GrantRead,
    /// The data for a write arrived; invalidation acks may be outstanding.
    DataWrite,
    /// The write grant and all invalidation acks have arrived.
    GrantWrite,
    /// The home reported that the page is lost, or declined the request.
    Lost,
    /// This node sends a shared copy to a requester.
    Share,
    /// This node transfers ownership to a requester.
    Transfer,
    /// The copy is invalidated or evicted.
    Drop,
    /// The frame of a transferred page is no longer needed.
    Release,
    /// Recovery found that the transfer never arrived, so this copy is current.
    Keep,
    /// Recovery found that a retained copy is current. This cancels an outstanding request.
    Restore,
    /// The epoch changed, which aborts an outstanding request.
    Abort,
}

/// A transition that the protocol never produces. It indicates a faulty peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("illegal event {event:?} in page state {state:?}")]
pub struct IllegalTransition {
    pub state: PageState,
    pub event: PageEvent,
}

impl PageState {
    pub const ALL: [Self; 9] = [
        Self::Invalid,
        Self::ReadPending,
        Self::WritePending,
        Self::AcksPending,
        Self::Shared,
        Self::UpgradePending,
        Self::Exclusive,
        Self::InTransfer,
        Self::InTransferWritePending,
    ];

    /// Returns the state that follows `event`.
    pub fn on(self, event: PageEvent) -> Result<Self, IllegalTransition> {
        use PageEvent as E;
        use PageState as S;
        Ok(match (self, event) {
            (S::Invalid, E::Request(Mode::Read)) => S::ReadPending,
            (S::Invalid, E::Request(Mode::Write)) => S::WritePending,
            (S::Shared, E::Request(Mode::Write)) => S::UpgradePending,

            (S::ReadPending | S::WritePending, E::GrantRead) => S::Shared,
            (S::WritePending, E::DataWrite) => S::AcksPending,
            (S::WritePending | S::AcksPending | S::UpgradePending, E::GrantWrite) => S::Exclusive,
            (S::ReadPending | S::WritePending, E::Lost) => S::Invalid,

            (S::Shared | S::Exclusive, E::Share) => S::Shared,
            (S::UpgradePending, E::Share) => S::UpgradePending,
            (S::Shared | S::Exclusive, E::Transfer) => S::InTransfer,
            (S::UpgradePending, E::Transfer) => S::InTransferWritePending,
            (S::Shared | S::Exclusive, E::Drop) => S::Invalid,
            (S::UpgradePending, E::Drop) => S::WritePending,

            (S::InTransfer, E::Release) => S::Invalid,
            (S::InTransferWritePending, E::Release) => S::WritePending,
            (S::InTransfer, E::Keep) => S::Shared,
            (S::Invalid | S::ReadPending | S::WritePending, E::Restore) => S::Shared,

            (S::Invalid | S::ReadPending | S::WritePending, E::Abort) => S::Invalid,
            (S::Shared | S::UpgradePending | S::AcksPending, E::Abort) => S::Shared,
            (S::Exclusive, E::Abort) => S::Exclusive,
            (S::InTransfer | S::InTransferWritePending, E::Abort) => S::InTransfer,
            (state, event) => return Err(IllegalTransition { state, event }),
        })
    }

    /// Returns whether local processes may access the page in `mode`.
    pub fn permits(self, mode: Mode) -> bool {
        match mode {
            Mode::Read => matches!(self, Self::Shared | Self::UpgradePending | Self::Exclusive),
            Mode::Write => self == Self::Exclusive,
        }
    }

    /// Returns whether this node has an outstanding request for the page.
    pub fn is_pending(self) -> bool {
        matches!(
            self,
            Self::ReadPending
                | Self::WritePending
                | Self::AcksPending
                | Self::UpgradePending
                | Self::InTransferWritePending
        )
    }

    /// Returns whether the page was sent to a new owner, which has not acked it.
    pub fn is_in_transfer(self) -> bool {
        matches!(self, Self::InTransfer | Self::InTransferWritePending)
    }

    /// Returns whether the page is backed by a local frame.
    pub fn has_frame(self) -> bool {
        !matches!(self, Self::Invalid | Self::ReadPending | Self::WritePending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use PageEvent as E;
    use PageState as S;

    const EVENTS: [PageEvent; 13] = [
        E::Request(Mode::Read),
        E::Request(Mode::Write),
        E::GrantRead,
        E::DataWrite,
        E::GrantWrite,
        E::Lost,
        E::Share,
        E::Transfer,
        E::Drop,
        E::Release,
        E::Keep,
        E::Restore,
        E::Abort,
    ];

    /// All legal transitions.
    const VALID: [(S, E, S); 35] = [
        (S::Invalid, E::Restore, S::Shared),
        (S::ReadPending, E::Restore, S::Shared),
        (S::WritePending, E::Restore, S::Shared),
        (S::Invalid, E::Request(Mode::Read), S::ReadPending),
        (S::Invalid, E::Request(Mode::Write), S::WritePending),
        (S::Invalid, E::Abort, S::Invalid),
        (S::ReadPending, E::GrantRead, S::Shared),
        (S::ReadPending, E::Lost, S::Invalid),
        (S::ReadPending, E::Abort, S::Invalid),
        (S::WritePending, E::GrantRead, S::Shared),
        (S::WritePending, E::DataWrite, S::AcksPending),
        (S::WritePending, E::GrantWrite, S::Exclusive),
        (S::WritePending, E::Lost, S::Invalid),
        (S::WritePending, E::Abort, S::Invalid),
        (S::AcksPending, E::GrantWrite, S::Exclusive),
        (S::AcksPending, E::Abort, S::Shared),
        (S::Shared, E::Request(Mode::Write), S::UpgradePending),
        (S::Shared, E::Share, S::Shared),
        (S::Shared, E::Transfer, S::InTransfer),
        (S::Shared, E::Drop, S::Invalid),
        (S::Shared, E::Abort, S::Shared),
        (S::UpgradePending, E::GrantWrite, S::Exclusive),
        (S::UpgradePending, E::Share, S::UpgradePending),
        (S::UpgradePending, E::Transfer, S::InTransferWritePending),
        (S::UpgradePending, E::Drop, S::WritePending),
        (S::UpgradePending, E::Abort, S::Shared),
        (S::Exclusive, E::Share, S::Shared),
        (S::Exclusive, E::Transfer, S::InTransfer),
        (S::Exclusive, E::Drop, S::Invalid),
        (S::Exclusive, E::Abort, S::Exclusive),
        (S::InTransfer, E::Release, S::Invalid),
        (S::InTransfer, E::Keep, S::Shared),
        (S::InTransfer, E::Abort, S::InTransfer),
        (S::InTransferWritePending, E::Release, S::WritePending),
        (S::InTransferWritePending, E::Abort, S::InTransfer),
    ];

    #[test]
    fn legal_transitions_match_the_diagram() {
        for (from, event, to) in VALID {
            assert_eq!(from.on(event), Ok(to), "{from:?} on {event:?}");
        }
    }

    #[test]
    fn all_other_transitions_are_rejected() {
        for state in S::ALL {
            for event in EVENTS {
                if !VALID.iter().any(|(s, e, _)| *s == state && *e == event) {
                    assert_eq!(state.on(event), Err(IllegalTransition { state, event }));
                }
            }
        }
    }

    #[test]
    fn only_exclusive_permits_writes() {
        for state in S::ALL {
            assert_eq!(state.permits(Mode::Write), state == S::Exclusive);
            assert!(!state.permits(Mode::Write) || state.permits(Mode::Read));
            assert!(!state.permits(Mode::Read) || state.has_frame());
        }
    }
}
