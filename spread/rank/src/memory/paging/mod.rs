//! Pages the private memory of a process to other nodes, in large units.
//!
//! The kernel manages the memory alone until the [budget] is tight. From then on the process is *watched*:
//! the first touch of each page traps, so that it cannot grow without making room first. The thread that has
//! trapped resolves its own fault.
//!
//! The pager's lock comes after those of the space and the image. Every change to the private mappings holds
//! it, also before the watch begins.

mod frames;
mod mappings;
mod outliers;
mod pager;
mod pins;
mod reclaimer;
mod store;
mod streams;
mod units;
mod userfault;
mod vfork;
mod wait;

use std::ops::Range;
use std::os::fd::RawFd;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Mutex, MutexGuard};

use frames::Frames;
pub(crate) use mappings::is_pageable_mapping;
pub(crate) use outliers::has_outlier;
use pager::{Attempt, Pager};
pub(crate) use pins::Pin;
use rangemap::RangeSet;
pub(crate) use reclaimer::{number_descriptors, without_reclaimer};
use rustix::io::{Errno, Result};
use units::Sharing;
pub(crate) use vfork::serve_vfork;
use wait::Waiters;

use super::budget::{self, Estimator};
use super::costs::Stall;
use super::{PROGRAM_END, Stage, overlap};
use crate::clocks::{self, SECOND};
use crate::cpu::Call;
use crate::lock;
use crate::report::{self, Kept, OrFail};

/// Smaller units make pandas and quicksort slower, and larger ones pandas.
const UNIT_BYTES: usize = 256 << 10;
/// No process evicts below this, so that each makes progress whatever the others do.
const RESIDENT_BYTES_MIN: usize = 4 << 20;
/// A call that fills much memory is made in such steps, with a [`review`] between them.
pub(crate) const STEP_BYTES: usize = 4 << 20;
/// A process that has not stopped for this long is asleep.
const IDLE_NANOS: i64 = SECOND / 4;
const REVIEW_NANOS: i64 = SECOND / 200;

#[derive(Debug)]
struct State {
    /// This is `None` unless the process is watched.
    pager: Option<Pager>,
    estimator: Estimator,
    waiters: Waiters,
    stall: Stall,
    /// The children of vfork(2) that are using the memory. They would lack the descriptors of a new pager.
    vforks: usize,
    /// The system calls in progress that choose or name the number of a descriptor.
    numbering_calls: usize,
    is_forked: bool,
    /// Why the watch cannot begin.
    obstacle: Option<String>,
}

static STATE: Mutex<State> = Mutex::new(State {
    pager: None,
    estimator: Estimator::new(),
    waiters: Waiters::new(),
    stall: Stall::new(),
    vforks: 0,
    numbering_calls: 0,
    is_forked: false,
    obstacle: None,
});
static REVIEWED_AT: AtomicI64 = AtomicI64::new(0);
/// Counts the changes to watched mappings.
static CHANGES: AtomicU64 = AtomicU64::new(0);

/// An access that has caused `SIGBUS`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    address: usize,
    is_write: bool,
    is_present: bool,
}

impl Fault {
    /// Takes the error code of the processor's page fault.
    pub(crate) fn new(address: usize, code: usize) -> Self {
        Self { address, is_write: code & 2 != 0, is_present: code & 1 != 0 }
    }
}

/// The state of the mappings when an access begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Epoch(u64);

impl Epoch {
    pub(crate) fn current() -> Self {
        Self(CHANGES.load(SeqCst))
    }

    /// Returns whether the access should be repeated. That is also so if its mapping may have been a watched
    /// one.
    pub(crate) fn resolve(self, fault: Fault) -> bool {
        fault.address < PROGRAM_END
            && (vfork::in_own_process(move || resolve(fault)) || Self::current() != self)
    }
}

fn resolve(fault: Fault) -> bool {
    let started = clocks::now();
    let mut state = lock(&STATE);
    let mut attempt = Attempt::default();
    state.stall.begin();
    let is_watched = loop {
        let Some(pager) = state.pager.as_mut().filter(|pager| pager.watched.contains_key(&fault.address))
        else {
            break false;
        };
        let is_resolved = pager.resolve(fault, &mut attempt);
        state.notify_waiters();
        if is_resolved {
            break true;
        }
        state = wait::for_store(state);
    };
    let is_paging = state.pager.as_ref().is_some_and(|pager| pager.store.has_file());
    state.stall.end(started, is_paging);
    is_watched
}

/// Begins the watch if the budget is tight, and makes room if it is exceeded. A thread of the program calls
/// this whenever it has stopped.
pub(crate) fn review() {
    let now = clocks::now();
    if now - REVIEWED_AT.load(Relaxed) >= REVIEW_NANOS {
        REVIEWED_AT.store(now, Relaxed);
        review_now();
    }
}

