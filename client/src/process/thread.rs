//! What each thread remembers: its identity in the mappings that it has used last, and the locks that it
//! holds, so that it can abandon them when it exits.

use std::cell::{Cell, RefCell};
use std::mem::ManuallyDrop;

use crate::error::Error;
use crate::mapping::table::{self, Range};
use crate::primitives::{Robustness, Share, ThreadId};

/// Mappings per thread in which a lock operation needs no lookup.
const CACHED_MAX: usize = 4;

/// The location of a lock. Places are equal regardless of where the file is mapped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    /// The secret of the file's key.
    pub(crate) file: u64,
    pub(crate) offset: u64,
    pub(crate) address: usize,
}

impl PartialEq for Place {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.file == other.file && self.offset == other.offset
    }
}

/// Releases a read lock at an address in a range. It stands for the lock's type, whose size varies.
pub(crate) type ReleaseShared = unsafe fn(usize, Range, Share) -> Result<(), Error>;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Hold {
    Exclusive(Robustness),
    Shared { share: Share, depth: usize, release: ReleaseShared },
}

#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) place: Place,
    pub(crate) hold: Hold,
}

/// A mapping, and the thread's identity in its file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cached {
    /// The version of the mapping table when the entry was made.
    pub(crate) version: u64,
    pub(crate) range: Range,
    pub(crate) me: ThreadId,
}

impl Cached {
    #[inline]
    pub(crate) fn place(&self, address: usize) -> Place {
        Place { file: self.range.file.key.secret, offset: self.range.offset_of(address), address }
    }
}

/// It has no destructor, because destructors of the main thread run before atexit handlers, which may unlock.
pub(crate) struct Thread {
    /// Most recent first.
    cache: [Cell<Option<Cached>>; CACHED_MAX],
    held: RefCell<ManuallyDrop<Vec<Held>>>,
}

thread_local! {
    pub(crate) static THREAD: Thread = const {
        Thread {
            cache: [const { Cell::new(None) }; CACHED_MAX],
            held: RefCell::new(ManuallyDrop::new(Vec::new())),
        }
    };
}

impl Thread {
    #[inline]
    pub(crate) fn cached(&self, address: usize) -> Option<Cached> {
        let version = table::version();
        let matches = |entry: &Cached| {
            entry.version == version && (entry.range.start..entry.range.end).contains(&address)
        };
        self.cache.iter().find_map(|entry| entry.get().filter(matches))
    }

    /// Puts an entry first, and evicts the oldest one if the cache is full.
    pub(crate) fn add_to_cache(&self, entry: Cached) {
        let mut newer = Some(entry);
        for slot in &self.cache {
            newer = slot.replace(newer);
        }
    }

    pub(crate) fn is_cache_full(&self) -> bool {
        self.cache[CACHED_MAX - 1].get().is_some()
    }

    #[inline]
    pub(crate) fn push(&self, place: Place, hold: Hold) {
        self.held.borrow_mut().push(Held { place, hold });
    }

    #[inline]
    pub(crate) fn pop(&self, place: Place) -> Option<Hold> {
        let mut held = self.held.borrow_mut();
        // Locks are usually released in reverse order, and the last one needs no copying.
        let index = held.iter().rposition(|held| held.place == place)?;
        let removed = if index + 1 == held.len() { held.pop()? } else { held.swap_remove(index) };
        Some(removed.hold)
    }

    pub(crate) fn get(&self, place: Place) -> Option<Hold> {
        self.held.borrow().iter().rfind(|held| held.place == place).map(|held| held.hold)
    }

    pub(crate) fn take_all(&self) -> Vec<Held> {
        std::mem::take(&mut **self.held.borrow_mut())
    }

    /// Returns whether the thread holds a lock in the file whose key has this secret.
    pub(super) fn holds_lock_in(&self, file: u64) -> bool {
        self.held.borrow().iter().any(|held| held.place.file == file)
    }

    pub(super) fn forget_in_child(&self) {
        for entry in &self.cache {
            entry.set(None);
        }
        self.held.borrow_mut().clear();
    }
}
