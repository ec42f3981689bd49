//! The node status reported by `scifs status`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Incarnation;
use super::config::{FabricKind, NodeConfig};
use crate::cluster::{Cluster, Quorum, RecoveryState, Standing};
use crate::memory::{Memory, MemoryStatus, SpillStatus, check_huge_folios};

/// A node's state and its view of the cluster. The field names are the stable keys of `--json` output.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    pub name: String,
    pub id: String,
    pub number: Option<u32>,
    pub address: String,
    pub fabric: String,
    /// The connections for pages that this node can have to each member.
    pub lanes: usize,
    /// Whether pages are encrypted. They are not with `encrypt=off`, or over RDMA.
    pub encrypt: bool,
    /// Whether connections are authenticated.
    pub secret: bool,
    /// The file that other nodes need a copy of in order to join.
    pub secret_file: Option<String>,
    pub cluster: String,
    pub epoch: u64,
    /// The index of the last log entry that this node has applied.
    pub applied: u64,
    pub standing: String,
    /// Describes the loss of quorum, or `null` if there is a quorum.
    pub no_quorum: Option<String>,
    /// See [`Status::voters_settled`](crate::cluster::Status::voters_settled).
    pub voters_settled: bool,
    /// See [`Status::failures_tolerated`](crate::cluster::Status::failures_tolerated).
    pub failures_tolerated: usize,
    pub recovery: RecoveryState,
    /// Why the node was expelled and when it will rejoin, until it has rejoined.
    pub expelled: Option<String>,
    pub lease_left_ms: u64,
    pub members: Vec<MemberStatus>,
    /// The names of the former members that failed and have not returned with their memory.
    pub absent: Vec<String>,
    pub memory: MemoryStatus,
    pub used_bytes: u64,
    /// Why frames are allocated one by one, or `null` if the node uses huge folios.
    pub no_huge_folios: Option<String>,
    /// Why page faults compete with programs for the CPUs, or `null` if they have real-time priority.
    pub no_priority: Option<String>,
    /// `null` without `spill=`.
    pub spill: Option<SpillStatus>,
}

impl NodeStatus {
    /// Returns whether the node is a member with a valid lease.
    pub fn is_serving(&self) -> bool {
        self.standing == standing_name(Standing::Serving)
    }
}

fn standing_name(standing: Standing) -> String {
    format!("{standing:?}").to_lowercase()
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    pub number: u32,
    pub name: String,
    pub id: String,
    pub address: String,
    pub memory_bytes: u64,
    /// The member has `state=`.
    pub has_state: bool,
    /// The member has `role=client`.
    pub is_client: bool,
    /// The member's last report, or `null` if none has reached this node.
    pub free_bytes: Option<u64>,
    pub load_per_mille: Option<u32>,
    pub spill: Option<SpillStatus>,
    pub votes: bool,
    pub leads: bool,
}

/// Says what an expelled node does next, if it must still wait for `backoff`.
pub(super) fn describe_rejoin(backoff: Duration) -> String {
    const ADVICE: &str = "do not restart it, or it loses its pages";
    match backoff.as_millis().div_ceil(1000) {
        0 => format!("is rejoining by itself; {ADVICE}"),
        seconds => format!("is backing off after repeated expulsions, and rejoins in {seconds} s; {ADVICE}"),
    }
}

pub(super) fn collect(
    config: &NodeConfig,
    incarnation: &Incarnation,
    memory: &Memory,
    backoff: Duration,
) -> NodeStatus {
    let cluster = incarnation.cluster().status();
    let spill = memory.spill().map(|_| memory.spill_status());
    let memory = memory.status();
    let announced = |id| cluster.announcements.iter().find(|a| a.member == id);
    let members = cluster.view.members().map(|member| MemberStatus {
        number: member.number,
        name: member.name.clone(),
        id: member.id.to_hex(),
        address: member.address.clone(),
        memory_bytes: member.memory,
        has_state: member.is_persistent,
        is_client: member.is_client,
        free_bytes: announced(member.id).map(|a| a.free),
        load_per_mille: announced(member.id).map(|a| a.load),
        spill: announced(member.id).map(|a| a.spill),
        votes: cluster.voters.contains(&member.id),
        leads: cluster.leader == Some(member.id),
    });
    NodeStatus {
        name: config.name.clone(),
        id: cluster.id.to_hex(),
        number: cluster.view.member(cluster.id).map(|member| member.number),
        address: incarnation.address(),
        fabric: config.fabric.name().into(),
        lanes: incarnation.rpc().lanes().len(),
        encrypt: config.encrypts_lanes && config.secret.is_some() && config.fabric == FabricKind::Tcp,
        secret: config.secret.is_some(),
        secret_file: config.secret.as_ref().and_then(|secret| Some(secret.path()?.display().to_string())),
        cluster: format!("{:016x}", cluster.view.cluster),
        epoch: cluster.view.epoch.0,
        applied: cluster.applied,
        standing: standing_name(cluster.standing),
        no_quorum: match &cluster.quorum {
            Quorum::Reached => None,
            lost @ Quorum::Lost { .. } => {
                Some(format!("{lost}; if they are gone for good, see: scifs recover --help"))
            }
        },
        voters_settled: cluster.voters_settled,
        failures_tolerated: cluster.failures_tolerated,
        recovery: incarnation.cluster().with(Cluster::recovery),
        expelled: incarnation.expulsion().map(|why| format!("{why}; it {}", describe_rejoin(backoff))),
        lease_left_ms: cluster.lease_left.as_millis() as u64,
        members: members.collect(),
        absent: cluster.view.absent_names(),
        used_bytes: memory.used_bytes(),
        memory,
        no_huge_folios: check_huge_folios().err().map(|reason| reason.to_string()),
        no_priority: crate::priority::status().err().map(|reason| reason.to_string()),
        spill,
    }
}
