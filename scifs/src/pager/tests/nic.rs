//! Imitates one-sided transfers between the nodes of one process. It pins nothing, so it suits only frames in
//! the pool.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use scios::memory::RegionSlice;
use scios::verbs::{Fabric, FabricError, Handler, OneSided, Remote, SendError, WriteAccess};
use scios::{Nanos, NodeId};

#[derive(Default)]
pub(super) struct Nics(Mutex<State>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Open,
    Write,
}

#[derive(Default)]
struct State {
    windows: BTreeMap<u32, RegionSlice>,
    last_key: u32,
    refused: Option<Operation>,
    /// The writes that would have broken a real connection.
    invalid_writes: usize,
    stall_after: Option<Operation>,
    stall: Option<Stall>,
}

/// One direction of a connection that delivers nothing for a while.
struct Stall {
    fabric: Arc<dyn Fabric>,
    peer: NodeId,
    messages: Vec<Vec<u8>>,
}

impl Nics {
    pub(super) fn wrap(self: &Arc<Self>, fabric: Arc<dyn Fabric>) -> Arc<dyn Fabric> {
        Arc::new(Nic { fabric, nics: Arc::clone(self) })
    }

    pub(super) fn refuse(&self, operation: Option<Operation>) {
        self.0.lock().refused = operation;
    }

    /// Holds back the messages that follow the next such operation on its connection.
    pub(super) fn stall_after(&self, operation: Operation) {
        self.0.lock().stall_after = Some(operation);
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.0.lock().stall.is_some()
    }

    pub(super) fn resume(&self) {
        let mut state = self.0.lock();
        let Stall { fabric, peer, messages } = state.stall.take().unwrap();
        for message in messages {
            fabric.send(peer, &message, &[]).unwrap();
        }
    }

    pub(super) fn windows(&self) -> Vec<RegionSlice> {
        self.0.lock().windows.values().cloned().collect()
    }

    pub(super) fn invalid_writes(&self) -> usize {
        self.0.lock().invalid_writes
    }
}

#[derive(Clone)]
struct Nic {
    fabric: Arc<dyn Fabric>,
    nics: Arc<Nics>,
}

impl Fabric for Nic {
    fn id(&self) -> NodeId {
        self.fabric.id()
    }

    fn address(&self) -> String {
        self.fabric.address()
    }

    fn now(&self) -> Nanos {
        self.fabric.now()
    }

    fn start(&self, handler: Arc<dyn Handler>) -> Result<(), FabricError> {
        self.fabric.start(handler)
    }

    fn connect(&self, address: &str) -> Result<(), FabricError> {
        self.fabric.connect(address)
    }

    fn disconnect(&self, peer: NodeId) {
        self.fabric.disconnect(peer);
    }

    fn send(&self, peer: NodeId, head: &[u8], body: &[RegionSlice]) -> Result<(), SendError> {
        if let Some(stall) = &mut self.nics.0.lock().stall
            && (stall.fabric.id(), stall.peer) == (self.id(), peer)
        {
            stall
                .messages
                .push(head.iter().copied().chain(body.iter().flat_map(RegionSlice::to_vec)).collect());
            return Ok(());
        }
        self.fabric.send(peer, head, body)
    }

    fn one_sided(&self, peer: NodeId) -> Option<Box<dyn OneSided>> {
        Some(Box::new(Connection { nic: self.clone(), peer }))
    }

    fn stop(&self) {
        self.fabric.stop();
    }
}

struct Connection {
    nic: Nic,
    peer: NodeId,
}

impl Connection {
    fn begin(&self, state: &mut State, operation: Operation) -> bool {
        if state.stall_after.take_if(|after| *after == operation).is_some() {
            state.stall =
                Some(Stall { fabric: Arc::clone(&self.nic.fabric), peer: self.peer, messages: Vec::new() });
        }
        state.refused != Some(operation)
    }
}

impl OneSided for Connection {
    fn open(&self, memory: &RegionSlice) -> Option<Box<dyn WriteAccess>> {
        let mut state = self.nic.nics.0.lock();
        if !self.begin(&mut state, Operation::Open) {
            return None;
        }
        // This reveals a frame that still had contents, or that is used without having been written.
        memory.write_from(&vec![0xee; memory.bytes()]).unwrap();
        state.last_key += 1;
        let key = state.last_key;
        state.windows.insert(key, memory.clone());
        Some(Box::new(Window { nics: Arc::clone(&self.nic.nics), key }))
    }

    fn write(&self, from: &RegionSlice, to: Remote) -> bool {
        let mut state = self.nic.nics.0.lock();
        if !self.begin(&mut state, Operation::Write) {
            return false;
        }
        match state.windows.get(&to.key) {
            Some(window) => window.part(to.address as usize, from.bytes()).unwrap().copy_from(from).unwrap(),
            None => state.invalid_writes += 1,
        }
        true
    }
}

struct Window {
    nics: Arc<Nics>,
    key: u32,
}

impl WriteAccess for Window {
    fn remote(&self) -> Remote {
        Remote { address: 0, key: self.key }
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.nics.0.lock().windows.remove(&self.key);
    }
}
