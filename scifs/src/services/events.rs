//! Applies namespace events to the pager, and passes them on to the front end.
//!
//! One thread applies events in log order. It must never block on another request, because that request may
//! itself be waiting for an event to be applied.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use crossbeam_channel::{Receiver, Sender};
use scios::memory::MetadataCharge;

use super::frontend::{ChangeOrigin, Done, Frontend};
use super::incarnation::Services;
use super::incarnations::Incarnations;
use super::limits::EVENTS_QUEUED_MAX;
use super::lock_id::{claim_lock_id, resize_lock_id};
use super::state::NodeState;
use crate::namespace::{
    Attr, Change, Event, EventStatus, Inode, Layout, LeaseHolder, Observer, Query, QueryResult, Resizer,
};
use crate::pager::{File, FileTable, StaleRanges};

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
    /// Stands for the events that are dropped until the event thread clears the flag.
    Overflow {
        incarnation: u64,
        is_queued: Arc<AtomicBool>,
    },
    /// Activates an incarnation once all earlier events are applied.
    Activate {
        incarnation: u64,
    },
    Shutdown,
}

/// Passes the events of one incarnation to the event thread. It cannot wait for room, because it runs under
/// the cluster lock, which that thread needs.
struct EventSender {
    incarnation: u64,
    /// Disconnected after shutdown, when events no longer matter.
    messages: Sender<Message>,
    is_overflow_queued: Arc<AtomicBool>,
}

impl EventSender {
    /// Returns `status`, unless the event thread will not see the message.
    fn send(&self, message: Message, status: EventStatus) -> EventStatus {
        // The request that has caused a deferred event waits for it, which bounds their number.
        let message = if status == EventStatus::Deferred || self.messages.len() < EVENTS_QUEUED_MAX {
            message
        } else if self.is_overflow_queued.swap(true, Ordering::SeqCst) {
            return EventStatus::Done;
        } else {
            Message::Overflow {
                incarnation: self.incarnation,
                is_queued: Arc::clone(&self.is_overflow_queued),
            }
        };
        self.messages.send(message).map_or(EventStatus::Done, |()| status)
    }
}

/// Receives the namespace callbacks of one incarnation. Never blocks.
pub(super) struct NamespaceObserver {
    incarnation: u64,
    files: Arc<FileTable>,
    /// Weak like `frontend`, because both lead to the namespace client that owns this observer.
    incarnations: Weak<Incarnations>,
    frontend: Weak<dyn Frontend>,
    /// The memory of the replica.
    charge: MetadataCharge,
    events: EventSender,
}

impl NamespaceObserver {
    pub(super) fn new(
        incarnation: u64,
        state: &NodeState,
        frontend: &Arc<dyn Frontend>,
        events: Sender<Message>,
    ) -> Self {
        Self {
            incarnation,
            files: Arc::clone(&state.files),
            incarnations: Arc::downgrade(&state.incarnations),
            frontend: Arc::downgrade(frontend),
            charge: state.files.memory().charge_metadata(0),
            events: EventSender { incarnation, messages: events, is_overflow_queued: Arc::default() },
        }
    }

    fn is_latest(&self) -> bool {
        self.incarnations.upgrade().is_some_and(|incarnations| incarnations.is_latest(self.incarnation))
    }
}

impl Observer for NamespaceObserver {
    fn event(&self, index: u64, event: Event) -> EventStatus {
        let incarnation = self.incarnation;
        let status = match event {
            Event::Grown { inode, .. } if self.files.get(inode).is_none() => return EventStatus::Done,
            Event::LayoutChanged { inode, dropped, .. } if self.files.get(inode).is_none() => {
                let message = Message::UntrackedLayout { incarnation, inode, dropped };
                return self.events.send(message, EventStatus::Done);
            }
            // The fence must be raised before the pager applies the view, so it cannot wait in the queue.
            Event::RolledBack { inode, rollbacks } => {
                if let Some(frontend) = self.frontend.upgrade() {
                    frontend.on_rollback(inode, rollbacks);
                }
                return EventStatus::Done;
            }
            // A write that follows the unlink must know of this, however long the queue is.
            Event::Orphaned { inode } => {
                self.files.deletions().on_orphaned(inode);
                EventStatus::Done
            }
            Event::Grown { .. } | Event::LayoutChanged { .. } | Event::ReplicasWanted { .. } => {
                EventStatus::Deferred
            }
            _ => EventStatus::Done,
        };
        self.events.send(Message::Event { incarnation, index, event }, status)
    }

