//! The changes that wait to be replayed, and what local processes have meanwhile learned about their names.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use rustc_hash::{FxHashMap, FxHashSet};

use super::replay::{Action, Entry, Loss, Name, Replay};
use crate::fuse::limits::{DIRECTORY_REPLAYS_MAX, REPLAYS_MAX};
use crate::namespace::Inode;

/// Exceeds the time from a lookup to the open that follows it.
const OPEN_DELAY_MAX: Duration = Duration::from_millis(100);

/// An inode that the kernel has been given for a name, so that a process may be using that dentry.
#[derive(Clone, Copy)]
pub(super) struct Exposure {
    pub(super) inode: Inode,
    pub(super) is_directory: bool,
}

#[derive(Clone)]
pub(super) struct Queued {
    pub(super) replay: Replay,
    pub(super) arrived: Instant,
}

/// Replays are numbered in their order. One stays at the front of the queue until it is finished.
#[derive(Default)]
pub(super) struct Backlog {
    queue: VecDeque<Queued>,
    /// The number of the replay at the front.
    first: u64,
    /// How often each directory is the parent of a queued entry.
    parents: FxHashMap<Inode, usize>,
    names: FxHashMap<Name, QueuedName>,
    departures: FxHashMap<Inode, Departures>,
    /// The files and their directories for which a modification is queued and has not begun.
    modified: FxHashSet<(Inode, Inode)>,
    /// The lookups of queued names that an open may still follow.
    lookups: Vec<Lookup>,
    /// Has only directories that exist, which bounds it.
    losses: BTreeMap<Inode, Loss>,
}

#[derive(Default)]
struct QueuedName {
    replays: usize,
    exposure: Option<Exposure>,
    /// The exposure has overtaken the replays below this number.
    overtaken: u64,
}

/// The names that one directory loses in the queued replays.
#[derive(Default)]
struct Departures {
    entries: VecDeque<(u64, Entry)>,
    /// An exposure of the directory, under any name, has overtaken the replays below this number.
    overtaken: u64,
}

struct Lookup {
    thread: u32,
    inode: Inode,
    time: Instant,
}

impl Backlog {
    fn end(&self) -> u64 {
        self.first + self.queue.len() as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.losses.is_empty()
    }

    /// Queues a replay. Returns false, and records the loss, if there is no room.
    pub(super) fn push(&mut self, replay: Replay) -> bool {
        let modified = modified_file(&replay);
        if modified.is_some_and(|file| self.modified.contains(&file)) {
            return true;
        }
        let is_full = |entry: &Entry| self.parents.get(&entry.parent) >= Some(&DIRECTORY_REPLAYS_MAX);
        if self.queue.len() >= REPLAYS_MAX || replay.entries().any(is_full) {
            for entry in replay.entries() {
                self.add_loss(entry.parent, Loss::Any);
            }
            return false;
        }
        self.modified.extend(modified);
        for entry in replay.entries() {
            *self.parents.entry(entry.parent).or_default() += 1;
            self.names.entry(entry.name()).or_default().replays += 1;
        }
        let number = self.end();
        for entry in replay.departures() {
            self.departures.entry(entry.file.inode).or_default().entries.push_back((number, entry.clone()));
        }
        self.queue.push_back(Queued { replay, arrived: Instant::now() });
        true
    }

    /// Returns the next replay.
    pub(super) fn begin(&mut self) -> Option<Queued> {
        let queued = self.queue.front()?.clone();
        if let Some(file) = modified_file(&queued.replay) {
            self.modified.remove(&file);
        }
        Some(queued)
    }

