//! Messages of the lock protocol. The order of variants and fields defines the wire format (`../WIRE.md`).

use scios::rpc::codec::Bounded;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::ids::{Kind, LocalOwner, Owner, Range, Token, WaiterId};
use super::input::{Conflict, LockError};
use super::limits::{CLOCK_MAX, LIST_ITEMS_MAX, TRANSFER_ITEMS_MAX};
use crate::peers::{Epoch, MemberNo, MessageKind};
use crate::sync::common::{Envelope, MessageBody};

pub type Message = Envelope<Body>;

impl MessageBody for Body {
    const KIND: u16 = MessageKind::Lock as u16;
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    // Routing.
    /// Requester to registrar.
    Request {
        inode: u64,
        op: TableOp,
    },
    /// Registrar to manager, or previous manager to new manager.
    Forward {
        inode: u64,
        requester: MemberNo,
        op: TableOp,
    },
    /// Manager to requester.
    Reply {
        token: Token,
        result: OpResult,
    },

    // Table migration.
    /// Manager to new manager. Also grants the receiver's requests listed in `granted`.
    Transfer {
        inode: u64,
        snapshot: TableSnapshot,
        #[serde(with = "Bounded::<TRANSFER_ITEMS_MAX>")]
        granted: Vec<Token>,
    },
    /// Previous manager to registrar.
    Transferred {
        inode: u64,
        to: MemberNo,
    },
    /// Registrar to previous manager, which relays it to the new one. It is the last message on the old
    /// route.
    TransferAck {
        inode: u64,
    },

    // Deadlock detection.
    /// To the detector: starts a search from a blocked request.
    DeadlockCheck(DeadlockCheck),
    /// Detector to an owner's node: queries the owner's blocked requests, or just the request `only`.
    QueryWaits {
        search: u64,
        owner: LocalOwner,
        only: Option<Token>,
    },
    /// Replies to `QueryWaits` with the number of edge lists that the managers will send.
    WaitCount {
        search: u64,
        requests: u32,
    },
    /// Manager to detector: the wait-for edges of one request, possibly split across messages.
    Edges {
        search: u64,
        #[serde(with = "Bounded::<LIST_ITEMS_MAX>")]
        edges: Vec<Edge>,
        last: bool,
    },
    /// Detector to requester: fails the request with `EDEADLK`.
    Abort {
        search: u64,
        token: Token,
    },
    /// To the detector: an `Abort` or `Bypass` has taken effect.
    Resolved {
        search: u64,
    },

    // Recovery.
    /// To each registrar after an epoch change: the locks that the sender's processes hold.
    Report {
        #[serde(with = "Bounded::<LIST_ITEMS_MAX>")]
        held: Vec<HeldReport>,
        last: bool,
    },
    /// To the registrar, before the `Report`: defers all operations on a file until the sender's `Resume`.
    Suspend {
        inode: u64,
    },
    Resume {
        inode: u64,
    },
}

/// An operation on a lock table.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TableOp {
    /// Upgrades the range to at least `kind`. Never weakens an existing lock.
    Acquire(Acquire),
    /// Downgrades the range to at most `to`; `None` unlocks it. Always succeeds.
    Downgrade { owner: LocalOwner, range: Range, to: Option<Kind>, token: Token },
    /// Removes a blocked request from the queue.
    Cancel { token: Token },
    /// Looks for a conflicting lock.
    Test { owner: LocalOwner, range: Range, kind: Kind, token: Token },
    /// Does nothing. The reply shows that all earlier operations have been executed.
    Sync { token: Token },
    /// Sends the request's wait-for edges to the detector.
    Edges { search: u64, token: Token },
    /// Exempts a request from FIFO order to break a cycle, then sends `Resolved` to the detector.
    Bypass { search: u64, waiter: WaiterId },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Acquire {
    pub owner: LocalOwner,
    pub pid: u32,
    pub range: Range,
    pub kind: Kind,
    pub wait: bool,
    /// Whether to check for a deadlock if the request blocks. Set if others may be waiting for the owner.
    pub deadlock_check: bool,
    /// The epoch in which the request was first sent. Recovery serves older requests first.
    pub since: Epoch,
    pub token: Token,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum OpResult {
    Granted,
    Failed(LockError),
    /// A `Downgrade` or `Sync` was executed.
    Done,
    /// A `Cancel` arrived before the request could be granted.
    Cancelled,
    Tested(Option<Conflict>),
}

/// The serializable form of a lock table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TableSnapshot {
    #[serde(deserialize_with = "clock_value")]
    pub clock: u64,
    #[serde(with = "Bounded::<TRANSFER_ITEMS_MAX>")]
    pub held: Vec<HeldEntry>,
    /// In queue order.
    #[serde(with = "Bounded::<TRANSFER_ITEMS_MAX>")]
    pub waiting: Vec<WaiterEntry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeldEntry {
    pub owner: Owner,
    pub pid: u32,
    #[serde(deserialize_with = "clock_value")]
    pub since: u64,
    pub range: Range,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WaiterEntry {
    pub node: MemberNo,
    #[serde(deserialize_with = "clock_value")]
    pub position: u64,
    pub bypass_queue: bool,
    pub acquire: Acquire,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DeadlockCheck {
    pub waiter: WaiterId,
    pub owner: LocalOwner,
}

/// An edge of the wait-for graph: `from` waits for `to`. If two observations yield equal edges, the edge
/// existed throughout the interval between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Edge {
    pub inode: u64,
    pub waiter: WaiterId,
    pub from: Owner,
    pub to: Owner,
    pub reason: WaitReason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum WaitReason {
    /// `to` holds a conflicting lock and has not downgraded any lock on the file since this table clock
    /// value.
    Holds { since: u64 },
    /// `to` has a conflicting request at this earlier queue position.
    QueuedAhead { position: u64 },
}

/// A held lock, as reported during recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeldReport {
    pub inode: u64,
    pub owner: LocalOwner,
    pub pid: u32,
    pub range: Range,
    pub kind: Kind,
}

/// Deserializes a table clock value and rejects one that could overflow.
fn clock_value<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    match u64::deserialize(deserializer)? {
        value @ ..=CLOCK_MAX => Ok(value),
        _ => Err(D::Error::custom("lock table clock out of range")),
    }
}

#[cfg(test)]
mod tests;
