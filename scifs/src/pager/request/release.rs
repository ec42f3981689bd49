//! Tracks this node's unacked diffs and the releases that wait for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use scios::sync::{Condvar, Mutex, MutexGuard};

use super::early_diffs::EarlyDiffs;
use crate::coherence::Token;
use crate::pager::error::PagerError;
use crate::pager::file::File;
use crate::pager::limits::UNACKED_DIFFS_MAX;

/// What to do once the earlier writes of this node have reached all copies.
pub(crate) enum Release {
    /// Complete a request. It fails if any diff has been lost since the previous request.
    Request(Box<dyn FnOnce(Result<(), PagerError>) + Send>),
    /// Continue work of the pager. This is dropped if the membership ends.
    Internal(Box<dyn FnOnce() + Send>),
}

#[derive(Default)]
pub(crate) struct Releases {
    /// The number of twins, unacked diffs and cached files. A release has nothing to do while it is zero.
    unflushed: Arc<AtomicUsize>,
    state: Mutex<State>,
    window_open: Condvar,
    early_diffs: EarlyDiffs,
}

#[derive(Default)]
struct State {
    /// The number of releases so far. A diff's token is the value at the time of its submission.
    round: u64,
    /// The number of unacked diffs of each round.
    unacked: BTreeMap<u64, usize>,
    /// The releases that have not completed, by the round in which they began.
    waiting: BTreeMap<u64, Waiting>,
    /// The files with pages that the kernel may have dirtied in a shared copy.
    cached_files: BTreeMap<u64, CachedFile>,
    /// The lost diffs that no request has reported. They count as unflushed, so that the next one does.
    errors: usize,
    has_ended: bool,
    /// The files with writes that were still unflushed when the membership ended.
    abandoned: BTreeSet<u64>,
}

struct CachedFile {
    file: Arc<File>,
    /// The latest round in which the page cache got write access.
    round: u64,
}

struct Waiting {
    release: Release,
    /// The last round whose diffs it waits for, once they are all submitted.
    last_round: Option<u64>,
}

impl Releases {
    pub(crate) fn unflushed(&self) -> &Arc<AtomicUsize> {
        &self.unflushed
    }

    pub(crate) fn early_diffs(&self) -> &EarlyDiffs {
        &self.early_diffs
    }

    pub(crate) fn count(&self) -> usize {
        self.unflushed.load(Ordering::SeqCst)
    }

    pub(crate) fn on_twin_created(&self) {
        self.unflushed.fetch_add(1, Ordering::SeqCst);
    }

    /// Records that twins are gone. Their last diffs must have been recorded first.
    pub(crate) fn on_twins_dropped(&self, count: usize) {
        self.unflushed.fetch_sub(count, Ordering::SeqCst);
    }

