//! A sample of the whole cluster, for `scifs top` and `scifs dashboard`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::checkpoint::CheckpointHealth;
use super::status::ReplicationTotals;
use crate::files::Inode;

/// The files that a client asks to see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    Readable,
    /// Granted only to root.
    All,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Sample {
    pub nodes: Vec<NodeSample>,
    pub cluster: ClusterState,
    pub files: FileActivity,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct NodeSample {
    pub node: NodeInfo,
    /// Absent unless the node answered.
    pub counters: Option<Counters>,
    /// What the job that owns the node says about its processes there. The daemons only pass this text on, and
    /// not to other users.
    pub job_note: Option<String>,
}

/// A member's totals. Rates are the differences between two samples.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Counters {
    /// The member's monotonic clock.
    pub clock_ns: u64,
    pub used_bytes: u64,
    pub budget_bytes: u64,
    pub faults: u64,
    /// The faults that needed another node, by the upper bound of their latency in nanoseconds.
    pub remote_faults: BTreeMap<u64, u64>,
    /// By the number of the sender.
    pub received_bytes: BTreeMap<u32, u64>,
}

/// The field names of this and the following types are part of `scifs top --json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeInfo {
    pub number: u32,
    pub name: String,
    pub address: String,
    pub state: NodeState,
    pub votes: bool,
    pub leads: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    Up,
    Leaving,
    /// A member that did not answer in time.
    Silent,
    /// A former member that was removed without handing over its pages.
    Failed,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClusterState {
    pub no_quorum: Option<String>,
    pub failures_tolerated: usize,
    pub replication: ReplicationTotals,
    pub unavailable_pages: u64,
    pub checkpoints: CheckpointHealth,
    /// The names of both ends of each link that drops large packets.
    pub stalled_links: BTreeSet<[String; 2]>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FileActivity {
    /// The hottest first.
    pub hot_files: Vec<HotFile>,
    pub locks: Vec<LockRow>,
    /// Whether there may be more locks than a sample has room for.
    pub locks_truncated: bool,
    /// The mappings that are not on the fast path and had faults in the last minute, the busiest first.
    pub slow_path: Vec<SlowPathRow>,
    /// The rows that the user may not see.
    pub rows_hidden: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SlowPathRow {
    pub node: String,
    pub path: Option<String>,
    #[serde(flatten)]
    pub mapping: SlowMapping,
}

/// One process's use of one file through the page cache. Field names are part of `scifs top --json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowMapping {
    pub inode: Inode,
    /// 0 if the process is outside the PID namespace of its node's daemon.
    pub pid: u32,
    pub faults: u64,
    pub idle_seconds: u64,
    /// Most pages that the node gave up were unchanged. It held them exclusively only because the file is open
    /// for writing.
    pub excludes_readers: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HotFile {
    pub inode: Inode,
    /// Relative to the mountpoint. Absent if the file was deleted.
    pub path: Option<String>,
    #[serde(flatten)]
    pub contention: Contention,
}

/// The pages of one file that have moved repeatedly in the last minute.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Contention {
    pub pages: u64,
    /// Transfers and diffs.
    pub moves: u64,
    /// The average rate of the pages that are still moving.
    pub moves_per_second: u64,
    pub idle_seconds: u64,
}

/// What a process holds or waits for. A `last` byte of `None` stands for the end of the file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Lock {
    Flock { exclusive: bool },
    Record { first: u64, last: Option<u64>, exclusive: bool },
    Mutex { offset: u64 },
    Futex { offset: u64 },
    Barrier { offset: u64 },
    NamedBarrier { name: String, uid: u32 },
}

/// Field names are part of `scifs top --json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRow {
    /// Absent for a named barrier.
    pub inode: Option<Inode>,
    pub path: Option<String>,
    #[serde(flatten)]
    pub lock: Lock,
    pub waiting: bool,
    pub node: String,
    /// 0 if the process is outside the PID namespace of its node's daemon.
    pub pid: u32,
}

/// Puts the files with waiters first, and the holders of each lock before its waiters.
pub fn sort_locks(rows: &mut [LockRow]) {
    let contended: BTreeSet<_> = rows.iter().filter(|row| row.waiting).map(|row| row.inode).collect();
    rows.sort_by_cached_key(|row| {
        let object = match row.lock {
            Lock::Flock { .. } => Lock::Flock { exclusive: true },
            Lock::Record { .. } => Lock::Record { first: 0, last: None, exclusive: true },
            ref lock => lock.clone(),
        };
        (!contended.contains(&row.inode), row.inode, object, row.waiting, row.node.clone(), row.pid)
    });
}
