//! The reclaim thread's work queue: wakeup signals, and the requests that are parked until memory is free.
//!
//! Its lock is a leaf, so any layer may signal the queue, even under a shard lock.

use std::collections::VecDeque;
use std::time::Duration;

use scios::Nanos;
use scios::memory::{Evictor, Memory};
use scios::sync::{Condvar, Mutex};

use super::watermarks::high_watermark;
use crate::coherence::{Mode, PageId};
use crate::pager::limits::{
    PARKED_MAX, READ_PARK_TIMEOUT, WRITE_PARK_TIMEOUT, WRITE_STALL_TIMEOUT, WRITE_TOTAL_TIMEOUT,
};
use crate::pager::request::PageRequest;

/// The interval between reclaim passes while memory is short.
pub(crate) const PASS_INTERVAL: Duration = Duration::from_millis(2);

/// The longest interval between background passes, reached when they free nothing.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Passes on behalf of peers are separated by at least this interval, and by at least this multiple of the
/// previous pass's duration, to limit their CPU use.
const PEER_PASS_INTERVAL: Duration = Duration::from_millis(10);
const PEER_PASS_IDLE_FACTOR: u32 = 4;

/// The outcome of a reclaim pass, which determines how long parked writes keep waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// A deleted file may be about to return its memory.
    Deleting,
    /// Memory was freed or evictions are in flight.
    Evicting,
    /// Nothing is being evicted, but other members have free memory.
    PeersHaveRoom,
    None,
}

/// A request that waits for memory.
pub(crate) struct Parked {
    parked_at: Nanos,
    /// The start of the overall timeout. A request can be parked several times.
    pub(crate) started_at: Nanos,
    pub(crate) page: PageId,
    pub(crate) mode: Mode,
    /// The request is a write, and this node does not know whether the page is a hole.
    pub(crate) may_exist: bool,
    request: PageRequest,
}

impl Parked {
    pub(crate) fn new(
        page: PageId,
        mode: Mode,
        started_at: Nanos,
        may_exist: bool,
        request: PageRequest,
    ) -> Self {
        let parked_at = Nanos::monotonic();
        // Reads need no overall timeout: read copies are evictable, so a read always makes progress.
        let started_at = if request.is_write() || mode == Mode::Write { started_at } else { parked_at };
        Self { parked_at, started_at, page, mode, may_exist, request }
    }

    /// Returns whether the request must fail. Pages have had nowhere to go for the time `full_for`.
    pub(crate) fn has_timed_out(&self, progress: Progress, full_for: Duration, patience: Duration) -> bool {
        let timeout = match (self.mode, progress) {
            // A write must not fail before its page is known to be a hole.
            _ if self.may_exist => READ_PARK_TIMEOUT,
            (Mode::Read, _) => READ_PARK_TIMEOUT,
            (Mode::Write, Progress::Deleting) => WRITE_TOTAL_TIMEOUT,
            (Mode::Write, Progress::Evicting) => WRITE_PARK_TIMEOUT,
            (Mode::Write, Progress::PeersHaveRoom) => WRITE_STALL_TIMEOUT,
            (Mode::Write, Progress::None) => Duration::ZERO,
        };
        let total = self.started_at.elapsed();
        self.parked_at.elapsed().min(full_for) >= timeout
            || total.min(full_for) >= WRITE_TOTAL_TIMEOUT
            || total >= patience
    }
}

/// Rate-limits background reclaim, backing off while it frees nothing.
#[derive(Default)]
struct BackgroundBackoff {
    interval: Duration,
    not_before: Option<Nanos>,
}

/// Rate-limits the passes that make room for pages offered by peers.
#[derive(Default)]
struct PeerDemand {
    pending: bool,
    not_before: Option<Nanos>,
    interval: Duration,
}

#[derive(Default)]
struct State {
    parked: VecDeque<Parked>,
    pass_requested: bool,
    trim_requested: bool,
    background: BackgroundBackoff,
    /// The last pass has left evictions in flight.
    is_reclaiming: bool,
    peers: PeerDemand,
    stopped: bool,
}

/// What the reclaim thread must do after a wakeup.
pub(crate) struct Work {
    pub(crate) stop: bool,
    pub(crate) trim: bool,
    pub(crate) pass: bool,
}

/// Who is waiting for a pass. In a background pass, nobody is.
#[derive(Clone, Copy, Default)]
pub(crate) struct Waiters {
    /// A local request is parked.
    pub(crate) requests: bool,
    /// Other members want to evict pages to this node.
    pub(crate) peers: bool,
}

#[derive(Default)]
pub(crate) struct ReclaimQueue {
    state: Mutex<State>,
    changed: Condvar,
}

