//! The cluster services behind the mount, and blocking wrappers for the pager's callbacks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use crossbeam_channel::{Receiver, bounded};
use parking_lot::RwLock;
use roaring::RoaringBitmap;
use rustix::io::Errno;
use scios::cluster::Standing;
use scios::memory::Memory;
use scios::node::AnyCluster;

use super::waits::Waits;
use crate::fuse::convert::{self, PAGE, namespace_errno, pager_errno, unexpected_response};
use crate::namespace::limits::{GUARANTEED_PIECES, MEMORY_SHARE_DIVISOR};
use crate::namespace::{
    Applied, Attr, AttrChanges, Command, CommandResult, FileInfo, Inode, Layout, NamespaceClient, Query,
    QueryResult,
};
use crate::pager::{File, Pager, PagerError, PendingWrite};
use crate::replication::Replicator;
use crate::sync::futex::Futexes;
use crate::sync::locks::Locks;

/// The services get a view right after the namespace, unless it ends this node's membership.
const VIEW_TIMEOUT: Duration = Duration::from_secs(10);
const VIEW_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The pages that are allocated in one request.
const ALLOCATED_PAGES_MAX: u32 = 256;

/// The services of one incarnation. A request keeps the backend it started with, and fails if that
/// incarnation ends.
#[derive(Debug)]
pub struct Backend {
    pub namespace: Arc<NamespaceClient>,
    pub pager: Arc<Pager>,
    pub replicator: Arc<Replicator>,
    /// Set when the first membership view arrives, like `futexes`.
    pub locks: OnceLock<Arc<Locks>>,
    pub futexes: OnceLock<Arc<Futexes>>,
    /// The epoch of the last membership view that all services have applied.
    pub applied_view: AtomicU64,
    pub waits: Arc<Waits>,
    pub cluster: Arc<AnyCluster>,
    pub memory: Arc<Memory>,
}

impl Backend {
    pub(crate) fn locks(&self) -> Result<&Arc<Locks>, Errno> {
        self.locks.get().ok_or(Errno::IO)
    }

    pub(crate) fn futexes(&self) -> Result<&Arc<Futexes>, Errno> {
        self.futexes.get().ok_or(Errno::IO)
    }

    /// Cancels a lock or futex request. That takes a reply, which an isolated node may never get. The request
    /// then fails at once, because not even SIGKILL ends a process that waits for it.
    pub(crate) fn interrupt(&self, unique: u64) {
        let (Ok(locks), Ok(futexes)) = (self.locks(), self.futexes()) else { return };
        if (locks.interrupt(unique) || futexes.interrupt(unique)) && self.is_isolated() {
            locks.abandon(unique);
            futexes.abandon(unique);
        }
    }

    pub(crate) fn is_isolated(&self) -> bool {
        self.cluster.status().standing == Standing::Isolated
    }

    /// Blocks until all services have applied the view that the local replica of the namespace reflects.
    pub(crate) fn wait_for_view(&self) -> Result<(), Errno> {
        let epoch = self.cluster.with(|cluster| cluster.view().epoch.0);
        let deadline = Instant::now() + VIEW_TIMEOUT;
        while self.applied_view.load(Ordering::Acquire) < epoch {
            if Instant::now() > deadline {
                return Err(Errno::IO);
            }
            std::thread::sleep(VIEW_POLL_INTERVAL);
        }
        Ok(())
    }

    /// Runs a linearizable namespace query.
    pub(crate) fn query(&self, query: &Query) -> Result<QueryResult, Errno> {
        self.namespace.query(query).map_err(namespace_errno)
    }

    fn run(&self, command: &Command) -> Result<Applied, Errno> {
        self.admit(command)?;
        self.namespace.run(command).map_err(namespace_errno)
    }

    /// Fails with ENOSPC if the command enlarges the namespace and some member cannot store that. While this
    /// node has room, a full member can move pages here.
    pub(crate) fn admit(&self, command: &Command) -> Result<(), Errno> {
        match command {
            Command::Create { .. } | Command::Link { .. } | Command::SetXattr { .. } => {
                self.check_namespace_share()?;
                self.pager.wait_for_metadata_room().map_err(pager_errno)
            }
            // A hole frees memory, so it must not wait for any.
            Command::Punch { inode, pages: 1.., .. }
                if self
                    .local_layout(*inode)
                    .is_some_and(|layout| layout.piece_count() >= GUARANTEED_PIECES) =>
            {
                self.check_namespace_share()
            }
            _ => Ok(()),
        }
    }

    fn check_namespace_share(&self) -> Result<(), Errno> {
        let smallest = self.cluster.view().members().map(|member| member.memory).min();
        if smallest.is_some_and(|memory| self.namespace.heap_bytes() as u64 >= memory / MEMORY_SHARE_DIVISOR)
        {
            return Err(Errno::NOSPC);
        }
        Ok(())
    }