pub(crate) fn review_now() {
    let mut guard = lock(&STATE);
    let state = &mut *guard;
    let Some(pager) = &mut state.pager else {
        state.estimator.publish();
        let has_private_memory = Stage::current() < Stage::Moving || has_outlier(&(0..PROGRAM_END));
        if has_private_memory && budget::is_tight() && state.vforks == 0 {
            state.begin_watch();
        }
        return;
    };
    if vfork::is_child() {
        return;
    }
    // A process that runs within its memory must still shrink if something else on the host grows.
    if pager.room() < 0 {
        pager.collect();
        pager.reclaim(0);
    }
    if state.stall.nanos_since_last() > IDLE_NANOS {
        pager.frames.release_spares();
    }
    pager.store.trim();
    let is_large = pager.units.totals().resident() + pager.frames.spare_bytes() > 2 * RESIDENT_BYTES_MIN;
    state.notify_waiters();
    drop(guard);
    if is_large {
        reclaimer::start();
    } else {
        budget::give_way();
    }
}

impl State {
    /// Begins the watch, or tells the user why not.
    fn begin_watch(&mut self) {
        if self.obstacle.is_none() {
            self.obstacle = self.try_to_watch().err();
        }
        if let Some(obstacle) = &self.obstacle {
            report::warn(&format!(
                "memory is getting short, but a process cannot use that of other nodes {obstacle}"
            ));
        }
    }

    fn try_to_watch(&mut self) -> std::result::Result<(), String> {
        let mut pageable = outliers::all().clone();
        pageable.extend(super::shared().program_addresses());
        let sharing = if self.is_forked { Sharing::Inherited } else { Sharing::Bequeathed };
        let begin = || {
            let mut pager = Pager::new(Frames::new()?);
            pager.adopt(&pageable, sharing).map(|()| pager)
        };
        match begin() {
            Ok(mut pager) => {
                pager.account.open(pager.holding());
                self.pager = Some(pager);
                Ok(())
            }
            Err(error) => {
                // Other threads may have trapped meanwhile.
                CHANGES.fetch_add(1, SeqCst);
                Err(format!(
                    "({error}); it needs userfaultfd, /proc and free descriptors, and must be dumpable"
                ))
            }
        }
    }
}

pub(crate) fn is_watched() -> bool {
    lock(&STATE).pager.is_some()
}

fn is_idle() -> bool {
    clocks::now() - REVIEWED_AT.load(Relaxed) > IDLE_NANOS
}

/// Makes a call that changes mappings of the program: mmap(2), munmap(2), mremap(2) or madvise(2).
pub(crate) fn change(call: Call) -> Result<usize> {
    let [address, bytes, advice, flags, ..] = call.arguments;
    let populates = matches!(advice as i32, libc::MADV_POPULATE_READ | libc::MADV_POPULATE_WRITE);
    if call.number == libc::SYS_madvise && populates && bytes > STEP_BYTES {
        for offset in (0..bytes).step_by(STEP_BYTES) {
            change(Call::new(call.number, &[address + offset, STEP_BYTES.min(bytes - offset), advice]))?;
            review_now();
        }
        return Ok(0);
    }
    if call.number == libc::SYS_mmap && flags as i32 & libc::MAP_ANONYMOUS == 0 && vfork::is_child() {
        // The parent lacks the descriptor.
        if flags as i32 & libc::MAP_FIXED != 0 {
            change(Call::new(libc::SYS_munmap, &[address, bytes]))?;
        }
        return call.make();
    }
    vfork::in_own_process(move || {
        let mut state = lock(&STATE);
        let result = state.pager.as_mut().map_or_else(
            || call.make(),
            |pager| {
                CHANGES.fetch_add(1, SeqCst);
                let result = pager.change(call);
                pager.account.publish(pager.holding());
                result
            },
        );
        state.notify_waiters();
        result.inspect(|result| outliers::follow(call, *result))
    })
}

/// Prepares for threads that no longer have the same descriptors. Fails if the pager already needs them.
pub(crate) fn forbid() -> Result<()> {
    let mut state = lock(&STATE);
    if state.pager.is_some() {
        report::warn(
            "a thread cannot get descriptors of its own, because memory is short; do that in a child process",
        );
        return Err(Errno::NOMEM);
    }
    state.obstacle =
        Some("(one of its threads has descriptors of its own); unshare those in a child process".into());
    Ok(())
}

/// The pages of a range that have contents, which the kernel does not show all of.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) resident: Vec<Range<usize>>,
    pub(crate) far: Vec<Range<usize>>,
}

