//! Keeps page-cache updates from waiting for a local truncation that waits for them.
//!
//! The kernel blocks the writeback of a file until it has the reply to its truncation, and then drops all
//! cached pages. An invalidation may therefore block until that reply, while the truncation waits until every
//! node has applied the earlier changes of size. During a truncation, updates count as complete at once, and
//! the cache is resynchronized after the reply.

use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use crate::namespace::Inode;
use crate::services::Done;

/// A shared callback that runs at most once.
#[derive(Clone)]
pub(crate) struct Completion(Arc<Mutex<Option<Done>>>);

impl Completion {
    pub(crate) fn new(done: Done) -> Self {
        Self(Arc::new(Mutex::new(Some(done))))
    }

    pub(crate) fn run(&self) {
        let done = self.0.lock().take();
        if let Some(done) = done {
            done();
        }
    }
}

#[derive(Default)]
pub(crate) struct Truncations(Mutex<FxHashMap<Inode, Activity>>);

/// What is in progress for one file. An idle file has no entry.
enum Activity {
    /// The completions of the page-cache updates.
    Updating(Vec<Completion>),
    Truncating {
        count: u32,
        /// A page-cache update was skipped, or completed early.
        has_missed_update: bool,
    },
}

impl Truncations {
    pub(crate) fn is_running(&self, inode: Inode) -> bool {
        matches!(self.0.lock().get(&inode), Some(Activity::Truncating { .. }))
    }

    /// Records a local truncation, and completes the pending page-cache updates early.
    pub(crate) fn begin(&self, inode: Inode) {
        let mut files = self.0.lock();
        let activity = files.entry(inode).or_insert(Activity::Updating(Vec::new()));
        match activity {
            Activity::Truncating { count, .. } => *count += 1,
            Activity::Updating(updates) => {
                let updates = std::mem::take(updates);
                *activity = Activity::Truncating { count: 1, has_missed_update: !updates.is_empty() };
                drop(files);
                for done in updates {
                    done.run();
                }
            }
        }
    }

    /// Ends a truncation. Returns true if it was the last one and the page cache has missed an update.
    pub(crate) fn end(&self, inode: Inode) -> bool {
        let mut files = self.0.lock();
        let Some(Activity::Truncating { count, has_missed_update }) = files.get_mut(&inode) else {
            return false;
        };
        *count -= 1;
        if *count > 0 {
            return false;
        }
        let has_missed_update = *has_missed_update;
        files.remove(&inode);
        has_missed_update
    }

    /// Registers a page-cache update. During a truncation, runs `done` at once and returns false to skip it.
    pub(crate) fn begin_cache_update(&self, inode: Inode, done: &Completion) -> bool {
        let mut files = self.0.lock();
        match files.entry(inode).or_insert(Activity::Updating(Vec::new())) {
            Activity::Updating(updates) => {
                updates.push(done.clone());
                true
            }
            Activity::Truncating { has_missed_update, .. } => {
                *has_missed_update = true;
                drop(files);
                done.run();
                false
            }
        }
    }

    /// Unregisters a page-cache update and runs its completion.
    pub(crate) fn end_cache_update(&self, inode: Inode, done: &Completion) {
        let mut files = self.0.lock();
        if let Some(Activity::Updating(updates)) = files.get_mut(&inode) {
            updates.retain(|other| !Arc::ptr_eq(&other.0, &done.0));
            if updates.is_empty() {
                files.remove(&inode);
            }
        }
        drop(files);
        done.run();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_updates_complete_early_during_a_truncation() {
        let truncations = Truncations::default();
        let (sender, receiver) = crossbeam_channel::unbounded();
        let done = |id: u32| {
            let sender = sender.clone();
            Completion::new(Box::new(move || sender.send(id).unwrap()))
        };
        let before = done(1);
        let during = done(2);
        let after = done(3);
        assert!(truncations.begin_cache_update(7, &before));
        assert!(receiver.try_recv().is_err());
        truncations.begin(7);
        assert!(!truncations.begin_cache_update(7, &during));
        assert_eq!([receiver.try_recv(), receiver.try_recv()], [Ok(1), Ok(2)]);
        assert!(truncations.end(7), "the skipped update must be reported");
        assert!(truncations.begin_cache_update(7, &after));
        truncations.end_cache_update(7, &before);
        assert!(receiver.try_recv().is_err(), "a completion runs only once");
        truncations.end_cache_update(7, &after);
        assert_eq!(receiver.try_recv(), Ok(3));
        assert!(truncations.0.lock().is_empty());
    }
}
