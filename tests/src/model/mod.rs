//! A model checker and a randomized simulator for coherence and replication. Both drive the production
//! [`scifs::coherence::Engine`] and [`scifs::replication::Job`]; there is no separate model of either.

pub mod contents;
mod durability;
pub mod explore;
mod failures;
mod fingerprint;
pub mod history;
pub mod host;
pub mod invariants;
pub mod jobs;
mod membership;
pub mod oracle;
pub mod programs;
pub mod random;
pub mod readahead;
pub mod replicated;
pub mod runs;
pub mod scopes;
pub mod sim;
pub mod twins;
pub mod violation;
mod workload;
pub mod world;
