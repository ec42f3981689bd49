//! Cluster-wide futexes and barriers. `PROTOCOL.md` describes the protocol and argues its correctness.
//!
//! Everything except the driver and its metrics is free of I/O. Suggested reading order:
//! [`Input`], `protocol.rs` (state and dispatch), `client.rs` (local requests), `queue.rs` and `owner.rs`
//! (wait queues), `delivery.rs` and `releases.rs` (all-or-nothing wake-ups), `participants.rs` and `pauses.rs`
//! (broken barriers), `tree.rs`, `combining.rs` and `gathering.rs` (barrier trees), `recovery.rs`
//! (epoch changes).

mod client;
mod combining;
mod delivery;
mod driver;
mod gathering;
mod ids;
mod input;
pub mod limits;
mod message;
mod metrics;
#[cfg(feature = "mutations")]
mod mutation;
mod owner;
mod participants;
mod pauses;
mod pending;
mod protocol;
mod queue;
mod recovery;
mod releases;
mod tree;

pub use driver::{Futexes, ValueChecker};
pub use ids::{BarrierName, FutexWord, Key, Participant, Party, Round, Ticket, Token, WaiterId};
pub use input::{CheckResult, Input, WaitError, WaitResult};
pub use message::{Body, Message, QueueOp, ReleaseReport, TreeOp, WaiterReport, WakeCause};
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub use protocol::FutexProtocol;
pub use queue::{Queue, WaiterState};
pub use tree::TreeStatus;
