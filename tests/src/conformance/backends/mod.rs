//! Implementations of `Backend` for the real and simulated fabrics.

mod endpoints;
mod host;
mod processes;
mod sim;

pub use host::{HostBackend, Kind, kind};
pub use sim::SimBackend;
