//! A model checker and a randomized simulator for the coherence protocol. Both drive the production
//! [`scifs::coherence::Engine`]; there is no separate model of the protocol.

pub mod contents;
mod durability;
pub mod explore;
mod failures;
mod fingerprint;
pub mod history;
pub mod host;
pub mod invariants;
mod membership;
pub mod oracle;
pub mod programs;
pub mod random;
pub mod readahead;
pub mod replicated;
pub mod replication;
pub mod runs;
pub mod scopes;
pub mod sim;
pub mod twins;
pub mod violation;
mod workload;
pub mod world;