    /// Records that the page cache got write access to a shared copy.
    pub(crate) fn on_cached(&self, file: &Arc<File>) {
        let mut state = self.state.lock();
        let cached = CachedFile { file: Arc::clone(file), round: state.round };
        if state.cached_files.insert(file.inode(), cached).is_none() {
            self.unflushed.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Returns the files whose dirty pages a release must have the kernel write back.
    pub(crate) fn cached_files(&self) -> Vec<Arc<File>> {
        self.state.lock().cached_files.values().map(|cached| Arc::clone(&cached.file)).collect()
    }

    /// Records new diffs and returns their token.
    pub(crate) fn on_diffs_submitted(&self, count: usize) -> Token {
        self.unflushed.fetch_add(count, Ordering::SeqCst);
        let mut state = self.state.lock();
        let round = state.round;
        *state.unacked.entry(round).or_default() += count;
        Token(round)
    }

    /// Records acked diffs, and completes the releases that waited for them. The caller must hold no lock.
    pub(crate) fn on_diffs_done(&self, tokens: &[Token], lost: usize) {
        let mut state = self.state.lock();
        for same in tokens.chunk_by(PartialEq::eq) {
            let round = same[0].0;
            let left = state.unacked.remove(&round).unwrap_or(0).saturating_sub(same.len());
            if left > 0 {
                state.unacked.insert(round, left);
            }
        }
        state.errors += lost;
        self.unflushed.fetch_sub(tokens.len() - lost, Ordering::SeqCst);
        self.window_open.notify_all();
        self.complete(state);
    }

    /// Registers a release. A scan of the twins must follow.
    pub(crate) fn begin(&self, release: Release) {
        let mut state = self.state.lock();
        if state.has_ended {
            drop(state);
            release.fail();
            return;
        }
        state.round += 1;
        let round = state.round;
        state.waiting.insert(round, Waiting { release, last_round: None });
    }

    /// Returns the round of the newest release that is still waiting for a scan of the twins.
    pub(crate) fn begin_scan(&self) -> Option<u64> {
        let state = self.state.lock();
        state.waiting.iter().rfind(|(_, waiting)| waiting.last_round.is_none()).map(|(round, _)| *round)
    }

    /// Makes the releases up to `newest` wait for the diffs submitted so far. The caller must hold no lock.
    /// `closed` are the cached files that had no writers when the scan began.
    pub(crate) fn end_scan(&self, newest: u64, closed: &[Arc<File>]) {
        let mut state = self.state.lock();
        for file in closed {
            // A new writer may have dirtied pages during the scan, and may even have closed the file again.
            let is_unused = state.cached_files.get(&file.inode()).is_some_and(|cached| cached.round < newest);
            if is_unused && !file.has_writers() {
                state.cached_files.remove(&file.inode());
                self.unflushed.fetch_sub(1, Ordering::SeqCst);
            }
        }
        // Later diffs belong to a new round, so that they cannot delay these releases.
        let round = state.round;
        state.round += 1;
        for (_, waiting) in state.waiting.range_mut(..=newest) {
            waiting.last_round.get_or_insert(round);
        }
        self.complete(state);
    }

    /// Completes the releases whose diffs are all acked, after unlocking.
    fn complete(&self, mut state: MutexGuard<'_, State>) {
        let oldest = state.unacked.keys().next().copied().unwrap_or(u64::MAX);
        let is_done = |_: &u64, waiting: &mut Waiting| waiting.last_round.is_some_and(|last| last < oldest);
        let done: Vec<_> =
            state.waiting.extract_if(.., is_done).map(|(_, waiting)| waiting.release).collect();
        let is_reported = done.iter().any(|release| matches!(release, Release::Request(_)));
        let errors = if is_reported { std::mem::take(&mut state.errors) } else { 0 };
        self.unflushed.fetch_sub(errors, Ordering::SeqCst);
        drop(state);
        for release in done {
            match release {
                Release::Request(done) => done(if errors > 0 { Err(PagerError::Lost) } else { Ok(()) }),
                Release::Internal(resume) => resume(),
            }
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.state.lock().waiting.is_empty()
    }

    /// Blocks while too many diffs are in flight.
    pub(crate) fn wait_for_window(&self) {
        let is_full = |state: &mut State| {
            !state.has_ended && state.unacked.values().sum::<usize>() >= UNACKED_DIFFS_MAX
        };
        self.window_open.wait_while(&mut self.state.lock(), is_full);
    }

    /// Fails the waiting requests, because the node has no lease. The caller must hold no lock.
    pub(crate) fn time_out(&self) {
        let is_request = |_: &u64, waiting: &mut Waiting| matches!(waiting.release, Release::Request(_));
        let requests: Vec<_> = self.state.lock().waiting.extract_if(.., is_request).collect();
        for (_, waiting) in requests {
            waiting.release.fail();
        }
    }

    /// Fails all releases from now on. The caller must hold no lock.
    pub(crate) fn end(&self) {
        let mut state = self.state.lock();
        state.has_ended = true;
        let waiting = std::mem::take(&mut state.waiting);
        self.window_open.notify_all();
        drop(state);
        for waiting in waiting.into_values() {
            waiting.release.fail();
        }
    }

    /// Records that writes to a file will never be flushed.
    pub(crate) fn abandon(&self, inode: u64) {
        self.state.lock().abandoned.insert(inode);
    }

    pub(crate) fn take_abandoned(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.state.lock().abandoned)
    }
}

impl Release {
    fn fail(self) {
        if let Self::Request(done) = self {
            done(Err(PagerError::MembershipEnded));
        }
    }
}