    /// Commits a namespace command and returns its log index.
    pub(crate) fn commit(&self, command: &Command) -> Result<u64, Errno> {
        Ok(self.run(command)?.index)
    }

    /// Commits a command on one inode and returns the new attributes and the log index.
    pub(crate) fn commit_inode(&self, command: &Command) -> Result<(Attr, u64), Errno> {
        let applied = self.run(command)?;
        match applied.result {
            CommandResult::Attr(attr) => Ok((attr, applied.index)),
            _ => Err(unexpected_response("inode command")),
        }
    }

    pub(crate) fn attr(&self, inode: Inode) -> Result<Attr, Errno> {
        convert::queried_attr(self.namespace.query(&Query::GetAttr { inode }))
    }

    pub(crate) fn set_attr(&self, inode: Inode, changes: AttrChanges) -> Result<(Attr, u64), Errno> {
        self.commit_inode(&Command::SetAttr { inode, changes, now: convert::now() })
    }

    /// Checks the local replica for set-user-ID and set-group-ID bits, which another node may have set since
    /// the file was opened.
    pub(crate) fn is_setid(&self, inode: Inode) -> bool {
        let result = self.namespace.query_local(&Query::GetAttr { inode });
        matches!(result, Ok(QueryResult::Attr(attr)) if attr.mode & 0o6000 != 0)
    }

    /// Queries the current size and layout of a regular file and applies them to the pager.
    pub(crate) fn refresh(&self, inode: Inode) -> Result<(Arc<File>, FileInfo), Errno> {
        let query = Query::File { inode };
        let (index, QueryResult::File(info)) =
            self.namespace.query_with_index(&query).map_err(namespace_errno)?
        else {
            return Err(unexpected_response("file"));
        };
        let file = self.pager.file(inode).map_err(pager_errno)?;
        // Events were ignored until the pager knew the file, so the local replica may have newer changes.
        match self.namespace.query_local_with_index(&query) {
            Ok((newer, QueryResult::File(info))) if newer > index => {
                self.pager.apply_info(&file, newer, &info)
            }
            _ => self.pager.apply_info(&file, index, &info),
        }
        Ok((file, info))
    }

    /// Refreshes a file and returns its size.
    pub(crate) fn current_size(&self, inode: Inode) -> Result<u64, Errno> {
        Ok(self.refresh(inode)?.1.attr.size)
    }

    /// Refreshes a file from the local replica, which includes every command that this node has committed.
    pub(crate) fn refresh_local(&self, inode: Inode) -> Result<(Arc<File>, FileInfo), Errno> {
        // Register the file first, so that no event after the query is missed.
        let file = self.pager.file(inode).map_err(pager_errno)?;
        let query = Query::File { inode };
        let (index, QueryResult::File(info)) =
            self.namespace.query_local_with_index(&query).map_err(namespace_errno)?
        else {
            return Err(unexpected_response("file"));
        };
        self.pager.apply_info(&file, index, &info);
        Ok((file, info))
    }

    /// Returns a file's layout according to the local replica, or `None` if it has been deleted.
    pub(crate) fn local_layout(&self, inode: Inode) -> Option<Layout> {
        match self.namespace.query_local(&Query::File { inode }) {
            Ok(QueryResult::File(info)) => Some(info.layout),
            _ => None,
        }
    }

    /// Discards `pages` pages by changing the file's layout, which needs no free memory. A count of 0 means
    /// all pages beyond EOF. Returns the log index; other nodes may not have applied it yet.
    pub(crate) fn discard_pages(&self, inode: Inode, first_page: u32, pages: u32) -> Result<u64, Errno> {
        let index = self.commit(&Command::Punch { inode, first_page, pages, now: convert::now() })?;
        self.refresh_local(inode)?;
        Ok(index)
    }

    /// Gives holes memory in ascending order, unless it is clear that so many `copies` of them do not fit.
    /// Passes the last page of each request to `on_request` before submitting it. Blocks.
    pub(crate) fn allocate(
        &self,
        file: &Arc<File>,
        mut holes: RoaringBitmap,
        copies: u8,
        mut on_request: impl FnMut(u32),
    ) -> Result<(), Errno> {
        let bytes = holes.len() * PAGE * u64::from(copies);
        if bytes > 0 && self.pager.shortage(self.memory.budget_bytes(), bytes) > 0 {
            return Err(Errno::NOSPC);
        }
        while let Some(first) = holes.min() {
            let run = holes.iter().zip(first..=first.saturating_add(ALLOCATED_PAGES_MAX - 1));
            let last = run.take_while(|(page, next)| page == next).last().map_or(first, |(page, _)| page);
            on_request(last);
            block_on(|done| self.pager.allocate(file, first..=last, done))?;
            holes.remove_range(first..=last);
        }
        Ok(())
    }

