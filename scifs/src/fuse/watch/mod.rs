//! The watches of `scifs watch` and libscifs: handles of the control file that report changes of the
//! namespace.
//!
//! A watch has no queue, only a position in the node's journal. One that falls behind therefore costs
//! nothing, and finds a gap when it reads again. Applying a log entry only appends to the journal. A thread
//! of its own moves each watch past the changes that do not concern it, and wakes those that have an event.

mod filter;
mod journal;
mod viewer;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use fuser::PollNotifier;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::io::Errno;
use scifs_abi::{self as abi, WatchEvent};
use scios::metrics::{Counter, Registry};
use scios::timer::Task;

use self::filter::Event;
pub(super) use self::filter::Filter;
use self::journal::Journal;
use self::viewer::Permissions;
pub(super) use self::viewer::Viewer;
use super::limits::{USER_WATCHES_MAX, WATCHES_MAX};
use crate::namespace::{Change, Inode, InodePath, Kind};

#[derive(Default)]
pub(super) struct Watches {
    journal: Mutex<Journal>,
    by_handle: Mutex<BTreeMap<u64, Arc<Watch>>>,
    /// Starts with the first watch.
    waker: Task,
    has_waker: AtomicBool,
    gaps: Counter,
}

struct Watch {
    filter: Filter,
    cursor: Mutex<Cursor>,
}

struct Cursor {
    /// The last revision that was reported or skipped.
    revision: u64,
    /// Present once a process has slept in poll(2) or added the descriptor to an epoll instance.
    notifier: Option<PollNotifier>,
    /// The kernel has been told about the next event.
    is_announced: bool,
}

/// The changes that a new watch finds in the journal.
pub(super) struct History {
    pub(super) since: u64,
    pub(super) newest: u64,
    changes: Vec<Arc<Change>>,
}

impl History {
    /// Returns the directories in the changes, each with the last permissions that were recorded for it.
    pub(super) fn directories(&self) -> FxHashMap<Inode, Permissions> {
        let mut directories = FxHashMap::default();
        for change in &self.changes {
            for component in change.paths().flat_map(InodePath::components).chain(change.replaced()) {
                if component.kind == Kind::Directory {
                    directories.insert(component.inode, filter::permissions(component));
                }
            }
        }
        directories
    }
}

impl Watches {
    pub(super) fn register_metrics(&self, registry: &Registry) {
        let help = "Gaps that were reported to watchers.";
        registry.register_counter("scifs_watch_gaps_total", help, &[], &self.gaps);
    }

    /// Records the changes that lead up to `revision`. Does not block.
    pub(super) fn append(&self, revision: u64, changes: &[Arc<Change>]) {
        let mut journal = self.journal.lock();
        if *journal.span().end() == revision {
            return;
        }
        journal.append(revision, changes);
        drop(journal);
        if !self.by_handle.lock().is_empty() {
            self.waker.request();
        }
    }

    /// Returns the changes after the `since` of a request. [`abi::WATCH`] lists the errors.
    pub(super) fn history(&self, since: u64) -> Result<History, Errno> {
        let journal = self.journal.lock();
        let (oldest, newest) = journal.span().into_inner();
        let since = match since {
            abi::SINCE_NOW => newest,
            abi::SINCE_OLDEST => oldest,
            since if since > newest => return Err(Errno::OVERFLOW),
            since => since,
        };
        let changes = journal.after(since).ok_or(Errno::RANGE)?.cloned().collect();
        Ok(History { since, newest, changes })
    }

    pub(super) fn insert(self: &Arc<Self>, fh: u64, filter: Filter, since: u64) -> Result<(), Errno> {
        self.start_waker()?;
        let mut watches = self.by_handle.lock();
        if watches.contains_key(&fh) {
            return Err(Errno::BUSY);
        }
        let of_user = watches.values().filter(|watch| watch.filter.uid() == filter.uid()).count();
        if watches.len() >= WATCHES_MAX || of_user >= USER_WATCHES_MAX {
            return Err(Errno::NOSPC);
        }
        let cursor = Cursor { revision: since, notifier: None, is_announced: false };
        watches.insert(fh, Arc::new(Watch { filter, cursor: Mutex::new(cursor) }));
        Ok(())
    }

    fn start_waker(self: &Arc<Self>) -> Result<(), Errno> {
        if self.has_waker.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        let watches = Arc::downgrade(self);
        let wake = move || {
            if let Some(watches) = Weak::upgrade(&watches) {
                watches.wake();
            }
        };
        self.waker.start("fuse-watch", None, wake).map_err(|error| {
            tracing::warn!(%error, "cannot start the thread that wakes watchers");
            self.has_waker.store(false, Ordering::Release);
            Errno::NOMEM
        })
    }

    pub(super) fn remove(&self, fh: u64) {
        self.by_handle.lock().remove(&fh);
    }

    pub(super) fn shutdown(&self) {
        self.waker.stop();
    }

    /// Takes the next event of a watch, or fails with EAGAIN.
    pub(super) fn read(&self, fh: u64) -> Result<WatchEvent, Errno> {
        let watch = self.by_handle.lock().get(&fh).cloned().ok_or(Errno::BADF)?;
        let mut cursor = watch.cursor.lock();
        cursor.is_announced = false;
        let event = self.peek(&watch.filter, &mut cursor).ok_or(Errno::AGAIN)?.to_abi();
        cursor.revision = event.revision;
        if event.kind == abi::event_kind::GAP {
            self.gaps.increment();
        }
        Ok(event)
    }

    /// Returns whether a watch has an event, or `None` if the handle is not a watch.
    pub(super) fn poll(&self, fh: u64, notifier: Option<PollNotifier>) -> Option<bool> {
        let watch = self.by_handle.lock().get(&fh).cloned()?;
        let mut cursor = watch.cursor.lock();
        if notifier.is_some() {
            cursor.notifier = notifier;
        }
        cursor.is_announced = false;
        Some(self.peek(&watch.filter, &mut cursor).is_some())
    }

    fn wake(&self) {
        let watches: Vec<_> = self.by_handle.lock().values().cloned().collect();
        for watch in watches {
            let mut cursor = watch.cursor.lock();
            if cursor.is_announced || self.peek(&watch.filter, &mut cursor).is_none() {
                continue;
            }
            cursor.is_announced = true;
            if let Some(Err(error)) = cursor.notifier.clone().map(PollNotifier::notify) {
                tracing::debug!(%error, "failed to wake a watcher");
            }
        }
    }

    /// Moves a cursor to just before its next event, and returns that.
    fn peek(&self, filter: &Filter, cursor: &mut Cursor) -> Option<Event> {
        loop {
            // The cluster lock's holder needs the journal, so it stays unlocked while a change is examined.
            let change = {
                let journal = self.journal.lock();
                match journal.after(cursor.revision) {
                    Some(mut changes) => Arc::clone(changes.next()?),
                    // The reader must list the tree again, after which older events would only mislead it.
                    None => return Some(Event::gap(*journal.span().end())),
                }
            };
            if let Some(event) = filter.event(cursor.revision + 1, &change) {
                return Some(event);
            }
            cursor.revision += 1;
        }
    }
}
