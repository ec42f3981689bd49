//! The callbacks for events other than messages.

use super::frame::ErrorCode;
use crate::verbs::{ConnectError, DownReason};
use crate::{Epoch, Nanos, NodeId};

/// Receives connection events and timer ticks, on a receive thread. Must not block.
pub trait Listener: Send + Sync + 'static {
    fn up(&self, _peer: NodeId, _address: &str) {}
    /// Reports a lost connection, after the calls that fail because of it have completed.
    fn down(&self, _peer: NodeId, _reason: &DownReason) {}
    fn connect_failed(&self, _address: &str, _reason: &ConnectError) {}
    fn writable(&self, _peer: NodeId) {}
    fn tick(&self, _now: Nanos) {}
    /// Reports that the peer rejected a one-way message, because of an epoch mismatch or overload.
    fn one_way_refused(&self, _peer: NodeId, _kind: u16, _peer_epoch: Epoch, _code: ErrorCode) {}
}
