//! One attached process: its userfaultfd, and what is known of its mappings.
//!
//! A lock goes around "read what happened and take note of it", and around every change of the process's page tables. So nobody
//! acts on a mapping that is known to be gone; and while something has happened that was not read yet, the kernel answers EAGAIN
//! to every change.

use std::collections::BTreeMap;
use std::fmt;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::io::Errno;
use scios::limits::PAGE_BYTES;

use super::limits::{FORGOTTEN_AFTER, POISONED_MAX, RANGES_MAX};
use super::owner::Owner;
use super::presence::Presence;
use super::proc_maps::{self, Mapping};
use super::ranges::{Place, Ranges};
use super::sigbus;
use super::streak::Streaks;
use super::uffd::{Event, PageFault, Span, Userfault};
use crate::failpoint::{self, Step};
use crate::vm::host::OpenGuard;
use crate::pager::{Arrived, File};

const PAGE: u64 = PAGE_BYTES as u64;

/// A file that the process may map. It isn't deleted as long as some process has this.
#[derive(Clone, Debug)]
pub(super) struct Shared {
    pub(super) file: Arc<File>,
    pub(super) _open: OpenGuard,
    /// A lock that was held in it went with a membership.
    pub(super) has_lost_lock: bool,
}

#[derive(Clone, Debug)]
struct Mappable {
    shared: Shared,
    /// Mappings that were announced and not made.
    announced: u32,
}

impl Mappable {
    fn is_at(&self, mapping: &Mapping) -> bool {
        self.shared.file.memory().file().is_some_and(|file| proc_maps::is(mapping, file))
    }
}

#[derive(Default)]
struct State {
    ranges: Ranges,
    presence: Presence,
    files: FxHashMap<u64, Mappable>,
    streaks: Streaks,
    /// Addresses of pages that couldn't be had, and whether that was because the file ended before them.
    poisoned: BTreeMap<u64, bool>,
}

pub(super) struct Process {
    pub(super) number: u64,
    uffd: Userfault,
    /// One of its threads, in this process's numbering if that is the same; 0 when none is known.
    thread: AtomicU32,
    owner: OnceLock<Owner>,
    state: Mutex<State>,
    gone: AtomicBool,
    /// Since when it gets no page, in milliseconds after `born`; 0 if the last was given.
    in_vain_ms: AtomicU64,
    /// When it last got none.
    in_vain_last_ms: AtomicU64,
    born: Instant,
}

/// What became of a page that was to be mapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Given {
    Done,
    /// There is no frame.
    NoFrame,
    /// Something has happened that has to be read first.
    Again,
    /// It is mapped but can't be written to, and to change that might take long.
    Closed,
    /// Another page, or nothing, is mapped there by now.
    Moved,
    Gone,
}

/// What reading brought up.
#[derive(Default)]
pub(super) struct News {
    pub(super) faults: Vec<PageFault>,
    pub(super) children: Vec<Arc<Process>>,
    /// Files that the process has no mapping of any more.
    pub(super) left: Vec<u64>,
}

impl Process {
    pub(super) fn new(number: u64, uffd: Userfault, thread: u32) -> Arc<Self> {
        let process = Self::with(number, uffd, thread, State::default());
        // If it lives now, it did when its number was looked up.
        if let Some(owner) = Owner::of(thread).filter(|_| process.is_alive()) {
            process.owner.get_or_init(|| owner);
        }
        process
    }

    fn with(number: u64, uffd: Userfault, thread: u32, state: State) -> Arc<Self> {
        Arc::new(Self {
            number,
            uffd,
            thread: AtomicU32::new(thread),
            owner: OnceLock::new(),
            state: Mutex::new(state),
            gone: AtomicBool::new(false),
            in_vain_ms: AtomicU64::new(0),
            in_vain_last_ms: AtomicU64::new(0),
            born: Instant::now(),
        })
    }

    /// Whether its memory still exists.
    pub(super) fn is_alive(&self) -> bool {
        self.uffd.is_alive()
    }

    /// It was given up: nothing of it counts any more. Returns its files.
    pub(super) fn end(&self) -> Vec<u64> {
        self.gone.store(true, Ordering::Release);
        let state = std::mem::take(&mut *self.state.lock());
        state.files.keys().copied().collect()
    }

    /// Takes note of what has happened. `number` names the children that it has got; what `tell` is given, it has to take note of
    /// before anybody changes the page tables of this process.
    pub(super) fn read(&self, number: impl Fn() -> u64, tell: impl FnOnce(News)) -> Result<(), Errno> {
        let mut state = self.state.lock();
        let mut news = News::default();
        let mut events = Vec::new();
        let mut result = Ok(true);
        while result == Ok(true) {
            result = self.uffd.read(&mut events);
            for event in events.drain(..) {
                self.note(&mut state, event, &number, &mut news);
            }
        }
        tell(news);
        result.map(drop)
    }

