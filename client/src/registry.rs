//! Process-wide state: mappings, locks and daemon sessions. A forked child keeps only the mappings.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::attach::Why;
use crate::barriers;
use crate::descriptor::Descriptor;
use crate::error::Error;
use crate::inherit::Inheritance;
use crate::locks::Mode;
use crate::mapping;
use crate::session::Session;
use crate::sys::{self, AtFork};

/// A mapping created by `scifs_map` or `scifs_map_at`.
#[derive(Debug)]
pub(crate) struct Mapping {
    pub(crate) path: PathBuf,
    pub(crate) address: usize,
    pub(crate) length: usize,
    /// File offset of `address`.
    pub(crate) offset: u64,
    pub(crate) file: Arc<Descriptor>,
    pub(crate) protection: i32,
    pub(crate) backend: Backend,
    pub(crate) is_lazy: bool,
    /// Creation order. The oldest mapping determines the default mount.
    pub(crate) number: u64,
}

/// How a mapping's faults are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backend {
    Userfault {
        /// Forked children inherit the mapping.
        is_inherited: bool,
    },
    Kernel(Why),
}

impl Mapping {
    pub(crate) fn writable(&self) -> bool {
        self.protection & libc::PROT_WRITE != 0
    }

    /// Returns the reason for falling back to the FUSE path, if any.
    pub(crate) fn by_kernel(&self) -> Option<Why> {
        match self.backend {
            Backend::Userfault { .. } => None,
            Backend::Kernel(why) => Some(why),
        }
    }
}

/// A lock held by this process. It owns its open file description, so closing that affects no other lock.
#[derive(Debug)]
pub(crate) struct HeldLock {
    pub(crate) address: usize,
    pub(crate) length: usize,
    pub(crate) mode: Mode,
    /// File offset of `address`.
    pub(crate) offset: u64,
    pub(crate) mapping: usize,
    pub(crate) file: Descriptor,
}

#[derive(Debug, Default)]
pub(crate) struct Registry {
    /// Keyed by start address.
    pub(crate) mappings: BTreeMap<usize, Arc<Mapping>>,
    pub(crate) held: Vec<HeldLock>,
    /// Idle lock descriptors with their mapping's address. Cached because an open costs as much as a lock.
    pub(crate) spare: Vec<(usize, Descriptor)>,
    /// Descriptors in an ongoing lock or unlock call. A forked child must close its duplicates, which would
    /// otherwise keep those locks alive.
    pub(crate) busy: Vec<RawFd>,
    /// The control files through which this process participates in barriers, one per mount.
    pub(crate) barrier_files: Vec<Arc<Descriptor>>,
    pub(crate) mappings_created: u64,
}

impl Registry {
    /// Returns the mapping that contains the whole range.
    pub(crate) fn containing(&self, address: usize, length: usize) -> Result<Arc<Mapping>, Error> {
        let not_mapped = Error::NotMapped { address };
        let Some((_, mapping)) = self.mappings.range(..=address).next_back() else { return Err(not_mapped) };
        let end = mapping.address + mapping.length;
        match address.checked_add(length) {
            Some(range_end) if range_end <= end && address < end => Ok(Arc::clone(mapping)),
            _ => Err(not_mapped),
        }
    }
}

static REGISTRY: Mutex<Registry> = Mutex::new(Registry {
    mappings: BTreeMap::new(),
    held: Vec::new(),
    spare: Vec::new(),
    busy: Vec::new(),
    barrier_files: Vec::new(),
    mappings_created: 0,
});
static SESSIONS: Mutex<Vec<Session>> = Mutex::new(Vec::new());

/// Locks the registry. Must not be held while waiting for another process.
pub(crate) fn registry() -> MutexGuard<'static, Registry> {
    init();
    REGISTRY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Locks the sessions, one per daemon. Held across requests, which time out. Lock this before [`registry`].
pub(crate) fn sessions() -> MutexGuard<'static, Vec<Session>> {
    init();
    SESSIONS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Installs the fork handlers. Idempotent.
pub fn init() {
    sys::set_handlers(AtFork { prepare: before_fork, parent: || drop(take_fork_guards()), child: in_child });
    sys::init();
}

type Guards = (MutexGuard<'static, Vec<Session>>, MutexGuard<'static, Registry>, Inheritance, ReentryGuard);

thread_local! {
    static FORK_GUARDS: RefCell<Option<Guards>> = const { RefCell::new(None) };
    static IN_MMAP: Cell<bool> = const { Cell::new(false) };
}

/// Marks this thread as creating a mapping or forking, during which it may hold the locks above.
pub(crate) struct ReentryGuard;

/// Returns `None` on re-entry from a signal handler, which would otherwise deadlock.
pub(crate) fn enter() -> Option<ReentryGuard> {
    // Construct the guard only on success, because dropping one clears the flag.
    if IN_MMAP.replace(true) { None } else { Some(ReentryGuard) }
}

impl Drop for ReentryGuard {
    fn drop(&mut self) {
        IN_MMAP.set(false);
    }
}

fn before_fork() {
    let Some(reentry) = enter() else { return };
    let mut sessions = sessions();
    let inheritance = Inheritance::prepare(&mut sessions);
    let guards = (sessions, registry(), inheritance, reentry);
    // Thread-local storage is unavailable during thread exit, so such a fork runs without the locks.
    let _ = FORK_GUARDS.try_with(|slot| slot.replace(Some(guards)));
}

fn take_fork_guards() -> Option<Guards> {
    FORK_GUARDS.try_with(RefCell::take).ok().flatten()
}

fn in_child() {
    let Some((mut sessions, mut registry, inheritance, reentry)) = take_fork_guards() else { return };
    sessions.clear();
    inheritance.restore(&mut sessions);
    // Closing the child's duplicates does not release the parent's locks.
    registry.held.clear();
    registry.spare.clear();
    registry.busy.drain(..).for_each(sys::close_inherited);
    registry.barrier_files.drain(..).for_each(barriers::close_in_child);
    let lost = registry
        .mappings
        .values()
        .filter(|mapping| mapping.backend == Backend::Userfault { is_inherited: false });
    let lost: Vec<_> = lost.cloned().collect();
    drop((sessions, registry, reentry));
    for mapping in lost {
        mapping::remap_in_child(&mapping);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_reentry_leaves_the_guard_in_effect() {
        let outer = enter().unwrap();
        assert!(enter().is_none());
        assert!(enter().is_none());
        drop(outer);
        assert!(enter().is_some());
    }
}