    fn changed(&self, revision: u64, changes: Vec<Change>, is_local: bool) {
        if let Some(frontend) = self.frontend.upgrade() {
            let origin = match (self.is_latest(), is_local) {
                (false, _) => ChangeOrigin::History,
                (true, true) => ChangeOrigin::Local,
                (true, false) => ChangeOrigin::Remote,
            };
            frontend.on_changes(revision, changes, origin);
        }
    }

    fn recall_size(&self, inode: Inode, done: Done) {
        if let Some(frontend) = self.frontend.upgrade()
            && let Some(incarnations) = self.incarnations.upgrade()
            && let Some(services) = incarnations.get(self.incarnation)
        {
            frontend.recall_size(services, inode, done);
        } else {
            done();
        }
    }

    fn lease_holder(&self) -> Option<Arc<dyn LeaseHolder>> {
        self.frontend.upgrade()?.lease_holder()
    }

    fn is_open(&self, inode: Inode) -> bool {
        self.frontend.upgrade().is_some_and(|frontend| frontend.is_open(inode))
    }

    fn has_short_mappings(&self, inode: Inode) -> bool {
        self.frontend.upgrade().is_some_and(|frontend| frontend.has_short_mappings(inode))
    }

    fn set_heap_bytes(&self, bytes: usize) {
        // The contributors decide how far the namespace grows, and a client must still have room for pages.
        if !self.files.is_client() {
            self.charge.set(bytes);
        }
    }

    fn merge_local_writes(&self, index: u64, attr: &mut Attr) {
        if let Some(file) = self.files.get(attr.inode) {
            attr.size = file.cached_size().combined_with(index, attr.size);
        }
        if let Some(frontend) = self.frontend.upgrade() {
            frontend.merge_local_changes(attr);
        }
    }
}

pub(super) struct EventLoop {
    state: NodeState,
    frontend: Arc<dyn Frontend>,
}