    fn note(&self, state: &mut State, event: Event, number: &impl Fn() -> u64, news: &mut News) {
        match event {
            Event::Fault(fault) => {
                if self.owner.get().is_none() {
                    self.meet(state, &fault);
                }
                news.faults.push(fault);
            }
            Event::Fork(uffd) => {
                let child = State {
                    ranges: state.ranges.clone(),
                    presence: state.presence.clone(),
                    files: state.mapped_files(),
                    streaks: Streaks::default(),
                    poisoned: state.poisoned.clone(),
                };
                news.children.push(Self::with(number(), uffd, 0, child));
            }
            Event::Remap { from, to, bytes } => {
                let gone = state.ranges.relocate(from, to, bytes);
                let moved = state.take_poisoned(from, from.saturating_add(bytes));
                state.poisoned.extend(moved.into_iter().map(|(at, behind)| (at - from + to, behind)));
                state.leave(&gone, news);
            }
            Event::Unmap { start, end } => {
                let gone = state.ranges.remove(start, end);
                state.take_poisoned(start, end);
                state.leave(&gone, news);
            }
        }
    }

    /// A child is known by its first fault, whose thread waits meanwhile. Its number may be one of another world, where processes are
    /// counted anew; so the page has to be mapped there.
    fn meet(&self, state: &State, fault: &PageFault) {
        let Some(place) = state.ranges.find(fault.address) else { return };
        let Some(mappable) = state.files.get(&place.inode) else { return };
        let Some(owner) = Owner::of(fault.thread) else { return };
        let mapping = proc_maps::find(fault.thread, fault.address);
        if mapping.is_some_and(|found| mappable.is_at(&found)) {
            self.owner.get_or_init(|| owner);
        }
    }

    /// Ends the process. False if it isn't known which one it is, or it can't be ended.
    pub(super) fn kill(&self) -> bool {
        self.owner.get().is_some_and(|owner| owner.kill().is_ok())
    }

    /// The process may map a file once more. Twice would do, but it may unmap one before it maps the other. What `link` notes down is
    /// taken back by whoever reads, under the same lock, that nothing of the file is mapped any more.
    pub(super) fn announce(
        &self,
        shared: Shared,
        link: impl FnOnce(&File) -> Result<(), Errno>,
    ) -> Result<(), Errno> {
        let mut state = self.state.lock();
        // Nobody would give its files up again.
        if self.gone.load(Ordering::Acquire) {
            return Err(Errno::SRCH);
        }
        link(&shared.file)?;
        let mappable = state.files.entry(shared.file.inode()).or_insert(Mappable { shared, announced: 0 });
        mappable.announced = mappable.announced.saturating_add(1);
        Ok(())
    }

    /// Serves a range from now on, which the process has mapped and not touched. EAGAIN: something has to be read first.
    pub(super) fn map(&self, span: Span, inode: u64, first_page: u32) -> Result<(), Errno> {
        self.uffd.register(span)?;
        let mut state = self.state.lock();
        if state.ranges.count() >= RANGES_MAX {
            return Err(Errno::NOMEM);
        }
        let mappable = state.files.get_mut(&inode).ok_or(Errno::BADF)?;
        // What was here before may have been unmapped without that having been read: then the range must not be taken for it.
        if self.uffd.has_news() {
            return Err(Errno::AGAIN);
        }
        mappable.announced = mappable.announced.saturating_sub(1);
        state.ranges.insert(span.start, span.bytes, inode, first_page);
        Ok(())
    }

    pub(super) fn find(&self, address: u64) -> Option<(Place, Shared)> {
        let state = self.state.lock();
        let place = state.ranges.find(address)?;
        let mappable = state.files.get(&place.inode)?;
        Some((place, mappable.shared.clone()))
    }

    /// The same for a fault that is served now, and how many pages to give it at most.
    pub(super) fn touched(&self, address: u64) -> Option<(Place, Shared, u32)> {
        let mut state = self.state.lock();
        let place = state.ranges.find(address)?;
        let pages = state.streaks.touch(place.inode, place.page).min(place.pages);
        let mappable = state.files.get(&place.inode)?;
        Some((place, mappable.shared.clone(), pages))
    }

