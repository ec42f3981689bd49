//! The services of one incarnation.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustix::io::Errno;
use scifs_control::reports::checkpoint::CheckpointHealth;
use scios::cluster::Standing;
use scios::memory::Memory;
use scios::node::AnyCluster;
use scios::timer::poll_until;

use super::capacity::Capacity;
use super::declarer::Declarer;
use super::errno::namespace_errno;
use super::metadata::Metadata;
use super::slow_path::SlowPath;
use super::waits::Waits;
use crate::namespace::{Command, Inode, NamespaceClient};
use crate::pager::Pager;
use crate::peers::Peers;
use crate::replication::Replicator;
use crate::sync::futex::Futexes;
use crate::sync::locks::Locks;
use crate::sync::messages::Messages;

/// The services get a view right after the namespace, unless it ends this node's membership.
const VIEW_TIMEOUT: Duration = Duration::from_secs(10);
const VIEW_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The services of one incarnation. A request keeps those that it started with, and fails if their
/// incarnation ends.
#[derive(Debug)]
pub struct Services {
    pub cluster: Arc<AnyCluster>,
    pub memory: Arc<Memory>,
    pub namespace: Arc<NamespaceClient>,
    pub peers: Arc<Peers>,
    pub pager: Arc<Pager>,
    pub replicator: Arc<Replicator>,
    pub metadata: Metadata,
    pub capacity: Capacity,
    /// Present on a client.
    pub(super) declarer: Option<Declarer>,
    /// Set when the first membership view arrives, like `futexes`.
    pub locks: OnceLock<Arc<Locks>>,
    pub futexes: OnceLock<Arc<Futexes>>,
    pub messages: OnceLock<Arc<Messages>>,
    pub waits: Arc<Waits>,
    pub slow_path: SlowPath,
    /// The epoch of the last membership view that all services have applied.
    pub applied_view: AtomicU64,
}

impl Services {
    pub fn new(
        cluster: &Arc<AnyCluster>,
        memory: &Arc<Memory>,
        peers: &Arc<Peers>,
        namespace: &Arc<NamespaceClient>,
        pager: &Arc<Pager>,
        replicator: &Arc<Replicator>,
    ) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            memory: Arc::clone(memory),
            namespace: Arc::clone(namespace),
            peers: Arc::clone(peers),
            pager: Arc::clone(pager),
            replicator: Arc::clone(replicator),
            metadata: Metadata::new(cluster, namespace, pager),
            capacity: Capacity::new(cluster, memory, pager),
            declarer: pager.files().is_client().then(|| Declarer::new(namespace)),
            locks: OnceLock::new(),
            futexes: OnceLock::new(),
            messages: OnceLock::new(),
            waits: Arc::default(),
            slow_path: SlowPath::default(),
            applied_view: AtomicU64::new(0),
        }
    }

    /// Makes the other nodes include this one in the changes of a file that it is opening. Blocks on a client.
    pub(crate) fn declare_open(&self, inode: Inode) -> Result<(), Errno> {
        let Some(declarer) = &self.declarer else { return Ok(()) };
        declarer.declare(inode).map_err(namespace_errno)
    }

    pub(crate) fn locks(&self) -> Result<&Arc<Locks>, Errno> {
        self.locks.get().ok_or(Errno::IO)
    }

    pub(crate) fn futexes(&self) -> Result<&Arc<Futexes>, Errno> {
        self.futexes.get().ok_or(Errno::IO)
    }

    pub(crate) fn messages(&self) -> Result<&Arc<Messages>, Errno> {
        self.messages.get().ok_or(Errno::IO)
    }

    /// Cancels a lock or futex request. That takes a reply, which an isolated node may never get. The request
    /// then fails at once, because not even SIGKILL ends a process that waits for it.
    pub(crate) fn interrupt(&self, unique: u64) {
        if let Ok(messages) = self.messages()
            && messages.interrupt(unique)
            && self.is_isolated()
        {
            messages.abandon(unique);
        }
        let (Ok(locks), Ok(futexes)) = (self.locks(), self.futexes()) else { return };
        if (locks.interrupt(unique) || futexes.interrupt(unique)) && self.is_isolated() {
            locks.abandon(unique);
            futexes.abandon(unique);
        }
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.cluster.status().standing == Standing::Isolated
    }

    pub(crate) fn checkpoint_health(&self) -> CheckpointHealth {
        let view = self.cluster.view();
        self.namespace.read(|namespace| namespace.checkpoints().health(&view))
    }

    /// Tells the namespace that this node knows all extents, if it waits for that. Returns false if that must
    /// be repeated. Blocks.
    pub(crate) fn confirm_anchor(&self) -> bool {
        let Some(member) = self.namespace.member() else { return false };
        let Some(epoch) = self.namespace.read(|namespace| namespace.awaited_confirmation(member)) else {
            return true;
        };
        self.cluster.has_lease()
            && self.pager.lifecycle().has_exchanged_reports(epoch)
            && self.namespace.run(&Command::ConfirmAnchor { member, epoch: epoch.0 }).is_ok()
    }

    /// Blocks until all services have applied the view that the local replica of the namespace reflects.
    pub(crate) fn wait_for_view(&self) -> Result<(), Errno> {
        let epoch = self.cluster.with(|cluster| cluster.view().epoch.0);
        let is_applied = || self.applied_view.load(Ordering::Acquire) >= epoch;
        if poll_until(VIEW_POLL_INTERVAL, VIEW_TIMEOUT, is_applied) { Ok(()) } else { Err(Errno::IO) }
    }
}