pub(crate) fn contents_of(range: &Range<usize>) -> Contents {
    let mut contents = Contents::default();
    for (part, unit) in lock(&STATE).pager.iter().flat_map(|pager| pager.units.overlapping(range)) {
        let list = if unit.is_far() { &mut contents.far } else { &mut contents.resident };
        list.push(overlap(&part, range));
    }
    contents
}

/// Returns the memory that a watched process has not inherited, wherever it is.
pub(crate) fn own_bytes() -> Option<usize> {
    let totals = lock(&STATE).pager.as_ref()?.units.totals();
    Some(totals.all() - totals.inherited)
}

/// Returns for how long the process has not had to wait for other nodes, in nanoseconds.
pub(crate) fn nanos_since_paging() -> i64 {
    lock(&STATE).stall.nanos_since_last()
}

/// Lets the window move into the shared file. `take_mappings` deals with all that the kernel has there.
/// `store` then gets the other contents, each with its address in the program.
pub(crate) fn hand_over_window<T>(
    take_mappings: impl FnOnce() -> T,
    store: impl Fn(Range<usize>, usize),
) -> T {
    let mut state = lock(&STATE);
    CHANGES.fetch_add(1, SeqCst);
    let result = take_mappings();
    if let Some(pager) = &mut state.pager {
        for addresses in super::shared().program_addresses() {
            pager.hand_over(addresses, &store);
        }
        pager.frames.release_spares();
        pager.account.publish(pager.holding());
    }
    state.notify_waiters();
    result
}

/// Begins the watch whatever the budget is. Returns false if that is not possible now.
pub(crate) fn insist_on_watch() -> bool {
    let mut state = lock(&STATE);
    if state.pager.is_none() && state.vforks == 0 {
        state.begin_watch();
    }
    state.pager.is_some()
}

/// Gives contents to untouched pages of a watched mapping, whatever their protection. `fill` gets the address
/// of each piece, and must not access the program's memory.
pub(crate) fn insert(range: Range<usize>, fill: impl Fn(usize, &mut [u8])) {
    for piece in super::aligned_pieces(range, UNIT_BYTES) {
        let mut state = lock(&STATE);
        state
            .pager
            .as_mut()
            .expect("the process is watched")
            .insert(piece.clone(), |bytes| fill(piece.start, bytes));
        state.notify_waiters();
    }
}

/// Keeps the pager as it is during a fork.
pub(crate) struct Fork {
    reclaimer: reclaimer::ForkLock,
    state: MutexGuard<'static, State>,
    claim: Option<Kept>,
    _outliers: MutexGuard<'static, RangeSet<usize>>,
}

impl Fork {
    pub(crate) fn prepare() -> Result<Self> {
        if vfork::is_child() {
            report::warn("the child of a vfork cannot fork while memory is short; let it call exec");
            return Err(Errno::NOMEM);
        }
        let reclaimer = reclaimer::ForkLock::take();
        let mut state = lock(&STATE);
        state.estimator.prepare_fork();
        let claim = state.pager.as_mut().map_or(Ok(None), Pager::bequeath);
        state.notify_waiters();
        let claim = claim.map_err(|error| {
            report::warn(&format!("fork cannot pass on the memory that is on other nodes: {error}"));
            Errno::NOMEM
        })?;
        Ok(Self { reclaimer, state, claim, _outliers: outliers::all() })
    }

    /// Returns the descriptors that the child must keep.
    pub(crate) fn descriptors(&self) -> Vec<RawFd> {
        let files = self.state.pager.iter().flat_map(|pager| pager.store.descriptors());
        files.chain(self.claim.iter().map(std::os::fd::AsRawFd::as_raw_fd)).collect()
    }

    /// Continues in the child, which has closed the other descriptors and has not touched the program's
    /// memory yet.
    pub(crate) fn become_child(mut self) {
        self.reclaimer.forget_thread();
        pins::clear();
        let state = &mut *self.state;
        std::mem::forget(std::mem::take(&mut state.waiters));
        state.estimator.become_child();
        state.stall = Stall::new();
        state.vforks = 0;
        state.numbering_calls = 0;
        state.is_forked = true;
        state.obstacle = None;
        if let Some(pager) = &mut state.pager {
            pager.inherit(self.claim);
        }
    }
}

/// Watches the memory of a forked child whose parent's was shared. It has been copied to the window since the
/// fork.
pub(crate) fn watch_window() {
    if let Some(pager) = &mut lock(&STATE).pager {
        let window = super::shared().program_addresses().collect();
        pager.adopt(&window, Sharing::Inherited).or_fail("page the memory of a child");
        pager.account.publish(pager.holding());
    }
}
