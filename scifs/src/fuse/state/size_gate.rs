//! Orders the changes of `i_size` with the cached reads of a file that has been truncated.
//!
//! The kernel takes the offset of an append from `i_size`, and raises that to the end of the write when it
//! has the reply. If another node has truncated the file in between, `i_size` *overshoots* EOF. No reply
//! can avoid that. Two rules keep readers from getting zeros:
//!
//! 1. During an overshoot, each page that reaches beyond EOF is either absent from the cache, or locked by a
//!    READ that the gate holds back.
//! 2. When a *refresh* lowers `i_size`, the kernel zeroes the rest of the last page, which may already have
//!    the next append. Nothing raises `i_size` until that page has been invalidated.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rustix::process::Pid;

use crate::fuse::processes::state_of;

/// A reader that is still runnable this long after it got its page is assumed to be doing something else.
const COPY_TIMEOUT: Duration = Duration::from_millis(20);

/// A READ that fills a page of the cache.
#[derive(Clone, Copy)]
pub(crate) struct PageRead {
    pub(crate) page: u32,
    /// The TID of the caller.
    pub(crate) thread: u32,
}

#[derive(Default)]
pub(super) struct SizeGate {
    state: Mutex<State>,
    opened: Condvar,
}

#[derive(Default)]
struct State {
    phase: Phase,
    /// The pages of the READs that wait at the gate. Each occupies a thread, which bounds their number.
    held: Vec<u32>,
    refreshes: u32,
    /// The smallest size that the kernel has been given since there was last no refresh.
    ceiling: Option<u64>,
    last_reader: Option<Reader>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Open,
    /// The pages beyond EOF are being invalidated. A READ that has passed the gate may still need a refresh.
    Draining,
    /// The kernel is applying the reply to the write. A refresh would hide whether it has done so.
    Replying,
}

#[derive(Clone, Copy)]
struct Reader {
    thread: Pid,
    served_at: Instant,
}

impl SizeGate {
    /// Closes the gate for an overshoot, unless the previous one still has READs or refreshes to finish.
    pub(super) fn try_close(&self) -> bool {
        let mut state = self.state.lock();
        let is_idle = state.phase == Phase::Open && state.held.is_empty() && state.refreshes == 0;
        if is_idle {
            state.phase = Phase::Draining;
        }
        is_idle
    }

    pub(super) fn begin_reply(&self) {
        self.state.lock().phase = Phase::Replying;
    }

    pub(super) fn open(&self) {
        self.state.lock().phase = Phase::Open;
        self.opened.notify_all();
    }

    /// Blocks while the gate is closed.
    pub(super) fn pass(&self, read: PageRead) {
        let mut state = self.state.lock();
        state.held.push(read.page);
        self.opened.wait_while(&mut state, |state| state.phase != Phase::Open);
        state.held.retain(|page| *page != read.page);
    }

    /// Returns the pages that stay locked until the gate opens, in ascending order.
    pub(super) fn held_pages(&self) -> Vec<u32> {
        let mut pages = self.state.lock().held.clone();
        pages.sort_unstable();
        pages
    }

    pub(super) fn on_served(&self, read: PageRead) {
        let thread = i32::try_from(read.thread).ok().and_then(Pid::from_raw);
        self.state.lock().last_reader = thread.map(|thread| Reader { thread, served_at: Instant::now() });
    }

    /// Returns whether the latest reader may have its page, but not yet have looked at `i_size`. It uses that
    /// page even if it has been invalidated since.
    pub(super) fn has_running_reader(&self) -> bool {
        let Some(reader) = self.state.lock().last_reader else { return false };
        reader.served_at.elapsed() < COPY_TIMEOUT && state_of(reader.thread) == Some(b'R')
    }

    pub(super) fn try_begin_refresh(&self) -> bool {
        let mut state = self.state.lock();
        if state.phase == Phase::Replying {
            return false;
        }
        state.refreshes += 1;
        true
    }

    pub(super) fn end_refresh(&self) {
        let mut state = self.state.lock();
        state.refreshes -= 1;
        if state.refreshes == 0 {
            state.ceiling = None;
        }
    }

    pub(super) fn is_refreshing(&self) -> bool {
        self.state.lock().refreshes > 0
    }

    /// Returns the size for a refresh, which must not raise `i_size` while another one is zeroing a page.
    pub(super) fn limit(&self, size: u64) -> u64 {
        let mut state = self.state.lock();
        let size = state.ceiling.map_or(size, |ceiling| ceiling.min(size));
        state.ceiling = (state.refreshes > 0).then_some(size);
        size
    }

    /// Records that `i_size` is being raised despite the refreshes, which must not undo that.
    pub(super) fn lift_limit(&self) {
        self.state.lock().ceiling = None;
    }
}
