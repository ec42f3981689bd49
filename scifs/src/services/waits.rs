//! Lists the threads that wait on futex words and at barriers, for `scifs top`.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};

use crate::namespace::Inode;
use crate::sync::futex::{BarrierName, FutexWord};
use crate::vm::process_of;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WaitTarget {
    Word(FutexWord),
    /// The barrier for a place in a file.
    Barrier {
        inode: Inode,
        offset: u64,
    },
    Named(BarrierName),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub target: WaitTarget,
    /// The waiting process, or 0 if it is outside the daemon's PID namespace.
    pub pid: u32,
    /// The aligned 64 bits around a futex word when the wait began, and how long ago that was.
    pub value: u64,
    pub age_us: u64,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    target: WaitTarget,
    thread: u32,
    value: u64,
    since: Instant,
}

/// The pending waits, by FUSE request ID.
#[derive(Debug, Default)]
pub struct Waits(Mutex<FxHashMap<u64, Entry>>);

/// Removes a wait from the list when dropped.
pub(crate) struct WaitGuard {
    waits: Arc<Waits>,
    unique: u64,
}

impl Waits {
    pub(crate) fn insert(self: &Arc<Self>, unique: u64, thread: u32, target: WaitTarget) -> WaitGuard {
        self.0.lock().insert(unique, Entry { target, thread, value: 0, since: Instant::now() });
        WaitGuard { waits: Arc::clone(self), unique }
    }

    pub(crate) fn set_value(&self, unique: u64, value: u64) {
        self.0.lock().entry(unique).and_modify(|entry| entry.value = value);
    }

    /// Returns up to `max` waits.
    pub fn list(&self, max: usize) -> Vec<Wait> {
        let entries: Vec<_> = self.0.lock().values().take(max).copied().collect();
        let wait = |Entry { target, thread, value, since }| Wait {
            target,
            pid: process_of(thread).unwrap_or(0),
            value,
            age_us: since.elapsed().as_micros() as u64,
        };
        entries.into_iter().map(wait).collect()
    }
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        self.waits.0.lock().remove(&self.unique);
    }
}
