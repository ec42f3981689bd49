//! Simulation of the production lock protocol, built on [`crate::sync_sim`].

mod oracle;
pub mod sim;
mod thread;
mod violation;
