//! Test backend for the real TCP and RDMA fabrics. Nodes run in the test process or in child processes.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use scios::NodeId;
use scios::auth::Secret;
use scios::metrics::Registry;
use scios::verbs::{Fabric, FabricConfig, FabricError};

use super::endpoints;
use super::processes::Child;
use crate::conformance::backend::{Backend, Endpoint, Process};
use crate::conformance::recorder::Recorder;
use crate::conformance::signal::Signal;

/// The time after which a wait counts as hung. Draining a full queue can take a minute on an emulated CPU.
const TIMEOUT: Duration = Duration::from_secs(150);

/// Retransmissions under packet loss require a longer liveness timeout.
const LOSSY_LIVENESS_TIMEOUT_MS: u64 = 30_000;

/// A fabric constructor and its command-line name, which is also passed to the `peer` binary.
#[derive(Clone, Copy)]
pub struct Kind {
    pub name: &'static str,
    pub make: fn(FabricConfig) -> Result<Arc<dyn Fabric>, FabricError>,
}

/// Looks up a fabric by its command-line name.
pub fn kind(name: &str) -> Option<Kind> {
    KINDS.iter().copied().find(|kind| kind.name == name)
}

const KINDS: &[Kind] = &[
    Kind { name: "tcp", make: |config| Ok(scios::verbs::tcp::TcpFabric::new(config)?) },
    Kind { name: "rdma", make: |config| Ok(scios::verbs::rdma::RdmaFabric::new(config, &Registry::new())?) },
    // Without busy polling, TCP uses a different receive path with one thread per connection.
    Kind {
        name: "tcp-blocking",
        make: |config| Ok(scios::verbs::tcp::TcpFabric::new(FabricConfig { spin_us: 0, ..config })?),
    },
];

#[derive(Debug)]
pub struct HostBackend {
    kind: Kind,
    secret: Option<Secret>,
    /// Listen addresses, assigned to nodes round-robin.
    addresses: Vec<String>,
    lossy: bool,
    next_address: Cell<usize>,
}

impl HostBackend {
    /// Creates a backend whose nodes all listen on loopback.
    pub fn loopback(kind: Kind, secret: Option<&str>) -> Self {
        let secret = secret.map(|text| Secret::from_bytes(text.as_bytes()));
        Self { kind, secret, addresses: vec!["127.0.0.1:0".into()], lossy: false, next_address: Cell::new(0) }
    }

    /// Creates a backend whose nodes listen on `addresses`, the ends of a lossy link.
    pub fn with_packet_loss(kind: Kind, addresses: &[String]) -> Self {
        let secret = Some(Secret::from_bytes(b"non-loopback addresses need a secret"));
        Self { kind, secret, addresses: addresses.to_vec(), lossy: true, next_address: Cell::new(0) }
    }
}

impl Backend for HostBackend {
    fn fabric(&self, config: FabricConfig) -> Result<Arc<dyn Fabric>, FabricError> {
        (self.kind.make)(config)
    }

    fn config(&self, id: NodeId) -> FabricConfig {
        let next_address = self.next_address.replace(self.next_address.get() + 1);
        let mut config = FabricConfig::new(id);
        config.secret.clone_from(&self.secret);
        if let Some(address) =
            next_address.checked_rem(self.addresses.len()).and_then(|at| self.addresses.get(at))
        {
            config.listen.clone_from(address);
        }
        if self.lossy {
            config.liveness_timeout_ms = LOSSY_LIVENESS_TIMEOUT_MS;
        }
        config
    }

    /// TCP waits a second for a lost SYN, and twice as long for each further one. A few random losses
    /// therefore exceed the handshake's time limit, after which a real node dials again too.
    fn connect_attempts(&self) -> usize {
        if self.lossy { 4 } else { 1 }
    }

    fn wait(&self, signal: &Signal, done: &mut dyn FnMut() -> bool) -> bool {
        signal.wait(TIMEOUT, done)
    }

    fn stall(&self, _id: NodeId, recorder: &Recorder) {
        recorder.stall();
    }

    fn resume(&self, _id: NodeId, recorder: &Recorder) {
        recorder.resume();
    }

    fn process(&self, config: FabricConfig) -> Box<dyn Process> {
        Box::new(Child::start(self.kind.name, &config))
    }

    fn foreign_server(&self) -> Endpoint {
        endpoints::foreign_server()
    }

    fn silent_server(&self) -> Endpoint {
        endpoints::silent_server()
    }

    fn closed_port(&self) -> Endpoint {
        endpoints::closed_port()
    }

    fn uses_real_sockets(&self) -> bool {
        true
    }
}

impl std::fmt::Debug for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}
