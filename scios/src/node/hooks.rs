//! Callbacks through which the upper layers follow a node's incarnations.

use std::fmt;
use std::sync::Arc;

use crate::NodeId;
use crate::cluster::{ClusterNode, NullStateMachine, Standing, StateMachine, Termination, View};
use crate::memory::Memory;
use crate::metrics::Registry;
use crate::rpc::Rpc;
use crate::verbs::Guests;

/// A cluster handle whose state machine is supplied by the upper layers.
pub type AnyCluster = ClusterNode<Box<dyn StateMachine>>;

/// The resources of an incarnation that is being set up.
pub struct IncarnationContext<'a> {
    /// The incarnation number, from 0. Callbacks carry it so that stale ones can be recognized.
    pub number: u64,
    pub id: NodeId,
    /// See `Member::is_client`.
    pub is_client: bool,
    /// Not started yet, so no message arrives before all services are registered.
    pub rpc: &'a Arc<Rpc>,
    pub memory: &'a Arc<Memory>,
    pub registry: &'a Arc<Registry>,
}

impl fmt::Debug for IncarnationContext<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IncarnationContext")
            .field("number", &self.number)
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// Implemented by the layers above a [`Node`](super::Node).
///
/// For each incarnation the order is `on_start`, `on_cluster`, any number of `on_view` and `on_standing`,
/// then `on_ended`. None may block, because they can run on receive threads.
pub trait MembershipHooks: Send + Sync + 'static {
    /// Returns what serves the connections to the node's port that do not come from nodes.
    fn guests(&self) -> Option<Arc<dyn Guests>> {
        None
    }

    /// Registers RPC services and listeners for a new incarnation, and returns its state machine.
    fn on_start(&self, incarnation: &IncarnationContext<'_>) -> Box<dyn StateMachine>;

    /// Provides the incarnation's cluster handle, before any message can arrive.
    fn on_cluster(&self, number: u64, cluster: &Arc<AnyCluster>);

    /// Reports, again and again, why [`Node::start`](super::Node::start) has not returned yet.
    fn on_waiting(&self, _reason: &str) {}

    /// Reports a new view. Views arrive in order and without gaps, except after a snapshot.
    fn on_view(&self, number: u64, view: &Arc<View>);

    /// Reports a change of the node's membership state.
    fn on_standing(&self, number: u64, standing: Standing);

    /// Reports the end of the incarnation. Its outstanding requests will never be answered.
    fn on_ended(&self, number: u64, reason: &Termination);
}

/// Hooks that do nothing, for a node without upper layers.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoHooks;

impl MembershipHooks for NoHooks {
    fn on_start(&self, _incarnation: &IncarnationContext<'_>) -> Box<dyn StateMachine> {
        Box::new(NullStateMachine)
    }
    fn on_cluster(&self, _number: u64, _cluster: &Arc<AnyCluster>) {}
    fn on_view(&self, _number: u64, _view: &Arc<View>) {}
    fn on_standing(&self, _number: u64, _standing: Standing) {}
    fn on_ended(&self, _number: u64, _how: &Termination) {}
}