impl EventLoop {
    pub(super) fn new(state: NodeState, frontend: Arc<dyn Frontend>) -> Self {
        Self { state, frontend }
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
                Message::Overflow { incarnation, is_queued } => {
                    tracing::warn!(
                        "this node has fallen behind the changes of the namespace; checking all its files"
                    );
                    // The replica already reflects every event that was dropped before this.
                    is_queued.store(false, Ordering::SeqCst);
                    if let Some(services) = self.state.incarnations.get(incarnation) {
                        self.resynchronize(&services);
                    }
                }
                Message::Activate { incarnation } => self.activate(incarnation),
                Message::Shutdown => return,
            }
        }
    }

    fn activate(&self, incarnation: u64) {
        self.frontend.on_activate();
        self.state.incarnations.activate(incarnation);
    }

    fn apply(&self, services: &Arc<Services>, index: u64, event: Event) {
        // Every event that the observer has deferred must be completed exactly once.
        let namespace = Arc::clone(&services.namespace);
        let complete = move || namespace.complete_event(index);
        match event {
            Event::Grown { inode, size, resizer } => {
                let Some(file) = self.state.files.get(inode) else { return complete() };
                file.cached_size().update(index, size);
                self.frontend.on_resize(file, Vec::new(), resizer, Box::new(complete));
            }
            Event::LayoutChanged { inode, size, layout, dropped } => {
                if let Some(file) = self.state.files.get(inode) {
                    self.change_layout(services, file, index, size, &layout, Box::new(complete));
                } else {
                    // The pager has dropped the idle file since the event was queued.
                    services.pager.discard_generations(inode, &dropped);
                    complete();
                }
            }
            Event::Orphaned { inode } => self.state.orphans.insert(inode),
            Event::Deleted { inode } => self.delete(services, inode),
            Event::RolledBack { .. } => {}
            Event::ReplicasWanted { inode } => services.replicator.on_replicas_wanted(inode, complete),
            Event::ReplicaRemoved { extent, member } => {
                services.replicator.on_replica_removed(extent, member)
            }
            Event::CutEnded { inode } => services.replicator.on_cut_ended(inode),
            Event::Restored => self.resynchronize(services),
            Event::Moved { parent, name } => self.frontend.on_directory_moved(parent, name),
        }
    }

    /// Switches the pager to a new layout and then invalidates the page cache, so that a fault in between
    /// already sees the new layout.
    fn change_layout(
        &self,
        services: &Services,
        file: Arc<File>,
        index: u64,
        size: u64,
        layout: &Layout,
        done: Done,
    ) {
        services.pager.apply_layout(&file, layout, index, size);
        // This includes pages made stale by a refresh that overtook the event.
        let StaleRanges { ranges, in_progress } = file.generations().take_stale_ranges();
        let on_invalidated = move || {
            drop(in_progress);
            done();
        };
        self.frontend.on_resize(file, ranges, Resizer::Truncation, Box::new(on_invalidated));
    }

    fn delete(&self, services: &Services, inode: Inode) {
        self.state.orphans.forget_released(inode);
        services.pager.delete_file(inode);
        self.state.files.deletions().on_discarded(inode);
        // Releasing the local claims uses their lock table, so it comes first.
        self.frontend.on_deleted(services, inode);
        if let Ok(locks) = services.locks() {
            for lock_id in [inode, resize_lock_id(inode), claim_lock_id(inode)] {
                locks.forget(lock_id);
            }
        }
    }

    /// Reconciles all known files with the replica, after a snapshot or an overflow has skipped events.
    fn resynchronize(&self, services: &Arc<Services>) {
        self.state.orphans.forget_all_released();
        self.frontend.on_snapshot(services);
        for file in self.state.files.all() {
            let inode = file.inode();
            match services.namespace.query_local_with_index(&Query::File { inode }) {
                Ok((index, QueryResult::File(info))) => {
                    let size = info.attr.size;
                    self.change_layout(
                        services,
                        Arc::clone(&file),
                        index,
                        size,
                        &info.layout,
                        Box::new(|| ()),
                    );
                    if file.is_replicated() != (info.replicas > 1) {
                        services.replicator.on_replicas_wanted(inode, || ());
                    }
                }
                Ok(_) => {}
                Err(_) => self.delete(services, inode),
            }
        }
        for file in services.pager.writes().dirty_files() {
            services.replicator.on_cut_ended(file.inode);
        }
        services.replicator.unkeep_removed();
        let orphans = services.namespace.orphans();
        self.state.files.deletions().reset(&orphans);
        // Every member must release an orphan, even one that it has never seen.
        for inode in orphans {
            self.state.orphans.insert(inode);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_takes_only_one_overflow_and_the_events_that_a_request_waits_for() {
        let (messages, queue) = crossbeam_channel::unbounded();
        let sender = EventSender { incarnation: 0, messages, is_overflow_queued: Arc::default() };
        let send = |event, status| sender.send(Message::Event { incarnation: 0, index: 1, event }, status);
        for _ in 0..EVENTS_QUEUED_MAX + 10 {
            send(Event::Deleted { inode: 2 }, EventStatus::Done);
        }
        assert_eq!(
            send(Event::Grown { inode: 3, size: 1, resizer: Resizer::Write }, EventStatus::Deferred),
            EventStatus::Deferred
        );
        let excess: Vec<_> = queue.try_iter().skip(EVENTS_QUEUED_MAX).collect();
        assert!(matches!(excess[..], [Message::Overflow { .. }, Message::Event { .. }]));
    }
}
