//! The inputs and effects of the departure engine. [`crate::procedure`] explains how a host drives it.
#![expect(async_fn_in_trait, reason = "a procedure never moves to another thread")]

use std::sync::Arc;
use std::time::Duration;

use scifs_control::reports::checkpoint::StateStatus;
use scifs_control::reports::shutdown::{ShutdownReport, ShutdownStep};
use scios::cluster::{ClusterNode, StateMachine, View};
use scios::{Nanos, NodeId};

use crate::pager::{Capacity, Usage};
use crate::replication::Outcome;

/// The options of the node that leaves.
#[derive(Clone, Debug)]
pub struct Settings {
    pub name: String,
    pub is_client: bool,
    pub failure_timeout: Duration,
}

/// The node that leaves. It may be expelled and rejoin while it does.
pub trait Host {
    type Services: MemberServices;

    #[cfg(feature = "mutations")]
    fn mutation(&self) -> Option<super::Mutation> {
        None
    }

    // Time.

    fn now(&self) -> Nanos;
    async fn sleep(&self, duration: Duration);
    /// Works like `sleep`, but may end early when the operator forces the departure.
    async fn sleep_until_forced(&self, duration: Duration);

    // The current incarnation.

    fn id(&self) -> NodeId;
    /// Returns the membership engine, none of whose methods waits for another node when a departure calls it.
    fn cluster(&self) -> Arc<ClusterNode<impl StateMachine>>;
    /// Returns `None` while the node is rejoining.
    fn services(&self) -> Option<Self::Services>;
    /// Leaves the cluster and closes all connections.
    async fn leave(&self);
    /// Works like `leave`, but in between records the last members in `state=` and runs `removed`. Returns
    /// whether the cluster has confirmed the removal.
    async fn leave_and_then(&self, removed: impl Future<Output = ()>) -> bool;

    // Other nodes.

    /// Has every member run `Engine::on_step`, this node last.
    async fn run_on_all(&self, step: ShutdownStep) -> ShutdownReport;
    /// See `Expulsions::since`.
    fn expelled_since(&self, start: Nanos, view: &View) -> Vec<String>;
    /// Returns whether the machine at `address` answers that no node listens there.
    async fn refuses_connections(&self, address: &str) -> bool;

    // Checkpoints. Without `state=`, there is no status, and requests do nothing.

    fn state_status(&self) -> Option<StateStatus>;
    /// Requests a checkpoint that starts after this call. The status has a `progress` until it has ended.
    fn request_checkpoint(&self);
    fn stop_checkpoints(&self);

    // The daemon.

    /// Returns whether the node has started, so that other members may stop it.
    fn may_stop(&self) -> bool;
    /// Makes the node unmount and call `Engine::run`. Returns false if it is starting or already exiting.
    fn request_stop(&self) -> bool;
    fn stored_bytes(&self) -> u64;
    /// Commits the sizes of the files that this node has written.
    async fn publish_sizes(&self);
    /// Tells the service manager why the node stays.
    fn report_status(&self, text: &str);
}

/// The services of one incarnation. An attempt uses the same ones throughout, so that it fails if the node
/// rejoins. The pager and the replicator document most of these methods.
pub trait MemberServices {
    fn cluster(&self) -> &ClusterNode<impl StateMachine>;
    fn member(&self) -> Option<u32>;
    /// Returns whether the cluster has ever had a member with `state=`.
    fn are_checkpoints_expected(&self) -> bool;
    /// Takes the cluster-wide leave lock until the result is dropped.
    async fn acquire_leave_lock(&self, keep_waiting: impl Fn() -> bool) -> Option<impl Sized>;

    // The pager.

    fn usage(&self) -> Usage;
    fn knows_extents(&self) -> bool;
    fn has_undecided_pages(&self) -> bool;
    fn announce_stopping(&self);
    async fn query_capacity(&self, reclaimable: bool) -> Vec<(NodeId, Option<Capacity>)>;
    async fn stop_requests(&self);
    /// Moves all pages, and returns the cluster's departure count at completion.
    async fn hand_over(
        &self,
        recipients: &[(NodeId, Capacity)],
        proceed: impl FnMut(u64) -> bool,
    ) -> Option<u64>;
    fn suspend_handover(&self);

    // The replicator.

    fn bytes_on_all_members(&self) -> u64;
    async fn flush_own_writes(&self) -> Outcome;
    async fn evacuate(&self) -> Outcome;
}
