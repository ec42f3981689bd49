//! Raft, provided by raft-rs: a safe wrapper, in-memory storage, message encoding and snapshot transfer.

mod conf_change;
mod log;
mod node;
mod snapshot;
mod validate;
pub(super) mod wire;

pub(super) use self::conf_change::Change;
pub(super) use self::node::{Committed, FatalError, LogPosition, RaftNode};
pub(super) use self::snapshot::{Outgoing, SnapshotReceiver, SnapshotSender};
pub(super) use self::validate::TRANSFER;
