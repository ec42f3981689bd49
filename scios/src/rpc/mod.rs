//! Typed RPC between nodes: one-way messages, and calls that have a deadline and complete exactly once.
//!
//! - [`codec`] and [`frame`]: message encoding and the frame header, specified in `WIRE.md`.
//! - [`session`]: the per-peer protocol state machine, without I/O.
//! - [`driver`]: runs the sessions over a fabric.
//! - [`service`]: the callback traits that higher layers implement.
//! - [`error`]: call errors and protocol violations.

pub mod codec;
pub mod driver;
pub mod error;
pub mod frame;
#[doc(hidden)]
pub mod hostile;
pub mod service;
pub mod session;

pub use codec::{Bounded, DecodeError, Message, Reader, Request, Writer};
pub use driver::{CallId, Responder, Rpc, SendOrder};
pub use error::{CallError, Refusal};
pub use service::{Incoming, Listener, Response, Service};
pub use session::CallSpec;
