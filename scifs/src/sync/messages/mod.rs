//! Messages that processes send to the subscribers of a range of a file. `PROTOCOL.md` describes the
//! protocol.
//!
//! Everything except the driver is free of I/O. Suggested reading order: `protocol.rs` (inputs and dispatch),
//! `sends.rs` (the sender), `routes.rs` (the file's router), `subscriptions.rs` (the receiver).

mod driver;
pub mod limits;
mod protocol;
mod routes;
mod sends;
mod subscriptions;
mod wire;

pub use driver::Messages;
#[cfg(feature = "mutations")]
pub use protocol::Mutation;
pub use protocol::{Answer, Input, MessageError, MessageProtocol};
pub use subscriptions::Delivery;
pub use wire::{Audience, Body, Payload, Place, Post, SubscriptionId};
