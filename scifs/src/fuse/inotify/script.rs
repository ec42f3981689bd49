//! What the file system tells the thread that replays a change: the names as they were before it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use parking_lot::Mutex;
use rustc_hash::{FxHashMap, FxHashSet};
use rustix::io::Errno;

use super::backlog::Exposure;
use super::replay::Name;
use crate::namespace::limits::INODE_MAX;
use crate::namespace::{Component, Inode, Kind};
use crate::services::Done;

/// The number of every *stand-in*: an inode that exists only for a replay. The kernel applies some replies
/// without checking whether they are outdated, and they must not reach a real inode.
pub(crate) const STAND_IN: Inode = INODE_MAX - 1;

/// Fails the lookup of a replay. After any other error but EINTR, the kernel would unhash the dentry.
pub(crate) const REFUSED: Errno = Errno::NOMEM;

/// The answer to one lookup.
pub(super) struct Line {
    pub(super) name: Name,
    pub(super) occupant: Option<Component>,
    /// The call creates, removes or renames this entry.
    pub(super) is_changed: bool,
}

impl Line {
    fn contradicts(&self, name: &Name, exposure: Exposure) -> bool {
        let has_inode = self.occupant.as_ref().is_some_and(|occupant| occupant.inode == exposure.inode);
        if self.name == *name { self.is_changed || !has_inode } else { has_inode && exposure.is_directory }
    }
}

#[derive(Default)]
pub(crate) struct Script {
    /// The TID of the replaying thread during a call, and otherwise 0.
    thread: AtomicU32,
    /// Set by each request of that thread.
    was_recognized: Arc<AtomicBool>,
    stand_ins: AtomicU32,
    state: Mutex<State>,
    /// The files that execve(2) has opened, by handle. Locked after `state`.
    programs: Mutex<FxHashMap<u64, Inode>>,
}

#[derive(Default)]
struct State {
    lines: Vec<Line>,
    /// A process has been told something that contradicts the lines, so the call must not go on.
    is_outdated: bool,
    /// The names that the call has looked up in order to change them, with their directories locked.
    locked_names: Vec<Name>,
    /// The threads that have been made to repeat a lookup of one of those.
    repeaters: FxHashSet<u32>,
    /// The file whose size the kernel is about to take from the reply to a replayed SETATTR.
    resized: Option<Inode>,
    /// The file that the replay may open for writing, during which execve(2) would fail with ETXTBSY.
    written: Option<Inode>,
    /// The replies to the opens that must wait for either.
    parked: Vec<Done>,
}

impl Script {
    /// Sets the answers for the next call.
    pub(super) fn set_lines(&self, lines: Vec<Line>) {
        let mut state = self.state.lock();
        state.lines = lines;
        state.is_outdated = false;
    }

    pub(super) fn on_exposure(&self, name: &Name, exposure: Exposure) {
        let mut state = self.state.lock();
        state.is_outdated |= state.lines.iter().any(|line| line.contradicts(name, exposure));
    }

    /// Answers the requests of `thread` from the lines while `call` runs.
    pub(super) fn play<T>(&self, thread: u32, call: impl FnOnce() -> T) -> T {
        self.thread.store(thread, Ordering::SeqCst);
        let result = call();
        self.thread.store(0, Ordering::SeqCst);
        let State { parked, .. } = std::mem::take(&mut *self.state.lock());
        for reply in parked {
            reply();
        }
        result
    }

    /// Returns whether a request comes from the replay. Such a request must never change anything.
    pub(crate) fn is_replay(&self, pid: u32) -> bool {
        // The kernel reports 0 for processes outside the mount's PID namespace.
        let is_replay = pid != 0 && pid == self.thread.load(Ordering::SeqCst);
        if is_replay {
            self.was_recognized.store(true, Ordering::SeqCst);
        }
        is_replay
    }

    pub(super) fn recognition_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.was_recognized)
    }

    pub(crate) fn look_up(&self, parent: Inode, name: &[u8]) -> Result<Component, Errno> {
        self.check_current()?;
        let state = &mut *self.state.lock();
        let line = state.lines.iter().rfind(|line| line.name.is(parent, name));
        let line = line.filter(|_| !state.is_outdated).ok_or(REFUSED)?;
        if line.is_changed {
            state.locked_names.push(line.name.clone());
        }
        line.occupant.clone().ok_or(Errno::NOENT)
    }

    /// Fails if the call must not go on.
    pub(crate) fn check_current(&self) -> Result<(), Errno> {
        let mut state = self.state.lock();
        if state.is_outdated {
            state.locked_names.clear();
            return Err(REFUSED);
        }
        Ok(())
    }

    /// Must precede the reply that completes a change of names, after which the kernel unlocks the directory.
    pub(crate) fn end_change(&self) {
        self.state.lock().locked_names.clear();
    }

    /// Returns whether a thread's lookup would confirm a dentry that the replay is about to unhash. If the
    /// lookup fails instead, the kernel repeats it once the replay has unlocked the directory.
    pub(super) fn must_repeat_lookup(&self, parent: Inode, name: &[u8], thread: u32) -> bool {
        let mut state = self.state.lock();
        // A call that has failed has unlocked the directory unnoticed. The kernel then forgives one ESTALE.
        state.locked_names.iter().any(|locked| locked.is(parent, name)) && state.repeaters.insert(thread)
    }

    pub(crate) fn find(&self, inode: Inode) -> Option<Component> {
        let state = self.state.lock();
        state
            .lines
            .iter()
            .filter_map(|line| line.occupant.as_ref())
            .rfind(|file| file.inode == inode)
            .cloned()
    }

    /// Returns a number that distinguishes a new stand-in from those that the kernel may still cache.
    pub(crate) fn next_stand_in(&self) -> u32 {
        self.stand_ins.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns whether a replayed SETATTR may succeed, and if so holds back the opens of the file until the
    /// call is over. An outdated size in its reply would make the kernel discard the dirty pages past it.
    pub(crate) fn begin_setattr(&self, inode: Inode, is_open: impl FnOnce() -> bool) -> bool {
        let mut state = self.state.lock();
        if is_open() {
            return false;
        }
        state.resized = Some(inode);
        true
    }

    /// Returns whether the next call may open a file for writing, and if so keeps it from being executed until
    /// that call is over.
    pub(super) fn begin_writing(&self, inode: Inode) -> bool {
        let mut state = self.state.lock();
        if self.programs.lock().values().any(|program| *program == inode) {
            return false;
        }
        state.written = Some(inode);
        true
    }

    pub(crate) fn on_release(&self, fh: u64) {
        self.programs.lock().remove(&fh);
    }

    /// Sends the reply to an open, which must already count as one, as soon as that is safe. `program` is its
    /// handle if it comes from execve(2).
    pub(crate) fn finish_open(
        &self,
        inode: Inode,
        program: Option<u64>,
        reply: impl FnOnce() + Send + 'static,
    ) {
        let mut state = self.state.lock();
        if let Some(fh) = program {
            self.programs.lock().insert(fh, inode);
        }
        if state.resized == Some(inode) || (program.is_some() && state.written == Some(inode)) {
            state.parked.push(Box::new(reply));
        } else {
            drop(state);
            reply();
        }
    }
}

/// Returns a stand-in with the name and the permissions of a file.
pub(super) fn stand_in(file: &Component) -> Component {
    let kind = if file.kind == Kind::Directory { Kind::Directory } else { Kind::File };
    Component { inode: STAND_IN, kind, links: 1, ..file.clone() }
}
