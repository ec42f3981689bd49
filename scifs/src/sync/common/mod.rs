//! The machinery shared by the lock, futex and message protocols.
//!
//! A [`Protocol`] supplies state and message handlers. The [`Engine`] adds views, the epoch check and
//! loopback, still without I/O, so that the simulator can run it. The driver connects the engine to threads,
//! callbacks and the network.

mod driver;
mod engine;
mod message;
#[cfg(test)]
pub(super) mod testing;

pub use driver::Transport;
pub(super) use driver::{Driver, Frontend, Request};
pub(super) use engine::mix;
pub use engine::{Context, EARLY_MESSAGES_MAX, Effect, Engine, Event, Protocol, Violation};
pub use message::{Envelope, MessageBody, Token, WaiterId};
