//! The interface to the layer above, through which local processes use files.

use std::collections::BTreeSet;
use std::sync::Arc;

use scios::node::IncarnationContext;

use super::incarnation::Services;
use crate::namespace::{Attr, Change, Inode, LeaseHolder, Resizer};
use crate::pager::{File, KernelCache, NoProcesses, Pager, ProcessMappings};
use crate::peers::View;
use crate::sync::locks::{LocalLock, Locks};

/// Reports that an event or a request has been dealt with.
pub type Done = Box<dyn FnOnce() + Send>;

/// The local users of pages, from which the pager revokes them.
#[allow(missing_debug_implementations)]
pub struct Mappers {
    pub page_cache: Arc<dyn KernelCache>,
    pub processes: Arc<dyn ProcessMappings>,
}

/// What becomes of the size delegations when buffered metadata is published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flush {
    /// Those of open files are kept.
    Periodic,
    /// All are returned, because the node is about to leave.
    Final,
}

/// Where a change of the namespace comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeOrigin {
    Local,
    Remote,
    /// The log of an incarnation that serves no requests. An earlier one may have reported the same change.
    History,
}

/// The open files of a node, with their caches, mappings and buffered metadata. It outlives incarnations.
///
/// The default methods describe a node without a mount, on which no file is ever open. Methods must not
/// block, unless they say so.
pub trait Frontend: Send + Sync + 'static {
    // The namespace calls these under the cluster lock.

    /// Returns whether a file is open or being opened.
    fn is_open(&self, _inode: Inode) -> bool {
        false
    }

    /// Returns whether `on_resize` has called `done` for a file whose mappings still do not reach the new end.
    fn has_short_mappings(&self, _inode: Inode) -> bool {
        false
    }

    /// Adds the unpublished times and permissions of a file to its attributes.
    fn merge_local_changes(&self, _attr: &mut Attr) {}

    /// Fences a file if it was opened before its `rollbacks` reached this count.
    fn on_rollback(&self, _inode: Inode, _rollbacks: u32) {}

    /// Passes changes on to watchers. See `Observer::changed`.
    fn on_changes(&self, _revision: u64, _changes: Vec<Change>, _origin: ChangeOrigin) {}

    /// Returns the cache of names and attributes.
    fn lease_holder(&self) -> Option<Arc<dyn LeaseHolder>> {
        None
    }

    /// Publishes the size of a file and returns its delegation.
    fn recall_size(&self, _services: Arc<Services>, _inode: Inode, done: Done) {
        done();
    }

    // The event thread calls these, in log order.

    /// Extends the mappings of a file to its new size, and drops the cached copies of the `stale` pages.
    /// These are inclusive ranges.
    fn on_resize(&self, _file: Arc<File>, _stale: Vec<(u32, u32)>, _resizer: Resizer, done: Done) {
        done();
    }

    /// Forgets the old name of a directory that has moved to another parent.
    fn on_directory_moved(&self, _parent: Inode, _name: Vec<u8>) {}

    /// Forgets a deleted file, and releases the claims on it.
    fn on_deleted(&self, _services: &Services, _inode: Inode) {}

    /// Refreshes the open files after the replica was restored from a snapshot.
    fn on_snapshot(&self, _services: &Arc<Services>) {}

    // A restoration polls this.

    /// Returns whether fenced descriptors or mappings of a file may still change it.
    fn has_fenced_users(&self, _inode: Inode) -> bool {
        false
    }

    // These follow the life of an incarnation.

    /// Attaches to a new incarnation, and returns the mappers for its pager.
    fn on_start(&self, _context: &IncarnationContext<'_>) -> Mappers {
        Mappers { page_cache: Arc::new(NoPageCache), processes: Arc::new(NoProcesses) }
    }

    /// Prepares for the first request of an incarnation. May block briefly.
    fn on_activate(&self) {}

    /// Passes a view to the lock service, and revokes the locks of the processes that a rollback has fenced.
    fn apply_lock_view(&self, _services: &Arc<Services>, locks: &Arc<Locks>, view: View) {
        locks.on_view(view, |_| Vec::new());
    }

    /// Gives up the barriers and size delegations of an incarnation that has ended.
    fn on_ended(&self, _services: &Services) {}

    /// Fences the files of the processes whose locks or claims have ended with an incarnation.
    fn on_locks_lost(&self, _locks: &[LocalLock]) {}

    /// Fences the lazy `files` whose unreleased stores were discarded with an incarnation, and poisons the
    /// mutexes that would return without them. `locks` were held when it ended. Blocks.
    fn on_stores_lost(&self, _pager: &Pager, _files: &BTreeSet<Inode>, _locks: &[LocalLock]) {}

    // These publish buffered metadata, and block.

    /// Publishes sizes and modification times, and returns size delegations.
    fn flush(&self, _services: &Services, _flush: Flush) {}

    /// Publishes sizes and modification times, and returns whether all sizes are committed.
    fn publish_writes(&self) -> bool {
        true
    }

    /// Finishes the requests in progress, and accepts no others. Blocks.
    fn shutdown(&self) {}
}

/// The front end of a node without a mount.
#[derive(Clone, Copy, Debug)]
pub struct NoFrontend;

impl Frontend for NoFrontend {}

struct NoPageCache;

impl KernelCache for NoPageCache {
    fn invalidate(&self, _inode: u64, _offset: u64, _bytes: u64) {}

    fn is_worker(&self) -> bool {
        false
    }

    fn workers(&self) -> usize {
        0
    }
}
