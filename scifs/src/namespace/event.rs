//! Change notifications that a node's replica emits as it applies the log.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::attr::{Attr, Inode};
use super::change::Change;
use super::layout::Layout;
use super::leases::Fact;
use super::replicas::FileExtent;

/// The kind of call that has changed the size of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resizer {
    Write,
    /// Its kernel writes back no page of the file until all nodes have completed the event.
    Truncation,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The file was extended.
    Grown { inode: Inode, size: u64, resizer: Resizer },
    /// The file was truncated or a hole was punched. Pages with a new generation now read as zeros.
    LayoutChanged {
        inode: Inode,
        size: u64,
        layout: Layout,
        /// Generations that no page belongs to any more, including all that this change has emptied.
        dropped: Vec<RangeInclusive<u32>>,
    },
    /// A directory moved to another parent. Its old dentry must be invalidated, or later renames may fail.
    Moved { parent: Inode, name: Vec<u8> },
    /// The last link was removed. Each node must release the orphan as soon as it does not have it open.
    Orphaned { inode: Inode },
    /// The inode was deleted. All state for it and its generations must be discarded.
    Deleted { inode: Inode },
    /// A member failed with changes to the file that no replica may have. Its pages may revert from now on.
    /// A snapshot repeats the last such event of each file.
    RolledBack { inode: Inode, rollbacks: u32 },
    /// The file's number of replicas changed, or it may need more of them.
    ReplicasWanted { inode: Inode },
    /// A member no longer needs to keep the pages of an extent.
    ReplicaRemoved { extent: FileExtent, member: u32 },
    /// A claim on the file's cuts was committed, released or voided, so its writers can resume.
    CutEnded { inode: Inode },
    /// The replica was restored from a snapshot, so earlier events may have been missed.
    Restored,
}

/// Connects the namespace to the node's open files. Events arrive in log order under the cluster lock, so
/// implementations must not block or call into the cluster or the namespace client.
pub trait Observer: Send + Sync + 'static {
    fn event(&self, index: u64, event: Event) -> EventStatus;

    /// Reports the changes of a log entry, which `is_local` if this node has proposed it. `revision` is that
    /// of the replica afterwards, and skips those that a snapshot has replaced. No query can see the entry's
    /// effect before this returns.
    fn changed(&self, _revision: u64, _changes: Vec<Change>, _is_local: bool) {}

    /// Reports the file's size and returns its delegation, if this node holds it. Calls `done` once that is
    /// committed. Must not block.
    fn recall_size(&self, _inode: Inode, done: Box<dyn FnOnce() + Send>) {
        done();
    }

    /// Returns what uses this node's cache leases. A node without one takes none.
    fn lease_holder(&self) -> Option<Arc<dyn LeaseHolder>> {
        None
    }

    /// Returns whether the file is open, or being opened, on this node.
    fn is_open(&self, _inode: Inode) -> bool {
        false
    }

    /// Returns whether the event of a truncation was completed before the file's mappings had reached the new
    /// end, and they still have not.
    fn has_short_mappings(&self, _inode: Inode) -> bool {
        false
    }

    /// Reports the replica's estimated heap memory after a change. Calls are not concurrent.
    fn set_heap_bytes(&self, _bytes: usize) {}

    /// Merges this node's unreported writes into attributes that reflect the log up to `index`.
    fn merge_local_writes(&self, _index: u64, _attr: &mut Attr) {}
}

/// The cache for which this node takes leases.
pub trait LeaseHolder: Send + Sync {
    /// Starts to drop some facts from the cache and to return their leases. Must not block.
    fn recall(&self, facts: &[Fact]);

    /// Keeps local processes from trusting the cached `facts`, because this node is about to change them.
    fn suspend(&self, facts: &[Fact]);

    /// Ends a suspension. Unless the command `is_decided`, it may still take effect at any time.
    fn resume(&self, facts: &[Fact], is_decided: bool);
}

/// Whether the observer has finished handling an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventStatus {
    Done,
    /// The observer will call `NamespaceClient::complete_event` exactly once for this event.
    Deferred,
}
