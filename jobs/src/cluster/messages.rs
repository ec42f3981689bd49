//! The messages between the ranks and the hub.

use std::ffi::OsString;
use std::fmt;
use std::fs;
use std::net::IpAddr;

use rustix::thread::{CpuSet, sched_getaffinity};
use serde::{Deserialize, Serialize};

use super::Config;
use crate::failure::Failure;
use crate::rendezvous::Place;

/// A message from a rank.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The first message.
    Arrived(Arrival),
    /// The rank's node has mounted, and listens on `address`.
    Mounted {
        address: String,
    },
    Failed(Failure),
    /// The rank no longer uses the cluster.
    Finished,
}

/// A message from the hub.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Instruction {
    StartNode(NodePlan),
    /// All nodes have mounted. That of the recipient's host belongs to `node_rank`.
    Run {
        id: String,
        node_rank: u32,
    },
    Abort(Failure),
    /// All ranks have finished. This is the last message.
    End,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Arrival {
    pub(super) place: Place,
    pub(super) host: Host,
    /// The CPUs to which the job's launcher has bound the rank.
    pub(super) cpus: Vec<usize>,
}

impl Arrival {
    pub(super) fn of_this_process(config: &Config) -> Self {
        // The call fails on a machine with more CPUs than a set can hold. The node then inherits the affinity.
        let affinity = sched_getaffinity(None).unwrap_or_default();
        let cpus = (0..CpuSet::MAX_CPU).filter(|cpu| affinity.is_set(*cpu)).collect();
        Self { place: config.place.clone(), host: Host::of_this_process(), cpus }
    }
}

/// Is equal for ranks that can use the same mount. Ranks in separate containers of one machine cannot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Host {
    pub(super) name: String,
    boot_id: Option<String>,
    mount_namespace: Option<OsString>,
    temp_dir: OsString,
}

impl Host {
    fn of_this_process() -> Self {
        Self {
            name: super::host_name(),
            boot_id: fs::read_to_string("/proc/sys/kernel/random/boot_id").ok(),
            mount_namespace: fs::read_link("/proc/self/ns/mnt").ok().map(Into::into),
            temp_dir: std::env::temp_dir().into(),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodePlan {
    /// A random string that identifies the cluster. It is part of the mountpoint, and so is not secret.
    pub(super) id: String,
    pub(super) secret: Key,
    pub(super) listen: IpAddr,
    /// The address of the node of rank 0, unless this is that node.
    pub(super) join: Option<String>,
    /// The CPUs of all ranks that the node serves.
    pub(super) cpus: Vec<usize>,
}

/// Random bytes that must not appear in any output.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Key(pub(super) [u8; 32]);

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}
