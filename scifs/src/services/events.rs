//! Applies namespace events to the pager and the kernel's caches.
//!
//! One thread applies events in log order. It must never block on another request, because that request may
//! itself be waiting for an event to be applied. Kernel notifications, which can block, run on other threads.

use std::ffi::OsStr;
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Arc, Weak};

use crossbeam_channel::{Receiver, Sender};
use scios::memory::MetadataCharge;

use super::convert::PAGE;
use super::inode_pool::InodePool;
use super::limits::{DENTRY_INVALIDATIONS, PAGE_INVALIDATIONS};
use super::ops::control;
use super::size::publish;
use super::state::{Completion, MountState, Pool};
use crate::namespace::{Attr, Event, EventStatus, Inode, Layout, Observer, Query, QueryResult};
use crate::pager::{File, FileTable, KernelCache};
use crate::services::Services;
use crate::services::lock_id::resize_lock_id;

/// An input of the event thread.
pub(super) enum Message {
    Event {
        incarnation: u64,
        index: u64,
        event: Event,
    },
    /// The layout of a file changed that the pager does not track.
    UntrackedLayout {
        incarnation: u64,
        inode: Inode,
        dropped: Vec<RangeInclusive<u32>>,
    },
    /// Activates an incarnation once all earlier events are applied.
    Activate {
        incarnation: u64,
    },
    Shutdown,
}

/// Receives the namespace callbacks of one incarnation. Never blocks.
pub(super) struct NamespaceObserver {
    pub(super) incarnation: u64,
    pub(super) files: Arc<FileTable>,
    pub(super) state: Weak<MountState>,
    /// The memory of the replica.
    pub(super) charge: MetadataCharge,
    /// Disconnected after shutdown, when events no longer matter.
    pub(super) events: Sender<Message>,
}

impl Observer for NamespaceObserver {
    fn event(&self, index: u64, event: Event) -> EventStatus {
        let incarnation = self.incarnation;
        let status = match event {
            Event::Grown { inode, .. } if self.files.get(inode).is_none() => return EventStatus::Done,
            Event::LayoutChanged { inode, dropped, .. } if self.files.get(inode).is_none() => {
                let _ = self.events.send(Message::UntrackedLayout { incarnation, inode, dropped });
                return EventStatus::Done;
            }
            // The fence must be raised before the pager applies the view.
            Event::RolledBack { inode, rollbacks } => {
                self.state.upgrade().into_iter().for_each(|state| state.on_rollbacks(inode, rollbacks));
                return EventStatus::Done;
            }
            Event::Grown { .. } | Event::LayoutChanged { .. } | Event::ReplicasWanted { .. } => {
                EventStatus::Deferred
            }
            _ => EventStatus::Done,
        };
        self.events.send(Message::Event { incarnation, index, event }).map_or(EventStatus::Done, |()| status)
    }

    fn recall_size(&self, inode: Inode, done: Box<dyn FnOnce() + Send>) {
        let Some(state) = self.state.upgrade() else { return done() };
        let Some(services) = state.incarnations.get(self.incarnation) else { return done() };
        // If the pool is full, the requester repeats the recall.
        state.defer(Pool::Publish, move |state| {
            publish::return_delegations(state, &services, &[inode]);
            done();
        });
    }

    fn is_open(&self, inode: Inode) -> bool {
        self.state.upgrade().is_some_and(|state| state.open_files.is_open(inode))
    }

    fn set_heap_bytes(&self, bytes: usize) {
        self.charge.set(bytes);
    }

    fn merge_local_writes(&self, index: u64, attr: &mut Attr) {
        if let Some(file) = self.files.get(attr.inode) {
            attr.size = file.size_at(index, attr.size);
        }
        if let Some(mtime) = self.state.upgrade().and_then(|state| state.mtimes.get(attr.inode)) {
            attr.touch(mtime);
        }
    }
}

pub(super) struct EventLoop {
    state: Arc<MountState>,
    cache_updates: Sender<CacheUpdate>,
    dentry_invalidations: InodePool,
}

impl EventLoop {
    pub(super) fn new(state: Arc<MountState>, cache_updates: Sender<CacheUpdate>) -> Self {
        let dentry_invalidations = InodePool::new("fuse-dentry", DENTRY_INVALIDATIONS);
        Self { state, cache_updates, dentry_invalidations }
    }

    pub(super) fn run(self, messages: Receiver<Message>) {
        for message in messages {
            match message {
                Message::Event { incarnation, index, event } => {
                    if let Some(services) = self.state.incarnations.get(incarnation) {
                        self.apply(&services, index, event);
                    }
                }
                Message::UntrackedLayout { incarnation, inode, dropped } => {
                    if let Some(services) = self.state.incarnations.get(incarnation) {
                        services.pager.discard_generations(inode, &dropped);
                    }
                }
                Message::Activate { incarnation } => self.state.activate(incarnation),
                Message::Shutdown => return,
            }
        }
    }

    fn apply(&self, services: &Arc<Services>, index: u64, event: Event) {
        let ack = || {
            let namespace = Arc::clone(&services.namespace);
            Completion::new(move || namespace.complete_event(index))
        };
        match event {
            Event::Grown { inode, size } => {
                let Some(file) = self.state.files.get(inode) else { return ack().run() };
                file.update_size(index, size);
                if self.state.open_files.is_open(inode) {
                    self.queue(CacheUpdate { file, stale: Vec::new(), done: ack() });
                } else {
                    ack().run();
                }
            }
            Event::LayoutChanged { inode, size, layout, dropped } => {
                // The pager may have dropped an idle file since the event was queued.
                if self.state.files.get(inode).is_none() {
                    services.pager.discard_generations(inode, &dropped);
                }
                self.change_layout(services, inode, index, size, &layout, ack())
            }
            Event::Orphaned { inode } => self.state.open_files.on_orphaned(inode),
            Event::Deleted { inode } => self.delete(services, inode),
            Event::RolledBack { .. } => {}
            Event::ReplicasWanted { inode } => {
                let done = ack();
                services.replicator.on_replicas_wanted(inode, move || done.run());
            }
            Event::ReplicaRemoved { extent, member } => {
                services.replicator.on_replica_removed(extent, member)
            }
            Event::Restored => self.resynchronize(services),
            Event::Moved { parent, name } => self.invalidate_dentry(parent, name),
        }
    }

