//! The messages between the ranks and the hub.

use std::ffi::OsString;
use std::fmt;
use std::fs;
use std::net::IpAddr;

use rustix::thread::{CpuSet, sched_getaffinity};
use serde::{Deserialize, Serialize};

use super::Config;
use super::error::ClusterError;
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
    /// The rank's node has exited, although it was not asked to. `Failed` follows.
    NodeExited,
    /// The host is to be given back. It `is_forced` if the host is shutting down whatever the answer is.
    Leaving {
        is_forced: bool,
    },
    /// The rank's node has handed over its pages.
    Left,
    /// The program has ended, so the job no longer waits for silent hosts.
    Impatient,
    /// The hub passes this on to all ranks.
    Announce(Announcement),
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
    Announce(Announcement),
    /// Answers `Leaving` with the reason why the job needs the host.
    Stay(String),
    /// Says why the host cannot leave yet.
    Delay(String),
    /// Answers `Leaving` once nothing runs on the host any more.
    Leave,
    /// The nodes are about to be killed, and must not log the loss of each other. The answer is `Finished`.
    Mute,
    /// All ranks have finished, or the job goes on without the recipient. This is the last message.
    End,
}

/// What has happened to the command of rank 0, in a job with `--hosts`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Announcement {
    Stopped,
    Continued,
    Exited,
}

/// Tells rank 0 that the helper of another rank has ended.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LostRank(pub(crate) u32);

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
pub(crate) struct Host {
    pub(super) name: String,
    boot_id: Option<String>,
    mount_namespace: Option<OsString>,
    temp_dir: OsString,
}

impl Host {
    pub(crate) fn of_this_process() -> Self {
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
    /// This is `None` if the rank has an [`Arrangement`](super::Arrangement), which came through ssh.
    pub(super) endpoint: Option<Endpoint>,
    /// The address of the node of rank 0, unless this is that node.
    pub(super) join: Option<String>,
    /// The CPUs of all ranks that the node serves.
    pub(super) cpus: Vec<usize>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Endpoint {
    /// The secret of the cluster.
    pub(crate) secret: Key,
    pub(crate) listen: IpAddr,
}

/// Random bytes that must not appear in any output.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Key(pub(crate) [u8; 32]);

impl Key {
    pub(crate) fn random() -> Result<Self, ClusterError> {
        super::random().map(Self)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}
