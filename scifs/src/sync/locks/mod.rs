//! Cluster-wide file locks: `flock`, POSIX and OFD record locks. `PROTOCOL.md` describes the protocol and
//! argues its correctness.
//!
//! Everything except `driver.rs` is free of I/O. Suggested reading order: [`Input`], `protocol.rs` (state and
//! dispatch), `table.rs` (granting), `pending.rs` and `client.rs` (local requests), `route.rs`, `registrar.rs`
//! and `manager.rs` (locating and migrating tables), `detector.rs` (deadlocks), `recovery.rs` (epoch changes).

mod client;
mod detector;
mod driver;
mod handles;
mod ids;
mod in_flight;
mod input;
mod inspect;
mod lease;
pub mod limits;
mod local_locks;
mod manager;
mod message;
#[cfg(feature = "mutations")]
mod mutation;
mod pending;
mod protocol;
mod ranges;
mod recovery;
mod registrar;
mod revocation;
mod route;
mod table;

pub use driver::{LockRequest, Locks};
pub use ids::{Kind, LocalOwner, LockSpace, Owner, Range, Token, WaiterId};
pub use input::{Conflict, Input, LockError, Request};
pub use inspect::LocalLock;
pub use lease::{AwaitLease, LEAVE_LOCK_ID};
pub use message::{
    Acquire, Body, DeadlockCheck, Edge, HeldEntry, HeldReport, Message, OpResult, TableOp, TableSnapshot,
    WaitReason, WaiterEntry,
};
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub use protocol::LockProtocol;
pub use ranges::Ranges;
pub use table::{Table, Waiter};