    /// Looks a mapping up that this node wasn't told of: a range that has grown, or that was mapped twice. EAGAIN as for `map`.
    pub(super) fn learn(&self, fault: &PageFault) -> Result<bool, Errno> {
        let mut state = self.state.lock();
        // The first may have ended before the others, and both may be numbers of another world, as in a container.
        let threads = [self.thread.load(Ordering::Relaxed), fault.thread];
        let found = threads.into_iter().filter(|thread| *thread > 0);
        let found = found.filter_map(|thread| proc_maps::find(thread, fault.address)).next();
        if self.uffd.has_news() {
            return Err(Errno::AGAIN);
        }
        let Some(found) = found else { return Ok(state.ranges.extend(fault.address)) };
        let Some(inode) = state
            .files
            .values()
            .find(|mappable| mappable.is_at(&found))
            .map(|mappable| mappable.shared.file.inode())
        else {
            return Ok(false);
        };
        // Only what nobody knew of: known parts have pages that are known.
        let Ok(first) = u32::try_from(found.offset / PAGE) else { return Ok(false) };
        let unknown = state.ranges.gap(fault.address);
        let (start, end) = (found.start.max(unknown.start), found.end.min(unknown.end));
        let skipped = ((start - found.start) / PAGE) as u32;
        state.ranges.insert(start, end.saturating_sub(start), inode, first.saturating_add(skipped));
        Ok(state.ranges.find(fault.address).is_some())
    }

    /// Maps a page's frame where the process waits for it. `at_once`: nothing may be done that waits for the process.
    pub(super) fn give(
        &self,
        place: Place,
        fault: &PageFault,
        (writable, pages, at_once): (bool, u32, bool),
        arrived: Option<Arrived<'_>>,
    ) -> Given {
        let mut state = self.state.lock();
        if state.ranges.find(fault.address).is_none_or(|at| (at.inode, at.page) != (place.inode, place.page))
        {
            return if self.gone.load(Ordering::Acquire) { Given::Gone } else { Given::Moved };
        }
        // No further than the range goes on by now.
        let pages = state.ranges.find(fault.address).map_or(1, |at| pages.clamp(1, at.pages));
        let first = Span { start: fault.address, bytes: PAGE };
        let span = Span { bytes: u64::from(pages) * PAGE, ..first };
        (0..pages).for_each(|n| state.presence.add(place.inode, place.page + n));
        // One call for the frame, its bytes and the mapping.
        let copied = arrived.is_some_and(|arrived| {
            let copied = self.uffd.copy(fault.address, arrived.bytes(), writable).is_ok();
            if copied {
                arrived.has_frame();
            }
            copied
        });
        let open = |span| if at_once { Err(Errno::BUSY) } else { self.uffd.protect(span, true) };
        let map = |span| {
            if fault.protected && writable {
                return open(span);
            }
            match self.uffd.map(span, writable) {
                Err(Errno::EXIST) if writable => open(first),
                Err(Errno::EXIST) => self.uffd.wake(first),
                result => result,
            }
        };
        let all = if copied { Ok(()) } else { map(span) };
        // Whoever changes a part of a mapping cuts it in two, of which nobody is told, and none of these calls reaches over a cut.
        let given = if all == Err(Errno::NOENT) && pages > 1 { map(first) } else { all };
        match given {
            Ok(()) => {
                self.in_vain_ms.store(0, Ordering::Relaxed);
                state.poisoned.remove(&fault.address);
                state.streaks.mapped(place.inode, place.page, pages);
                Given::Done
            }
            Err(Errno::FAULT) => Given::NoFrame,
            Err(Errno::AGAIN) => Given::Again,
            Err(Errno::BUSY) => Given::Closed,
            Err(Errno::SRCH) => Given::Gone,
            Err(_) => Given::Moved,
        }
    }

    /// The process gets SIGBUS for the page, or EFAULT from a system call. `behind`: the file ends before it.
    pub(super) fn poison(&self, fault: &PageFault, behind: bool) -> Given {
        let mut state = self.state.lock();
        match sigbus::refuse(&self.uffd, fault) {
            Ok(()) => {
                if state.poisoned.len() < POISONED_MAX {
                    state.poisoned.insert(fault.address, behind);
                }
                Given::Done
            }
            Err(Errno::AGAIN) => Given::Again,
            Err(Errno::SRCH) => Given::Gone,
            Err(_) => Given::Moved,
        }
    }

    /// Pages that couldn't be had, as faults that happen once more: those of a file that lay behind its end and now lie before `end`, or
    /// a few of any.
    pub(super) fn poisoned(&self, file: Option<(u64, u32)>, max: usize) -> Vec<PageFault> {
        let state = self.state.lock();
        let wanted = |(address, behind): &(&u64, &bool)| match (file, state.ranges.find(**address)) {
            (Some((inode, end)), Some(place)) => **behind && place.inode == inode && place.page < end,
            (None, Some(_)) => true,
            (_, None) => false,
        };
        let all = state.poisoned.iter().filter(wanted).take(max);
        all.map(|(address, _)| PageFault { address: *address, write: false, protected: false, thread: 0 })
            .collect()
    }

