//! The interface between the conformance cases and the backend under test.

use std::fmt;
use std::sync::Arc;

use scios::NodeId;
use scios::verbs::{Fabric, FabricConfig, FabricError};

use super::recorder::Recorder;
use super::signal::Signal;

/// Creates fabrics of one kind, and provides the matching ways to wait and to inject faults.
pub trait Backend {
    /// Creates a fabric without starting it.
    fn fabric(&self, config: FabricConfig) -> Result<Arc<dyn Fabric>, FabricError>;

    /// Returns the default node configuration for this backend.
    fn config(&self, id: NodeId) -> FabricConfig {
        FabricConfig::new(id)
    }

    /// Returns how often a node may have to dial a healthy peer.
    fn connect_attempts(&self) -> usize {
        1
    }

    /// Waits until `done` holds, or returns false after a generous timeout. The condition is rechecked only
    /// after an event on a recorder attached to `signal`.
    fn wait(&self, signal: &Signal, done: &mut dyn FnMut() -> bool) -> bool;

    /// Stops a node from handling events until `resume`.
    fn stall(&self, id: NodeId, recorder: &Recorder);
    fn resume(&self, id: NodeId, recorder: &Recorder);

    /// Starts a node that runs [`super::peer`]. Real backends use a separate process.
    fn process(&self, config: FabricConfig) -> Box<dyn Process>;

    /// Starts a server that responds with a protocol other than SciFS.
    fn foreign_server(&self) -> Endpoint;

    /// Starts a server that accepts connections but never responds.
    fn silent_server(&self) -> Endpoint;

    /// Reserves an address that refuses connections.
    fn closed_port(&self) -> Endpoint;

    /// Returns true if nodes listen on real TCP sockets, to which a case can send arbitrary bytes.
    fn uses_real_sockets(&self) -> bool;
}

/// A peer that can be killed or suspended. A real process is terminated on drop.
pub trait Process {
    fn address(&self) -> String;

    /// Sends SIGKILL or simulates it.
    fn kill(&self);

    /// Sends SIGSTOP or simulates it.
    fn freeze(&self);
    /// Sends SIGCONT or simulates it.
    fn thaw(&self);
}

/// An address and a guard that keeps the socket behind it alive.
pub struct Endpoint {
    pub address: String,
    pub guard: Box<dyn std::any::Any>,
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}
