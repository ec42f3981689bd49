//! The environment that every handler runs in: configuration, current time, connections and the effect queue.

use std::collections::BTreeSet;

use super::api::{Config, Effect};
use super::message::{ClusterMessage, Payload};
use super::timing::Timing;
use crate::{Nanos, NodeId};

#[derive(Debug)]
pub(super) struct Context {
    config: Config,
    now: Nanos,
    /// The cluster ID stamped on outgoing messages. Zero until the node is admitted.
    cluster: u64,
    connected: BTreeSet<NodeId>,
    effects: Vec<Effect>,
}

impl Context {
    pub(super) fn new(config: Config) -> Self {
        Self { config, now: Nanos::ZERO, cluster: 0, connected: BTreeSet::new(), effects: Vec::new() }
    }

    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the local node's ID.
    pub(super) fn id(&self) -> NodeId {
        self.config.id
    }

    pub(super) fn timing(&self) -> &Timing {
        &self.config.timing
    }

    /// Returns the timestamp of the input being handled.
    pub(super) fn now(&self) -> Nanos {
        self.now
    }

    pub(super) fn set_now(&mut self, now: Nanos) {
        self.now = now;
    }

    pub(super) fn cluster(&self) -> u64 {
        self.cluster
    }

    pub(super) fn set_cluster(&mut self, cluster: u64) {
        self.cluster = cluster;
    }

    pub(super) fn connected(&self) -> &BTreeSet<NodeId> {
        &self.connected
    }

    pub(super) fn is_connected(&self, peer: NodeId) -> bool {
        self.connected.contains(&peer)
    }

    /// Picks a connected peer round-robin: `n` wraps around.
    pub(super) fn nth_connected(&self, n: usize) -> Option<NodeId> {
        self.connected.iter().nth(n % self.connected.len().max(1)).copied()
    }

    pub(super) fn on_connected(&mut self, peer: NodeId) {
        self.connected.insert(peer);
    }

    pub(super) fn on_disconnected(&mut self, peer: NodeId) {
        self.connected.remove(&peer);
    }

    pub(super) fn send(&mut self, to: NodeId, payload: Payload) {
        self.send_as(self.cluster, to, payload);
    }

    pub(super) fn send_as(&mut self, cluster: u64, to: NodeId, payload: Payload) {
        self.emit(Effect::Send { to, message: ClusterMessage { cluster, payload } });
    }

    pub(super) fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    pub(super) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }
}
