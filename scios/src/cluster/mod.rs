//! Cluster membership, leases and a Raft-replicated state machine for the upper layers.
//!
//! [`Cluster`] is sans-IO: [`Cluster::handle`] takes the time and an [`Input`] and returns [`Effect`]s. It
//! uses no socket, clock, thread or RNG, so the simulator runs the production code. A driver must:
//! - deliver [`Input::Start`] once, [`Input::Tick`] at least every [`Timing::tick`], and every fabric event,
//!   one at a time and with monotonic timestamps;
//! - perform the effects in order;
//! - drop the node after [`Effect::Ended`]. Rejoining requires a new [`NodeId`](crate::NodeId).
//!
//! Each row imports only from the rows below it:
//!
//! | Module | Responsibility |
//! |---|---|
//! | `driver` | [`ClusterNode`]: runs the engine on an RPC endpoint |
//! | `engine` | [`Cluster`]: dispatches inputs to the components below and orders their work |
//! | `status` | Status reports and quorum monitoring |
//! | `membership` | Founding (`FOUNDING.md`), joining and leaving, voter selection, recovery, connections |
//! | `replication` | Forwarding proposals and applying the log |
//! | `lease` | Member, leader and read leases; failure detection (`LEASES.md`) |
//! | `context`, `api`, `message` | Handler environment; inputs and effects; peer messages (`WIRE.md`) |
//! | `raft` | The raft-rs wrapper, log storage and snapshot transfer |
//! | `state` | The replicated state and its commands |
//! | `discovery`, `timing` | The terms of founding; timeouts |

mod api;
mod context;
mod discovery;
mod driver;
mod engine;
mod lease;
mod membership;
mod message;
mod raft;
mod replication;
mod state;
mod status;
mod timing;

pub use self::api::{Config, Effect, Input, JoinError, ProposeError, RecoveryState, Standing, Termination};
pub use self::discovery::{Address, DataVersion, Discovery, SavePoint};
pub use self::driver::{ClusterNode, Decision, Watcher};
pub use self::engine::Cluster;
pub use self::message::{Announcement, ClusterMessage};
pub use self::state::{
    Absent, ClusterPhase, Member, NullStateMachine, Outcome, Predecessor, Rejection, StateMachine, View,
};
pub use self::status::{Quorum, Status};
pub use self::timing::{CLOCK_DRIFT_MAX_PERCENT, Timing};