    /// Until nothing of the file is mapped any more.
    pub(super) fn lose_lock(&self, inode: u64) {
        if let Some(mappable) = self.state.lock().files.get_mut(&inode) {
            mappable.shared.has_lost_lock = true;
        }
    }

    pub(super) fn wake(&self, address: u64) {
        // Whoever is gone needs no waking.
        let _ = self.uffd.wake(Span { start: address, bytes: PAGE });
    }

    pub(super) fn has(&self, inode: u64, page: u32) -> bool {
        self.state.lock().presence.has(inode, page)
    }

    pub(super) fn forget(&self, inode: u64, page: u32) {
        self.state.lock().presence.remove(inode, page);
    }

    /// Has stores to these pages told from now on. EAGAIN: something has to be read first. Other errors: they may go on untold.
    pub(super) fn protect(&self, inode: u64, first: u32, pages: u32) -> Result<(), Errno> {
        let state = self.state.lock();
        let here: Vec<u32> =
            (first..first.saturating_add(pages)).filter(|page| state.presence.has(inode, *page)).collect();
        if !here.is_empty() && failpoint::fails(Step::Protect) {
            return if self.is_alive() { Err(Errno::AGAIN) } else { Ok(()) };
        }
        for run in here.chunk_by(|a, b| a + 1 == *b) {
            let Some(first) = run.first().copied() else { continue };
            for (start, bytes) in state.ranges.places(inode, first, run.len() as u32) {
                self.have_stores_told(Span { start, bytes })?;
            }
        }
        Ok(())
    }

    fn have_stores_told(&self, span: Span) -> Result<(), Errno> {
        match self.uffd.protect(span, false) {
            // Older kernels say so of a span with a cut in it, too.
            Err(Errno::NOENT) if span.bytes > PAGE => {
                let page = |n| Span { start: span.start + n * PAGE, bytes: PAGE };
                (0..span.bytes / PAGE).try_for_each(|n| self.have_stores_told(page(n)))
            }
            // What is gone can't be written to.
            Err(Errno::SRCH | Errno::NOENT) => Ok(()),
            result => result,
        }
    }

    /// How long it has not been given a page that it asked for.
    pub(super) fn in_vain_for(&self) -> Duration {
        let now = (self.born.elapsed().as_millis() as u64).max(1);
        let last = self.in_vain_last_ms.swap(now, Ordering::Relaxed);
        // What it asked for then, somebody else has mapped for it.
        if now.saturating_sub(last) > FORGOTTEN_AFTER.as_millis() as u64 {
            self.in_vain_ms.store(0, Ordering::Relaxed);
        }
        let since = match self.in_vain_ms.compare_exchange(0, now, Ordering::Relaxed, Ordering::Relaxed) {
            Ok(_) => now,
            Err(since) => since,
        };
        Duration::from_millis(now.saturating_sub(since))
    }

    /// What it may map.
    pub(super) fn files(&self) -> Vec<Arc<File>> {
        self.state.lock().files.values().map(|mappable| Arc::clone(&mappable.shared.file)).collect()
    }

    pub(super) fn inodes(&self) -> Vec<u64> {
        let state = self.state.lock();
        let mut inodes: Vec<u64> = state.ranges.inodes().collect();
        inodes.sort_unstable();
        inodes.dedup();
        inodes
    }
}

impl State {
    fn take_poisoned(&mut self, start: u64, end: u64) -> Vec<(u64, bool)> {
        let taken: Vec<_> = self.poisoned.range(start..end).map(|(at, behind)| (*at, *behind)).collect();
        taken.iter().for_each(|(at, _)| {
            self.poisoned.remove(at);
        });
        taken
    }

    /// What a child may go on using.
    fn mapped_files(&self) -> FxHashMap<u64, Mappable> {
        let mapped = self.files.iter().filter(|(inode, _)| self.ranges.has(**inode));
        let keep =
            |(inode, mappable): (&u64, &Mappable)| (*inode, Mappable { announced: 0, ..mappable.clone() });
        mapped.map(keep).collect()
    }

    /// Nothing of these files is mapped any more.
    fn leave(&mut self, inodes: &[u64], news: &mut News) {
        for inode in inodes {
            self.presence.forget(*inode);
            if self.files.get(inode).is_some_and(|mappable| mappable.announced == 0) {
                self.files.remove(inode);
                news.left.push(*inode);
            }
        }
    }
}

impl AsFd for Process {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.uffd.as_fd()
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Process").field("number", &self.number).finish_non_exhaustive()
    }
}
