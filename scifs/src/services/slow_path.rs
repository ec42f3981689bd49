//! The local threads that have lately faulted on plain mappings, for `scifs top` and `scifs hot`.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use scifs_control::reports::sample::SlowMapping;
use scios::Nanos;

use crate::namespace::Inode;
use crate::pager::{CacheTraffic, File};
use crate::vm::process_of;

/// Further threads are not recorded until others have become idle.
const THREADS_MAX: usize = 1024;
const IDLE_MAX: Duration = Duration::from_secs(60);
/// How often a full table is searched for idle threads.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Fewer unchanged pages than this may be due to readahead.
const UNCHANGED_PAGES_MIN: u32 = 64;

#[derive(Debug, Default)]
pub struct SlowPath(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    /// By TID and file.
    threads: FxHashMap<(u32, Inode), Activity>,
    expired_at: Nanos,
}

#[derive(Debug)]
struct Activity {
    pid: u32,
    faults: u64,
    last_fault: Nanos,
    file: Weak<File>,
    /// The file's counts at the first fault.
    traffic_before: CacheTraffic,
}

impl SlowPath {
    /// Records a fault of a thread that is still waiting for it, so that its TID is valid.
    pub(crate) fn on_fault(&self, thread: u32, file: &Arc<File>, now: Nanos) {
        let key = (thread, file.inode());
        let mut table = self.0.lock();
        if let Some(activity) = table.threads.get_mut(&key)
            && now.since(activity.last_fault) <= IDLE_MAX
        {
            activity.faults += 1;
            activity.last_fault = now;
            return;
        }
        if now.since(table.expired_at) >= EXPIRY_INTERVAL {
            table.expire(now);
        }
        if table.threads.len() < THREADS_MAX {
            let activity = Activity {
                pid: process_of(thread).unwrap_or(0),
                faults: 1,
                last_fault: now,
                file: Arc::downgrade(file),
                traffic_before: file.kernel().cache_traffic(),
            };
            table.threads.insert(key, activity);
        }
    }

    /// Returns up to `max` mappings, those with the most faults first.
    pub fn list(&self, max: usize, now: Nanos) -> Vec<SlowMapping> {
        let mut table = self.0.lock();
        table.expire(now);
        let mut mappings = BTreeMap::new();
        for (&(_, inode), activity) in &table.threads {
            let pid = activity.pid;
            let idle_seconds = now.since(activity.last_fault).as_secs();
            let unused = SlowMapping { inode, pid, faults: 0, idle_seconds, excludes_readers: false };
            let mapping = mappings.entry((pid, inode)).or_insert(unused);
            mapping.faults += activity.faults;
            mapping.idle_seconds = mapping.idle_seconds.min(idle_seconds);
            mapping.excludes_readers |= activity.excludes_readers();
        }
        let mut mappings: Vec<_> = mappings.into_values().collect();
        mappings.sort_by_key(|mapping| std::cmp::Reverse(mapping.faults));
        mappings.truncate(max);
        mappings
    }
}

impl Table {
    fn expire(&mut self, now: Nanos) {
        self.threads.retain(|_, activity| now.since(activity.last_fault) <= IDLE_MAX);
        self.expired_at = now;
    }
}

impl Activity {
    fn excludes_readers(&self) -> bool {
        let Some(file) = self.file.upgrade() else { return false };
        let traffic = file.kernel().cache_traffic();
        let surrendered = traffic.surrendered.wrapping_sub(self.traffic_before.surrendered);
        let changed = traffic.written_back.wrapping_sub(self.traffic_before.written_back);
        let unchanged = surrendered.saturating_sub(changed);
        unchanged >= UNCHANGED_PAGES_MIN && unchanged > changed
    }
}
