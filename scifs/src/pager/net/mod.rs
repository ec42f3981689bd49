//! Ordered message delivery between members, and the codec for coherence messages.

mod link;
mod peers;
pub(super) mod repair;
pub(super) mod wire;

pub(super) use link::OutgoingMessage;
pub(super) use peers::{Peers, Roster};
