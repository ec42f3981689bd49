//! Simulation of the production futex and barrier protocol, built on [`crate::sync_sim`].

mod calls;
mod oracle;
pub mod sim;
mod violation;