    /// Drops the old dentry of a moved directory in the background. The kernel needs the lock of the parent,
    /// which a local process may hold while it waits for another node or for a page fault.
    fn invalidate_dentry(&self, parent: Inode, name: Vec<u8>) {
        let cache = Arc::clone(&self.state.page_cache);
        let invalidate = move || cache.invalidate_entry(parent, OsStr::from_bytes(&name));
        if let Err(error) = self.dentry_invalidations.execute(parent, invalidate) {
            // The kernel revalidates every dentry, so the old name does not resolve either way.
            tracing::warn!(
                %error,
                parent,
                "skipped invalidating the dentry of a moved directory; renaming it on this node may fail with \
                 ESTALE until its new path has been looked up"
            );
        }
    }

    /// Switches the pager to a new layout and then invalidates the page cache, so that a fault in between
    /// already sees the new layout.
    fn change_layout(
        &self,
        services: &Services,
        inode: Inode,
        index: u64,
        size: u64,
        layout: &Layout,
        done: Completion,
    ) {
        let Some(file) = self.state.files.get(inode) else { return done.run() };
        services.pager.apply_layout(&file, layout, (index, size));
        // This includes pages made stale by a refresh that overtook the event.
        let stale = file.take_stale_ranges();
        self.queue(CacheUpdate { file, stale, done });
    }

    fn queue(&self, update: CacheUpdate) {
        if self.state.open_files.begin_cache_update(update.file.inode(), &update.done) {
            // The receiver runs until this sender is dropped.
            let _ = self.cache_updates.send(update);
        }
    }

    fn delete(&self, services: &Services, inode: Inode) {
        self.state.open_files.forget_released(inode);
        self.state.mtimes.forget(inode);
        services.pager.delete_file(inode);
        if let Ok(locks) = services.locks() {
            locks.forget(inode);
            locks.forget(resize_lock_id(inode));
            control::forget_claims(&self.state, locks, inode);
        }
    }

    /// Reconciles all known files with a replica that was restored from a snapshot and so skipped events.
    fn resynchronize(&self, services: &Arc<Services>) {
        self.state.open_files.forget_all_released();
        // Recall size delegations that were granted without knowing that the files are open here.
        let (open, job_services) = (self.state.open_files.inodes(), Arc::clone(services));
        self.state.pools.execute(Pool::Namespace, move || {
            for inode in open {
                if let Err(errno) = job_services.metadata.refresh(inode) {
                    tracing::debug!(inode, %errno, "failed to refresh an open file after a snapshot");
                }
            }
        });
        for file in self.state.files.all() {
            let inode = file.inode();
            match services.namespace.query_local_with_index(&Query::File { inode }) {
                Ok((index, QueryResult::File(info))) => {
                    let done = Completion::new(|| ());
                    self.change_layout(services, inode, index, info.attr.size, &info.layout, done);
                    if file.is_replicated() != (info.replicas > 1) {
                        services.replicator.on_replicas_wanted(inode, || ());
                    }
                }
                Ok(_) => {}
                Err(_) => self.delete(services, inode),
            }
        }
        services.replicator.unkeep_removed();
        // Every member must release an orphan, even one that it has never seen.
        for inode in services.namespace.orphans() {
            self.state.open_files.on_orphaned(inode);
        }
    }
}

/// A change of size or layout that the page cache does not reflect yet.
#[derive(Clone)]
pub(super) struct CacheUpdate {
    file: Arc<File>,
    /// Inclusive page ranges to invalidate.
    stale: Vec<(u32, u32)>,
    done: Completion,
}

impl CacheUpdate {
    fn apply(&self, state: &MountState) {
        let inode = self.file.inode();
        for &(first, last) in &self.stale {
            let pages = u64::from(last - first) + 1;
            state.page_cache.invalidate(inode, u64::from(first) * PAGE, pages * PAGE);
        }
        // This is needed after a truncation too, since an earlier one may have left a smaller `i_size`.
        state.extend_mappings(&self.file);
        state.open_files.end_cache_update(inode, &self.done);
    }
}

/// Applies page-cache updates until the event thread exits.
///
/// An invalidation may block on a later local truncation, which in turn may wait for updates of other files.
/// The invalidations of each file therefore get their own thread. They may be overtaken: an update always
/// sends the latest size, and a redundant invalidation only causes another fault.
pub(super) fn run_cache_updates(state: &Arc<MountState>, updates: Receiver<CacheUpdate>) {
    let invalidations = InodePool::new("fuse-truncate", PAGE_INVALIDATIONS);
    for update in updates {
        if update.stale.is_empty() {
            update.apply(state);
            continue;
        }
        let job = {
            let (state, update) = (Arc::clone(state), update.clone());
            move || update.apply(&state)
        };
        if let Err(error) = invalidations.execute(update.file.inode(), job) {
            tracing::warn!(%error, "failed to queue an invalidation; invalidating inline");
            update.apply(state);
        }
    }
}
