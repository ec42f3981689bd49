//! The part of a node that outlives its incarnations: it switches between them, applies their namespace
//! events and does the periodic housekeeping.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fmt, io};

use crossbeam_channel::{Sender, unbounded};
use parking_lot::Mutex;
use scios::timer::Task;

use super::events::{EventLoop, Message, NamespaceObserver};
use super::frontend::{Flush, Frontend};
use super::incarnation::Services;
use super::state::NodeState;
use crate::namespace::{Inode, Observer};
use crate::pager::{FileTable, Pager};
use crate::sync::locks::LocalLock;

const FIRST_INCARNATION: u64 = 0;

/// How often buffered sizes, modification times and orphan releases are published.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// How long an unused orphan is kept, which spares most opens a second lookup.
const ORPHAN_GRACE_PERIOD: Duration = Duration::from_millis(100);

pub struct NodeServices {
    state: NodeState,
    frontend: Arc<dyn Frontend>,
    events: Sender<Message>,
    housekeeping: Task,
    /// Absent after the shutdown.
    event_thread: Mutex<Option<JoinHandle<()>>>,
}

impl NodeServices {
    pub fn start(state: NodeState, frontend: Arc<dyn Frontend>) -> io::Result<Self> {
        // The observers enforce the bound, because they must not block.
        let (events, messages) = unbounded();
        let event_loop = EventLoop::new(state.clone(), Arc::clone(&frontend));
        let event_thread =
            thread::Builder::new().name("file-events".into()).spawn(|| event_loop.run(messages))?;

        let housekeeping = Task::default();
        housekeeping.start("housekeeping", Some(FLUSH_INTERVAL), {
            let state = state.clone();
            let frontend = Arc::clone(&frontend);
            move || flush(&state, &*frontend, Flush::Periodic)
        })?;
        Ok(Self { state, frontend, events, housekeeping, event_thread: Mutex::new(Some(event_thread)) })
    }

    /// Returns the services of the active incarnation, or `None` while the node is rejoining.
    pub fn current(&self) -> Option<Arc<Services>> {
        self.state.incarnations.current().ok()
    }

    pub fn files(&self) -> &Arc<FileTable> {
        &self.state.files
    }

    pub fn frontend(&self) -> &dyn Frontend {
        &*self.frontend
    }

    /// Creates the observer to register with the namespace of an incarnation.
    pub fn namespace_observer(&self, incarnation: u64) -> Arc<dyn Observer> {
        Arc::new(NamespaceObserver::new(incarnation, &self.state, &self.frontend, self.events.clone()))
    }

    /// Starts applying the namespace events of a new incarnation.
    pub fn add_incarnation(&self, incarnation: u64, services: Arc<Services>) {
        self.state.incarnations.insert(incarnation, services);
    }

    /// Routes requests to an incarnation that has obtained its lease.
    pub fn activate_incarnation(&self, incarnation: u64) {
        if incarnation == FIRST_INCARNATION {
            self.state.incarnations.activate(incarnation);
        } else {
            // The event thread must first reconcile the open files with the new replica. Sending fails only
            // after shutdown.
            let _ = self.events.send(Message::Activate { incarnation });
        }
    }

    /// Makes the first declaration of a client, until which it counts as having every file open. Blocks.
    pub fn declare_open_files(&self, services: &Services) {
        withdraw_closed_files(&self.state, services);
    }

    /// Removes an incarnation. Requests fail with EIO until the next one is activated.
    pub fn remove_incarnation(&self, incarnation: u64) {
        if let Some(services) = self.state.incarnations.remove(incarnation) {
            self.frontend.on_ended(&services);
        }
    }

    /// Discards the unreleased lazy stores of an incarnation that has ended, because they could overwrite
    /// those of a lock's next holder. `locks` were held when it ended. Returns their files. Blocks.
    pub fn discard_lazy_stores(&self, pager: &Pager, locks: &[LocalLock]) -> BTreeSet<Inode> {
        let files = pager.lifecycle().abandon_lazy_writes();
        if !files.is_empty() {
            tracing::error!(inodes = ?files, "discarded unreleased writes to lazy files; reopen them");
            self.frontend.on_stores_lost(pager, &files, locks);
        }
        files
    }

    /// Publishes all buffered metadata, returns all size delegations and releases all unused orphans. Blocks.
    pub fn flush_all(&self) {
        flush(&self.state, &*self.frontend, Flush::Final);
    }

    /// Publishes the remaining metadata and joins the threads. Call this after unmounting.
    pub fn shutdown(&self) {
        // A request that is still in progress may add to the metadata, or wait for an event.
        self.frontend.shutdown();
        // A concurrent shutdown waits for this lock, and so for the final flush.
        let mut event_thread = self.event_thread.lock();
        let Some(thread) = event_thread.take() else { return };
        self.housekeeping.stop_and_wait();
        self.flush_all();
        // Sending fails only if the thread has panicked.
        let _ = self.events.send(Message::Shutdown);
        if thread.join().is_err() {
            tracing::error!("file system thread panicked");
        }
    }
}

impl Drop for NodeServices {
    fn drop(&mut self) {
        self.shutdown();
    }
}

impl fmt::Debug for NodeServices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeServices").finish_non_exhaustive()
    }
}

fn flush(state: &NodeState, frontend: &dyn Frontend, flush: Flush) {
    let Ok(services) = state.incarnations.current() else { return };
    frontend.flush(&services, flush);
    let grace_period = match flush {
        Flush::Periodic => ORPHAN_GRACE_PERIOD,
        Flush::Final => Duration::ZERO,
    };
    state.orphans.release(&services.namespace, grace_period);
    services.capacity.update_free_memory();
    if matches!(flush, Flush::Periodic) {
        services.confirm_anchor();
        withdraw_closed_files(state, &services);
    }
}

fn withdraw_closed_files(state: &NodeState, services: &Services) {
    if let Some(declarer) = &services.declarer {
        declarer.narrow(&state.orphans);
    }
}
