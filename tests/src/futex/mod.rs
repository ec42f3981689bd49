//! Simulation of the production futex and barrier protocol, built on [`crate::sync_sim`].

mod calls;
pub mod groups;
mod oracle;
pub mod scale;
pub mod sim;
mod violation;
