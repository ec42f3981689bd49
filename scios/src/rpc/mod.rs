//! Typed RPC between nodes: one-way messages, and calls that have a deadline and complete exactly once.
//!
//! To add a call, define a [`Request`], register a handler for it with [`Rpc::serve`], and send it with
//! [`Rpc::call`], [`Rpc::call_wait`] or [`Rpc::call_all`]. A one-way [`Message`] is registered with
//! [`Rpc::receive`] and sent with [`Rpc::one_way`].
//!
//! ```
//! use std::sync::Arc;
//! use std::sync::atomic::{AtomicU64, Ordering};
//!
//! use scios::rpc::{Request, Responder, Rpc};
//! use serde::{Deserialize, Serialize};
//!
//! /// Adds to a node's counter, and returns the previous value.
//! #[derive(Serialize, Deserialize)]
//! struct Add(u64);
//!
//! impl Request for Add {
//!     const KIND: u16 = 300;
//!     const IDEMPOTENT: bool = false;
//!     type Reply = u64;
//! }
//!
//! fn serve_counter(rpc: &Rpc, counter: &Arc<AtomicU64>) {
//!     rpc.serve(counter, |counter, Add(amount), responder: Responder<Add>| {
//!         responder.reply(&counter.fetch_add(amount, Ordering::Relaxed));
//!     });
//! }
//! ```
//!
//! Handlers, listeners and completion callbacks run on a receive thread with no RPC lock held. They may send,
//! call and reply, but must not block. [`Responder::reply_from`] moves work that blocks to a pool.
//!
//! - [`driver`]: runs the sessions over a fabric, and dispatches messages to their handlers.
//! - [`session`]: the per-peer protocol state machine, without I/O.
//! - `relay`: a fabric that reaches clients through a contributor if it cannot connect to them.
//! - [`codec`] and [`frame`]: message encoding and the frame header, specified in `WIRE.md`.
//! - [`error`]: call errors and protocol violations.

pub mod codec;
pub mod driver;
mod early;
pub mod error;
pub mod frame;
#[doc(hidden)]
pub mod hostile;
mod listener;
pub(crate) mod relay;
pub mod session;

pub use codec::{Bounded, BoundedBytes, DecodeError, Message, Reader, Request, Writer};
pub use driver::{CallId, PeerLoad, PendingCall, Responder, Response, RetryPolicy, Rpc, SendOrder};
pub use early::{EarlyMessages, TooManyEarlyMessages};
pub use error::{CallError, Refusal};
pub use listener::Listener;