impl ReclaimQueue {
    /// Parks a request and wakes the reclaim thread. Returns the request if the queue is full or stopped.
    pub(crate) fn park(&self, parked: Parked) -> Option<PageRequest> {
        let mut state = self.state.lock();
        if state.stopped || state.parked.len() >= PARKED_MAX {
            return Some(parked.request);
        }
        state.parked.push_back(parked);
        drop(state);
        self.request_pass();
        None
    }

    /// Removes the matching requests, oldest first. `matches` runs without the queue lock.
    pub(crate) fn unpark(&self, matches: impl Fn(&Parked) -> bool) -> impl Iterator<Item = PageRequest> {
        let all = std::mem::take(&mut self.state.lock().parked);
        let (removed, kept): (VecDeque<_>, VecDeque<_>) = all.into_iter().partition(matches);
        let mut state = self.state.lock();
        let newer = std::mem::replace(&mut state.parked, kept);
        state.parked.extend(newer);
        removed.into_iter().map(|parked| parked.request)
    }

    pub(crate) fn request_pass(&self) {
        self.state.lock().pass_requested = true;
        self.changed.notify_one();
    }

    /// Requests a pass if free memory is below the high watermark or the budget has to shrink, unless passes
    /// are already running or backing off.
    pub(crate) fn poll_watermark(&self, memory: &Memory) {
        let budget = memory.budget_bytes();
        let is_short = memory.available_bytes() < high_watermark(budget, memory.spill_status());
        if !is_short && memory.target_bytes() >= budget {
            return;
        }
        let state = self.state.lock();
        let is_due =
            !state.is_reclaiming && state.background.not_before.is_none_or(|at| Nanos::monotonic() >= at);
        drop(state);
        if is_due {
            self.request_pass();
        }
    }

    /// Schedules the next pass: soon while evictions are in flight, and later and later while it is futile.
    pub(crate) fn end_pass(&self, is_evicting: bool, is_futile: bool) {
        let mut state = self.state.lock();
        state.is_reclaiming = is_evicting;
        let backoff = (state.background.interval * 2).clamp(PASS_INTERVAL, BACKOFF_MAX);
        let interval = if is_futile { backoff } else { Duration::ZERO };
        state.background = BackgroundBackoff { interval, not_before: Some(Nanos::monotonic() + interval) };
    }

    /// Requests the eviction of read copies, because a peer offered pages while only the reserve was free.
    pub(crate) fn request_peer_pass(&self) {
        let mut state = self.state.lock();
        let is_due = state.peers.not_before.is_none_or(|at| Nanos::monotonic() >= at);
        if is_due && !state.peers.pending {
            state.peers.pending = true;
            state.pass_requested = true;
            drop(state);
            self.changed.notify_one();
        }
    }

    /// Requests the release of excess spare frames and memfds.
    pub(crate) fn request_trim(&self) {
        self.state.lock().trim_requested = true;
        self.changed.notify_one();
    }

    pub(crate) fn stop(&self) {
        self.state.lock().stopped = true;
        self.changed.notify_all();
    }

    /// Blocks until the reclaim thread has work.
    pub(crate) fn wait(&self) -> Work {
        let mut state = self.state.lock();
        let signalled = |state: &State| state.pass_requested || state.trim_requested || state.stopped;
        let is_busy = |state: &State| state.is_reclaiming || !state.parked.is_empty();
        while !signalled(&state) && !is_busy(&state) {
            self.changed.wait(&mut state);
        }
        if !signalled(&state) {
            self.changed.wait_for(&mut state, PASS_INTERVAL);
        }
        let pass = std::mem::take(&mut state.pass_requested) || is_busy(&state);
        Work { stop: state.stopped, trim: std::mem::take(&mut state.trim_requested), pass }
    }

    pub(crate) fn begin_pass(&self) -> Waiters {
        let mut state = self.state.lock();
        Waiters { requests: !state.parked.is_empty(), peers: std::mem::take(&mut state.peers.pending) }
    }

    /// Sets the earliest start of the next pass on behalf of peers.
    pub(crate) fn end_peer_pass(&self, duration: Duration, progressed: bool) {
        let peers = &mut self.state.lock().peers;
        let backoff = if progressed { Duration::ZERO } else { (peers.interval * 2).min(BACKOFF_MAX) };
        peers.interval = PEER_PASS_INTERVAL.max(duration * PEER_PASS_IDLE_FACTOR).max(backoff);
        peers.not_before = Some(Nanos::monotonic() + peers.interval);
    }
}

impl Evictor for ReclaimQueue {
    /// Only wakes the reclaim thread, because the allocating thread may hold any lock.
    fn evict(&self, _: u64) -> bool {
        self.request_pass();
        false
    }
}
