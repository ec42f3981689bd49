//! Gives the pager, lock and futex services access to the cluster: lease checks, link failures and rejoining.

use std::sync::{Arc, OnceLock};

use scios::Nanos;
use scios::node::AnyCluster;
use scios::rpc::Rpc;

use crate::peers::{EPOCH_FIRST, MemberNo, Membership};

pub(super) struct ClusterLink {
    /// Set after construction, because the services are created before the cluster endpoint.
    cluster: OnceLock<Arc<AnyCluster>>,
    rpc: Arc<Rpc>,
}

impl ClusterLink {
    pub(super) fn new(rpc: &Arc<Rpc>) -> Self {
        Self { cluster: OnceLock::new(), rpc: Arc::clone(rpc) }
    }

    pub(super) fn set_cluster(&self, cluster: &Arc<AnyCluster>) {
        if self.cluster.set(Arc::clone(cluster)).is_err() {
            tracing::error!("set_cluster called twice for one incarnation");
        }
    }

    pub(super) fn has_lease(&self) -> bool {
        self.cluster.get().is_some_and(|cluster| cluster.has_lease())
    }

    pub(super) fn disconnect(&self, number: MemberNo, reason: &str) {
        let Some(cluster) = self.cluster.get() else { return };
        let view = cluster.view();
        let member = view.members().find(|member| member.number == number.0);
        if let Some(member) = member {
            tracing::warn!(peer = %member.name, "{reason}; disconnecting the peer");
            self.rpc.fabric().disconnect(member.id);
        }
    }
}

impl Membership for ClusterLink {
    fn may_act(&self, now: Nanos) -> bool {
        self.cluster.get().is_some_and(|cluster| now < cluster.lease_until())
    }

    fn report_message_loss(&self, departures: u64) {
        if let Some(cluster) = self.cluster.get() {
            cluster.report_message_loss(departures.saturating_sub(EPOCH_FIRST));
        }
    }

    fn report_unreachable(&self, member: scios::NodeId) {
        if let Some(cluster) = self.cluster.get() {
            cluster.keep_connected(member);
        }
    }

    fn rejoin(&self, reason: &str) {
        tracing::error!(reason, "abandoning this incarnation to rejoin as a new member");
        if let Some(cluster) = self.cluster.get() {
            cluster.abandon(reason);
        }
    }
}
