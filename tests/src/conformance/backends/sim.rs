//! Test backend for the simulator. Waiting advances virtual time, and process signals map to simulated
//! faults.

use std::any::Any;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use scios::NodeId;
use scios::verbs::sim::{SimConfig, SimFabric, SimNet};
use scios::verbs::{Fabric, FabricConfig, FabricError};

use crate::conformance::backend::{Backend, Endpoint, Process};
use crate::conformance::peer::Peer;
use crate::conformance::recorder::Recorder;
use crate::conformance::signal::Signal;

/// Timeout of each wait, in virtual time.
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub struct SimBackend {
    net: Rc<SimNet>,
    /// Next ID for auxiliary nodes. Counts down from `u64::MAX` to avoid the IDs that cases use.
    extra: Cell<u64>,
}

impl SimBackend {
    pub fn new(seed: u64, config: SimConfig) -> Self {
        Self { net: Rc::new(SimNet::new(seed, config)), extra: Cell::new(u64::MAX) }
    }

    fn extra_node(&self) -> Arc<SimFabric> {
        let id = self.extra.replace(self.extra.get() - 1);
        let fabric = self.net.add_node(FabricConfig::new(NodeId::new(id).expect("nonzero ID")));
        serve(&fabric);
        fabric
    }
}

fn serve(fabric: &Arc<SimFabric>) {
    let peer = Peer::new(Arc::clone(fabric) as Arc<dyn Fabric>);
    fabric.start(Arc::new(peer)).expect("start");
}

impl Backend for SimBackend {
    fn fabric(&self, config: FabricConfig) -> Result<Arc<dyn Fabric>, FabricError> {
        Ok(self.net.add_node(config))
    }

    fn wait(&self, _signal: &Signal, done: &mut dyn FnMut() -> bool) -> bool {
        self.net.run_until(self.net.now() + TIMEOUT, |_| done())
    }

    fn stall(&self, id: NodeId, _recorder: &Recorder) {
        self.net.pause(id);
    }

    fn resume(&self, id: NodeId, _recorder: &Recorder) {
        self.net.resume(id);
    }

    fn process(&self, config: FabricConfig) -> Box<dyn Process> {
        let fabric = self.net.add_node(config);
        serve(&fabric);
        Box::new(SimProcess { net: Rc::clone(&self.net), fabric })
    }

    fn foreign_server(&self) -> Endpoint {
        Endpoint { address: self.net.add_foreign_server(), guard: Box::new(()) }
    }

    fn silent_server(&self) -> Endpoint {
        let fabric = self.extra_node();
        self.net.pause(fabric.id());
        endpoint(&fabric)
    }

    fn closed_port(&self) -> Endpoint {
        let fabric = self.extra_node();
        fabric.stop();
        endpoint(&fabric)
    }

    fn uses_real_sockets(&self) -> bool {
        false
    }
}

fn endpoint(fabric: &Arc<SimFabric>) -> Endpoint {
    Endpoint { address: fabric.address(), guard: Box::new(()) as Box<dyn Any> }
}

struct SimProcess {
    net: Rc<SimNet>,
    fabric: Arc<SimFabric>,
}

impl Process for SimProcess {
    fn address(&self) -> String {
        self.fabric.address()
    }

    fn kill(&self) {
        self.net.crash(self.fabric.id());
    }

    fn freeze(&self) {
        self.net.pause(self.fabric.id());
    }

    fn thaw(&self) {
        self.net.resume(self.fabric.id());
    }
}