    /// Removes the replay that has begun.
    pub(super) fn finish(&mut self) {
        let Some(Queued { replay, .. }) = self.queue.pop_front() else { return };
        self.first += 1;
        for entry in replay.entries() {
            let count = self.parents.entry(entry.parent).or_default();
            *count -= 1;
            if *count == 0 {
                self.parents.remove(&entry.parent);
            }
            let name = self.names.entry(entry.name()).or_default();
            name.replays -= 1;
            if name.replays == 0 {
                self.names.remove(&entry.name());
            }
        }
        for entry in replay.departures() {
            let departures = self.departures.entry(entry.file.inode).or_default();
            departures.entries.pop_front();
            if departures.entries.is_empty() {
                self.departures.remove(&entry.file.inode);
            }
        }
        if self.is_empty() {
            debug_assert!(self.parents.is_empty() && self.names.is_empty() && self.departures.is_empty());
            // The tables would otherwise keep the memory of the largest burst.
            *self = Self::default();
        }
    }

    pub(super) fn add_loss(&mut self, directory: Inode, loss: Loss) {
        let recorded = self.losses.entry(directory).or_insert(loss);
        *recorded = loss.max(*recorded);
    }

    pub(super) fn forget_loss(&mut self, directory: Inode) {
        self.losses.remove(&directory);
    }

    pub(super) fn take_losses(&mut self) -> BTreeMap<Inode, Loss> {
        std::mem::take(&mut self.losses)
    }

    pub(super) fn has_replays_in(&self, directory: Inode) -> bool {
        self.parents.contains_key(&directory)
    }

    /// Records that a thread has found an inode under a name. Thread 0 stands for any that is not known.
    pub(super) fn expose(&mut self, name: &Name, exposure: Exposure, thread: u32) {
        self.end_lookup(thread);
        let end = self.end();
        let inode = exposure.inode;
        if let Some(departures) = self.departures.get_mut(&inode) {
            departures.overtaken = end;
        }
        if let Some(queued) = self.names.get_mut(name) {
            queued.exposure = Some(exposure);
            queued.overtaken = end;
            let time = Instant::now();
            self.lookups.retain(|lookup| time - lookup.time < OPEN_DELAY_MAX);
            self.lookups.push(Lookup { thread, inode, time });
        }
    }

    /// Records that the last lookup of a thread leads to no further open.
    pub(super) fn end_lookup(&mut self, thread: u32) {
        if thread != 0 {
            self.lookups.retain(|lookup| lookup.thread != thread);
        }
    }

    pub(super) fn may_be_opening(&self, inode: Inode) -> bool {
        self.lookups.iter().any(|lookup| lookup.inode == inode && lookup.time.elapsed() < OPEN_DELAY_MAX)
    }

    /// Returns what the kernel has been given for a name since the change at the front of the queue.
    pub(super) fn exposure(&self, name: &Name) -> Option<Exposure> {
        self.names.get(name).filter(|name| name.overtaken > self.first)?.exposure
    }

    /// Returns the entry that a directory loses next, unless the kernel already knows a later one.
    pub(super) fn next_departure(&self, directory: Inode) -> Option<&Entry> {
        let departures = self.departures.get(&directory)?;
        let (number, entry) = departures.entries.front()?;
        (*number >= departures.overtaken).then_some(entry)
    }

    pub(super) fn last_departure(&self, directory: Inode) -> Option<&Entry> {
        self.departures.get(&directory)?.entries.back().map(|(_, entry)| entry)
    }
}

fn modified_file(replay: &Replay) -> Option<(Inode, Inode)> {
    matches!(replay.action, Action::Modify).then_some((replay.entry.file.inode, replay.entry.parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_becomes_a_loss_and_leaves_room_for_other_directories() {
        let creation_in = |directory| Replay::of_loss(directory, Loss::Any).remove(0);
        let mut backlog = Backlog::default();
        let burst = creation_in(2);
        for _ in 0..DIRECTORY_REPLAYS_MAX {
            assert!(backlog.push(burst.clone()));
        }
        assert!(!backlog.push(burst));
        assert!(backlog.push(creation_in(3)));
        assert_eq!(backlog.take_losses(), BTreeMap::from([(2, Loss::Any)]));
        while backlog.begin().is_some() {
            backlog.finish();
        }
        assert!(backlog.is_empty());
    }
}
