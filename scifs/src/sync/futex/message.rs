//! Messages of the futex protocol. The order of variants and fields defines the wire format (`../WIRE.md`).

use scios::rpc::codec::Bounded;
use serde::{Deserialize, Serialize};

use super::ids::{Key, Participant, Party, Round, Ticket, Token, WaiterId};
use super::input::WaitError;
use super::limits::LIST_ITEMS_MAX;
use crate::peers::MessageKind;
use crate::sync::common::{Envelope, MessageBody};

pub type Message = Envelope<Body>;

impl MessageBody for Body {
    const KIND: u16 = MessageKind::Futex as u16;
}

/// `Request`, `Ack`, `Report` and `Held` go from a client to the queue owner. Except for `Tree`, all others
/// go the opposite way.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Body {
    /// Requests an operation on the queue of `key`.
    Request { key: Key, op: QueueOp },
    /// The waiter is in the queue. A futex waiter must now check the value; earlier checks do not count.
    Enqueued { token: Token, ticket: Ticket },
    /// Acknowledges `Sleep`: no notification raced with the check, and later ones can wake the waiter.
    SleepAck { token: Token },
    /// The waiter is not in the queue. `reason` is `None` in the reply to `Dequeue` or `Sync`.
    Dequeued { token: Token, reason: Option<WaitError> },
    /// Wakes futex waiters.
    Wake {
        #[serde(with = "Bounded::<LIST_ITEMS_MAX>")]
        tokens: Vec<Token>,
        cause: WakeCause,
        ack: Option<u64>,
    },
    /// Releases a barrier round and lists its parties on all nodes. A long list is split across messages, and
    /// the release takes effect with the last one.
    Release {
        key: Key,
        round: Round,
        leader: WaiterId,
        #[serde(with = "Bounded::<LIST_ITEMS_MAX>")]
        parties: Vec<Party>,
        /// A participant of the round was on a node that has failed since.
        broken: bool,
        /// The nodes of these parties combine their next arrivals in a tree, whose root is the sender.
        plants_tree: bool,
        ack: Option<u64>,
        last: bool,
    },
    /// Acknowledges a `Wake`, `Release`, `Departed` or `Dissolve`. `decision` echoes its `ack` field.
    Ack { decision: u64 },
    /// Replies to `Notify`. Unless `acked` is set, `NotifyAcked` follows.
    NotifyReply { token: Token, woken: u32, acked: bool },
    /// All wake-ups caused by the notification have been delivered.
    NotifyAcked { token: Token },
    /// The release has been delivered to all parties of the round.
    ReleaseAcked { key: Key, round: Round },
    /// Sent to every member after an epoch change. Lists the sender's waiters and unacknowledged barrier
    /// releases for the queues that the receiver now owns.
    Report {
        #[serde(with = "Bounded::<LIST_ITEMS_MAX>")]
        waiting: Vec<WaiterReport>,
        #[serde(with = "Bounded::<1>")]
        released: Vec<ReleaseReport>,
        last: bool,
    },
    /// Lists participants that are in the same queue as the receiver's waiters.
    Peers {
        key: Key,
        #[serde(with = "Bounded::<LIST_ITEMS_MAX>")]
        participants: Vec<WaiterId>,
    },
    /// Sent to every member when a participant has left a barrier or died.
    Departed { key: Key, participant: WaiterId, died: bool, ack: u64 },
    /// Replies to `Depart` once all members have acknowledged `Departed`.
    DepartAcked { participant: Token },
    /// Concerns the tree that the release of `round` has planted.
    Tree { key: Key, round: Round, op: TreeOp },
    /// Precedes the ack of `Dissolve`, once for each arrival that the sender was holding.
    Held { waiter: WaiterReport },
}

/// An operation on a barrier's tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TreeOp {
    /// To the parent: all parties in the sender's subtree have arrived.
    Arrived,
    /// To a child: all parties have arrived.
    Released,
    /// To the new owner, before the last `Report`: the sender has released `passed` rounds of the tree.
    Report { passed: u64 },
    /// From the owner: the tree has ended after `passed` rounds.
    Dissolve { passed: u64, ack: u64 },
    /// From the owner: all nodes have acknowledged `Dissolve`.
    Forget,
    /// To the parent: some parties in the sender's subtree are gathering, and all others have arrived.
    Gathered,
    /// To a child that has sent `Gathered`: the same holds for the whole tree.
    Proceed,
}

/// An operation on a wait queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum QueueOp {
    /// Adds a waiter. `parties` is the barrier's party count, or 0 for a futex word.
    Enqueue { token: Token, parties: u32, participant: Option<Participant> },
    /// Reports that the check made after `Enqueued` found the expected value.
    Sleep { token: Token },
    /// Removes a waiter. The reply is `Dequeued`, unless the waiter has already been woken.
    Dequeue { token: Token },
    /// Wakes up to `count` waiters. `retry` means that it was also sent in an earlier epoch, with an unknown
    /// outcome.
    Notify { token: Token, count: u32, retry: bool },
    /// Reports that one of the sender's participants has left the barrier or died.
    Depart { participant: Token, died: bool },
    /// Changes nothing. The reply, `Dequeued`, shows that all members have reached this epoch.
    Sync { token: Token },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WakeCause {
    Notified,
    /// A notification may have been lost, so the process must check the futex word itself.
    Spurious,
}

/// A waiter, as reported during recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WaiterReport {
    pub key: Key,
    pub token: Token,
    pub parties: u32,
    pub participant: Option<Participant>,
    pub ticket: Option<Ticket>,
    /// Whether the waiter received `SleepAck` in an earlier epoch.
    pub asleep: bool,
    /// Whether the barrier party is being dequeued. It may still belong to a released round.
    pub cancelled: bool,
}

/// A barrier round that the sender has released locally. `parties` may be one chunk of a longer list.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReleaseReport {
    pub key: Key,
    pub round: Round,
    pub leader: WaiterId,
    #[serde(with = "Bounded::<LIST_ITEMS_MAX>")]
    pub parties: Vec<Party>,
    pub broken: bool,
}

#[cfg(test)]
mod tests;