    /// Returns the total and the free bytes of the cluster's memory and spill files, as last announced.
    pub(crate) fn cluster_memory(&self) -> (u64, u64) {
        let status = self.cluster.status();
        let announced = |id| status.announcements.iter().find(|entry| entry.member == id);
        status.view.members().fold((0, 0), |(total, free), member| {
            let (member_free, spill) = if member.id == status.id {
                (self.memory.status().free_bytes, self.memory.spill_status())
            } else {
                announced(member.id)
                    .map_or((member.memory, Default::default()), |entry| (entry.free, entry.spill))
            };
            (
                total + member.memory + spill.used_bytes + spill.free_bytes,
                free + member_free + spill.free_bytes,
            )
        })
    }

    /// Passes each member's free memory to the pager, which uses it to place new homes.
    pub(crate) fn update_free_memory(&self) {
        let status = self.cluster.status();
        for announcement in &status.announcements {
            if let Some(member) = status.view.member(announcement.member) {
                self.pager.free_memory().set(member.number, announcement.free);
                self.pager.free_memory().set_spill(member.number, announcement.spill);
            }
        }
        if let Some(local) = status.view.member(status.id) {
            self.pager.free_memory().set(local.number, self.memory.status().free_bytes);
        }
    }
}

/// The backends of all incarnations that have not ended.
#[derive(Default)]
pub(crate) struct Backends {
    by_incarnation: RwLock<BTreeMap<u64, Arc<Backend>>>,
    current: ArcSwapOption<Backend>,
    latest: ArcSwapOption<Backend>,
}

impl Backends {
    /// Returns the backend for new requests. Fails with EIO while the node is rejoining the cluster.
    pub(crate) fn current(&self) -> Result<Arc<Backend>, Errno> {
        self.current.load_full().ok_or(Errno::IO)
    }

    /// Returns the backend that filled the page cache, even if its incarnation has ended.
    pub(crate) fn latest(&self) -> Result<Arc<Backend>, Errno> {
        self.latest.load_full().ok_or(Errno::IO)
    }

    pub(crate) fn get(&self, incarnation: u64) -> Option<Arc<Backend>> {
        self.by_incarnation.read().get(&incarnation).cloned()
    }

    pub(crate) fn insert(&self, incarnation: u64, backend: Arc<Backend>) {
        self.by_incarnation.write().insert(incarnation, backend);
    }

    pub(super) fn activate(&self, incarnation: u64) {
        // The lock keeps `remove` from running in between.
        if let Some(backend) = self.by_incarnation.read().get(&incarnation) {
            self.latest.store(Some(Arc::clone(backend)));
            self.current.store(Some(Arc::clone(backend)));
        }
    }

    pub(crate) fn remove(&self, incarnation: u64) {
        let removed = self.by_incarnation.write().remove(&incarnation);
        if let Some(removed) = removed {
            // The next incarnation may already be active.
            self.current.compare_and_swap(Arc::as_ptr(&removed), None);
        }
    }
}

/// Exceeds all of the pager's internal timeouts.
pub(crate) const PAGER_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) type PagerCallback<T> = Box<dyn FnOnce(Result<T, PagerError>) + Send>;

/// Starts a pager operation and returns a channel for its result.
pub(crate) fn start<T: Send + 'static, R>(
    operation: impl FnOnce(PagerCallback<T>) -> R,
) -> Receiver<Result<T, PagerError>> {
    let (sender, receiver) = bounded(1);
    operation(Box::new(move |result| {
        // The caller may have timed out.
        let _ = sender.send(result);
    }));
    receiver
}

/// Runs a pager operation to completion. Must be called on a pool thread.
pub(crate) fn block_on<T: Send + 'static, R>(
    operation: impl FnOnce(PagerCallback<T>) -> R,
) -> Result<T, Errno> {
    start(operation).recv_timeout(PAGER_TIMEOUT).map_err(|_| Errno::IO)?.map_err(pager_errno)
}

/// Runs a cancellable write. Returns `None` on timeout, after which the write can no longer take effect.
pub(crate) fn block_on_or_cancel(
    timeout: Duration,
    write: impl FnOnce(PagerCallback<()>) -> Option<PendingWrite>,
) -> Option<Result<(), Errno>> {
    let mut pending = None;
    let result = start(|done| pending = write(done)).recv_timeout(timeout).ok();
    if result.is_none() {
        pending?.cancel();
    }
    result.map(|result| result.map_err(pager_errno))
}
