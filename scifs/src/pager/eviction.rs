//! Makes room when this node's memory is short: frames without a page first, then pages whose home is elsewhere go there, and
//! those that were only fetched to be read. Where that isn't enough, members with more room take in the rest: where a page lies doesn't
//! depend on where its home is.
//!
//! Pages leave by messages, so room comes later: requests that need it wait here, for as long as some is being made.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use scios::limits::PAGE_BYTES;
use scios::memory::Evictor;

use super::access::MapRead;
use super::fault::PageFault;
use super::file::File;
use super::limits::{
    ASKED_IN_VAIN_MAX, MAPPED_AFTER, OFFERED_PAGES_MAX, PARKED_FOR, PARKED_MAX, PASSING_SHARE,
    READ_PARKED_FOR, SPARE_FRAMES_MAX, SPARE_FRAMES_STEP, WRITE_MAX, WRITE_PARKED_FOR,
};
use super::pages::Pages;
use super::placement::for_readers;
use super::revoker::join;
use super::shard::number_of;
use super::turn::{After, Turn};
use crate::coherence::{Engine, Input, MemberNo, Mode, PageId, PageState};

/// Called with whether there may be room now.
type Job = Box<dyn FnOnce(&Arc<Pages>, bool) + Send>;

struct Parked {
    since: Instant,
    /// When the request began: it may have waited before.
    began: Instant,
    page: PageId,
    mode: Mode,
    job: Job,
}

impl Parked {
    fn new((page, mode): (PageId, Mode), began: Instant, job: Job) -> Self {
        let since = Instant::now();
        // What is read goes again, so there is room in the end for whoever reads.
        let began = if mode == Mode::Write { began } else { since };
        Self { since, began, page, mode, job }
    }

    fn is_overdue(&self, hope: Hope) -> bool {
        let patience = match (self.mode, hope) {
            (Mode::Read, _) => READ_PARKED_FOR,
            (Mode::Write, Hope::Leaving) => WRITE_PARKED_FOR,
            (Mode::Write, Hope::Elsewhere) => PARKED_FOR,
            (Mode::Write, Hope::None) => Duration::ZERO,
        };
        self.since.elapsed() >= patience || self.began.elapsed() >= WRITE_MAX
    }
}

/// Where room may come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hope {
    /// Pages are on their way out.
    Leaving,
    /// Nothing leaves at the moment, but other members have room.
    Elsewhere,
    None,
}

pub(super) struct Evicting(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

/// When room is made that nobody waits for.
#[derive(Default)]
struct Foresight {
    free: u64,
    pause: Duration,
    last: Option<Instant>,
}

impl Foresight {
    fn is_due(&mut self, free: u64) -> bool {
        if self.last.is_some_and(|last| last.elapsed() < self.pause) {
            return false;
        }
        let helped = free > self.free;
        self.pause = if helped { ROUND } else { (self.pause * 2).clamp(ROUND, PAUSE_MAX) };
        (self.free, self.last) = (free, Some(Instant::now()));
        true
    }
}

#[derive(Default)]
struct State {
    foresight: Foresight,
    parked: VecDeque<Parked>,
    kicked: bool,
    /// There are more frames without a page than are worth keeping.
    trims: bool,
    guests: Guests,
    short: bool,
    stopped: bool,
}

/// Pages that others would leave here, where only what is kept for readers is free.
#[derive(Default)]
struct Guests {
    expected: bool,
    /// No room is looked for before.
    not_before: Option<Instant>,
    pause: Duration,
}

impl Guests {
    /// A round has looked for room for so long.
    fn looked(&mut self, took: Duration, in_vain: bool) {
        let longer = if in_vain { (self.pause * 2).min(PAUSE_MAX) } else { Duration::ZERO };
        self.pause = GUESTS_PAUSE.max(took * GUESTS_REST).max(longer);
        self.not_before = Some(Instant::now() + self.pause);
    }
}

/// Between two rounds while requests wait: pages are on their way.
const ROUND: Duration = Duration::from_millis(2);

/// Between two rounds that nobody waits for, where they lead to nothing: the cluster is full.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Between two rounds for others' pages; and at least so many times what the last one took, so that a processor has other things to do.
const GUESTS_PAUSE: Duration = Duration::from_millis(10);
const GUESTS_REST: u32 = 4;

/// Room is made when less than this part of the budget is free.
const LOW: u64 = 16;

/// What the frames' accounting asks for room: it is asked by whoever needs a frame, under any lock, so it only passes it on.
struct Hook(Arc<Shared>);

impl Evictor for Hook {
    fn evict(&self, _: u64) -> bool {
        self.0.kick();
        false
    }
}

impl Evicting {
    pub(super) fn start(pages: &Weak<Pages>) -> Self {
        let shared = Arc::new(Shared::default());
        let (pages, theirs) = (Weak::clone(pages), Arc::clone(&shared));
        let thread = std::thread::Builder::new().name("evictor".into()).spawn(move || theirs.work(&pages));
        if let Err(error) = thread {
            tracing::error!(%error, "cannot start the evictor's thread; memory fills up without anything leaving");
        }
        Self(shared)
    }

    pub(super) fn hook(&self) -> Arc<dyn Evictor> {
        Arc::new(Hook(Arc::clone(&self.0)))
    }

    /// Has the request tried again when there is room. False when too many wait already: then it was not taken.
    pub(super) fn park(&self, (page, mode): (PageId, Mode), began: Instant, job: Job) -> bool {
        let mut state = self.0.state.lock();
        if state.stopped || state.parked.len() >= PARKED_MAX {
            return false;
        }
        state.parked.push_back(Parked::new((page, mode), began, job));
        drop(state);
        self.0.kick();
        true
    }

    /// As `park`; gives the request back when it was not taken.
    pub(super) fn park_map(
        &self,
        (page, mode): (PageId, Mode),
        began: Instant,
        read: MapRead,
    ) -> Option<MapRead> {
        let mut state = self.0.state.lock();
        if state.stopped || state.parked.len() >= PARKED_MAX {
            return Some(read);
        }
        let job: Job = Box::new(move |pages, room| {
            if !room {
                return (read.done)(Err(PageFault::Full));
            }
            let mut after = After::default();
            pages.ask_map(read, &mut after);
            pages.finish(after);
        });
        state.parked.push_back(Parked::new((page, mode), began, job));
        drop(state);
        self.0.kick();
        None
    }

    /// Has frames without a page given back, when there is time for it.
    pub(super) fn trim(&self) {
        self.0.state.lock().trims = true;
        self.0.changed.notify_one();
    }

    /// Somebody would leave pages here, but there is only room for readers: what was only read makes some, beyond that.
    pub(super) fn expect_guests(&self) {
        let mut state = self.0.state.lock();
        let is_due = state.guests.not_before.is_none_or(|at| Instant::now() >= at);
        if is_due && !std::mem::replace(&mut state.guests.expected, true) {
            state.kicked = true;
            drop(state);
            self.0.changed.notify_one();
        }
    }

    /// Whether nothing should be fetched that nobody has asked for.
    pub(super) fn is_short(&self) -> bool {
        self.0.state.lock().short
    }

    pub(super) fn stop(&self) {
        self.0.state.lock().stopped = true;
        self.0.changed.notify_all();
    }
}

impl Drop for Evicting {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn kick(&self) {
        self.state.lock().kicked = true;
        self.changed.notify_one();
    }

    fn work(&self, pages: &Weak<Pages>) {
        loop {
            let (stopped, trims, round) = {
                let mut state = self.state.lock();
                let called = |state: &State| state.kicked || state.trims || state.stopped;
                while !called(&state) && state.parked.is_empty() {
                    self.changed.wait(&mut state);
                }
                if !called(&state) {
                    self.changed.wait_for(&mut state, ROUND);
                }
                let kicked = std::mem::take(&mut state.kicked);
                (state.stopped, std::mem::take(&mut state.trims), kicked || !state.parked.is_empty())
            };
            let Some(pages) = pages.upgrade() else { return };
            if stopped {
                return self.let_go(&pages, |_| true, false);
            }
            if trims {
                pages.trim(SPARE_FRAMES_MAX);
                pages.memory().cool();
                self.state.lock().short = pages.is_low();
            }
            if round {
                self.round(&pages);
            }
        }
    }

    fn round(&self, pages: &Arc<Pages>) {
        let began = Instant::now();
        let (waited, guests) = {
            let mut state = self.state.lock();
            let waited = state.parked.front().map(|parked| parked.since.elapsed());
            (waited, std::mem::take(&mut state.guests.expected))
        };
        let made = pages.make_room(waited, guests);
        if guests {
            self.state.lock().guests.looked(began.elapsed(), !made);
        }
        let hope = match made {
            true => Hope::Leaving,
            false if pages.others_have_room() => Hope::Elsewhere,
            false => Hope::None,
        };
        pages.trim(SPARE_FRAMES_MAX);
        let free = pages.memory().available_bytes() > 0;
        self.state.lock().short = pages.is_low();
        if free {
            self.let_go(pages, |parked| !pages.is_crowded_for(parked.page, parked.mode), true);
        }
        self.let_go(pages, |parked| parked.is_overdue(hope), false);
    }

    fn let_go(&self, pages: &Arc<Pages>, which: impl Fn(&Parked) -> bool, room: bool) {
        let all = std::mem::take(&mut self.state.lock().parked);
        let (go, stay): (VecDeque<_>, VecDeque<_>) = all.into_iter().partition(which);
        let mut state = self.state.lock();
        let newer = std::mem::replace(&mut state.parked, stay);
        state.parked.extend(newer);
        drop(state);
        go.into_iter().for_each(|parked| (parked.job)(pages, room));
    }
}

impl Pages {
    pub(super) fn is_low(&self) -> bool {
        self.memory().available_bytes() < self.memory().budget_bytes() / LOW
    }

    /// Whether what is left is for pages that are only read.
    pub(super) fn is_crowded(&self) -> bool {
        self.memory().available_bytes() < for_readers(self.memory().budget_bytes())
    }

    /// Whether not even a page may come that is expected to go on to its home.
    fn is_cramped(&self) -> bool {
        self.memory().available_bytes() < for_readers(self.memory().budget_bytes()) / PASSING_SHARE
    }

    /// Whether the page may not take what is kept for pages that are only read. One whose home has room passes through.
    pub(super) fn is_crowded_for(&self, page: PageId, mode: Mode) -> bool {
        if mode == Mode::Read || !self.is_crowded() {
            return false;
        }
        if self.is_cramped() {
            return true;
        }
        let shard = self.shards.get(number_of(page.extent())).map(|shard| shard.lock());
        let Some(engine) = shard.as_ref().and_then(|shard| shard.engine.as_ref()) else { return false };
        let me = engine.me();
        let room = match engine.home(page) {
            Some(home) if home == me => false,
            Some(home) => self.free.has_room(home.0),
            None => self.free.others_have_room(me.0),
        };
        !room
    }

    fn others_have_room(&self) -> bool {
        self.me().is_some_and(|me| self.free.others_have_room(me.0))
    }

    fn me(&self) -> Option<MemberNo> {
        self.shards.first()?.lock().engine.as_ref().map(Engine::me)
    }

    /// Whether the page may be written without anything staying here that could have left.
    pub(super) fn has_to_write(&self, file: &File, page: PageId) -> bool {
        let shard = self.shards.get(number_of(page.extent())).map(|shard| shard.lock());
        let engine = shard.as_ref().and_then(|shard| shard.engine.as_ref());
        engine.is_some_and(|engine| file.stays_anyway(engine, page))
    }

    /// Looks now and then whether room should be made before somebody needs it. Where that has led to nothing it waits longer each time.
    pub(super) fn watch_memory(&self) {
        if self.memory().is_too_warm() {
            self.evicting.trim();
        }
        let free = self.memory().available_bytes();
        if self.is_low() && self.evicting.0.state.lock().foresight.is_due(free) {
            self.evicting.0.kick();
        }
    }

    /// Gives back the oldest frames without a page, but for so many in each shard. A few at a time, since others wait for the shard.
    fn trim(&self, kept: usize) {
        for number in 0..self.shards.len() {
            let step = |turn: &mut Turn<'_>| {
                let keep = turn.shard.spare.len().saturating_sub(SPARE_FRAMES_STEP);
                turn.release_spare(keep.max(kept))
            };
            while self.turn(number, &mut After::default(), step).is_some_and(|gone| gone > 0) {}
        }
    }

    /// Gives back what it can and asks homes to take back pages; `waited` is for how long somebody has waited for room, `guests` whether
    /// others' pages need more than what is kept for readers. False when nothing is to be hoped for.
    pub(super) fn make_room(self: &Arc<Self>, waited: Option<Duration>, guests: bool) -> bool {
        let budget = self.memory().budget_bytes();
        let (kept, enough) = match guests {
            true => (0, (budget / LOW).max(2 * for_readers(budget))),
            false => (SPARE_FRAMES_MAX, budget / LOW),
        };
        let mut after = After::default();
        let mut hopeful = false;
        let urgent = waited.is_some_and(|waited| waited >= MAPPED_AFTER);
        // For others' pages only what would not be missed leaves: two full members would send each other theirs for ever.
        let spares = guests && waited.is_none();
        let mut round = Round { urgent, spares, ..Round::default() };
        for number in 0..self.shards.len() {
            self.turn(number, &mut after, |turn| {
                turn.end();
                hopeful |= turn.release_spare(0) > 0;
            });
        }
        for file in self.files.all() {
            // What has left so far is there only then.
            self.trim(kept);
            if self.memory().available_bytes() >= enough {
                // Room has come meanwhile. Others may take it before those who wait, who aren't refused for that.
                hopeful = true;
                break;
            }
            hopeful |= self.make_room_in(&file, &mut round, &mut after);
        }
        if waited.is_some() && (urgent || !hopeful) {
            hopeful |= self.offer(round, &mut after);
        }
        self.finish(after);
        hopeful
    }

    /// Asks other members to take in pages that can't go home, as many as are needed.
    fn offer(&self, round: Round, after: &mut After) -> bool {
        let status = self.memory().status();
        let more = for_readers(status.budget_bytes) + (OFFERED_PAGES_MAX * PAGE_BYTES) as u64;
        let wanted = more.saturating_sub(status.available_bytes()) as usize / PAGE_BYTES;
        let pages: Vec<_> =
            round.idle.into_iter().chain(round.mapped).take(wanted.min(OFFERED_PAGES_MAX)).collect();
        let bytes = (pages.len() * PAGE_BYTES) as u64;
        let Some(to) = self.me().filter(|_| bytes > 0).and_then(|me| self.free.taker(me, bytes)) else {
            return false;
        };
        for run in join(pages) {
            let offer = Input::Offer { page: run.first, run: run.pages, to };
            self.turn(number_of(run.first.extent()), after, |turn| turn.input(offer));
        }
        true
    }

    fn make_room_in(self: &Arc<Self>, file: &Arc<File>, round: &mut Round, after: &mut After) -> bool {
        let (mut hopeful, mut mapped) = (false, Vec::new());
        for index in file.memory().resident_runs(0).flatten() {
            let Ok(index) = u32::try_from(index) else { break };
            let (page, _) = file.chunk(index, index);
            let found = self.turn(number_of(page.extent()), after, |turn| turn.evict(file, page, round));
            match found {
                Some(Found::Leaves) => hopeful = true,
                Some(Found::Mapped) => mapped.push(page),
                Some(Found::Stays) | None => {}
            }
        }
        // What programs have mapped goes last, and comes back when they touch it.
        if (round.urgent || !hopeful) && !mapped.is_empty() {
            let (mut by_kernel, mut by_programs) = (Vec::new(), Vec::new());
            mapped.retain(|page| {
                let mark = |turn: &mut Turn<'_>| {
                    let free = !turn.shard.dropping.contains_key(page);
                    // It may be waiting for one that it doesn't have, and that for the room that is made here.
                    if free && turn.is_mapped(*page, Mode::Read) {
                        turn.shard.dropping.insert(*page, false);
                        by_kernel.push(*page);
                    }
                    if free && turn.program_mode(*page).is_some() && turn.shard.withheld.insert(*page) {
                        by_programs.push(*page);
                    }
                    free
                };
                self.turn(number_of(page.extent()), after, mark).unwrap_or(false)
            });
            self.rpc.fabric().hurry();
            for run in join(by_kernel) {
                self.take_from_kernel(run, after);
            }
            self.drop_from_programs(by_programs, after);
            for page in mapped {
                self.turn(number_of(page.extent()), after, |turn| turn.input(Input::Evict { page }));
            }
            hopeful = true;
        }
        hopeful
    }
}

impl File {
    /// Whether the page takes no more room by staying here than it does already. What was fetched to read it goes again, what
    /// was fetched to write it stays. A frame alone says nothing: those of pages that have left are kept for a moment, and a full home
    /// that took pages back into them would fill what it keeps for readers until it could read nothing any more.
    pub(super) fn stays_anyway(&self, engine: &Engine, page: PageId) -> bool {
        let here = self.memory().is_resident(u64::from(page.index)) && engine.page(page).is_some();
        here && engine.has_to_keep(page)
    }
}

/// One look at all pages.
#[derive(Default)]
struct Round {
    urgent: bool,
    /// Only copies leave that others have too.
    spares: bool,
    /// Pages that were offered to homes that are probably full.
    in_vain: usize,
    /// Pages that can't go home, not mapped and mapped.
    idle: Vec<PageId>,
    mapped: Vec<PageId>,
}

impl Round {
    /// Whether a home is asked though it had no room when it was last heard of: some may have come since.
    fn asks_in_vain(&mut self) -> bool {
        self.in_vain += 1;
        self.in_vain <= ASKED_IN_VAIN_MAX
    }

    fn cant_go_home(&mut self, page: PageId, is_mapped: bool) {
        let pages = if is_mapped { &mut self.mapped } else { &mut self.idle };
        if pages.len() < OFFERED_PAGES_MAX {
            pages.push(page);
        }
    }
}

enum Found {
    /// A frame was given back, or the page is on its way out.
    Leaves,
    /// It could leave if neither the kernel nor programs had it.
    Mapped,
    Stays,
}

impl Turn<'_> {
    /// Pages whose home is elsewhere can leave if that takes them, those whose home is here if others have them too.
    fn evict(&mut self, file: &File, page: PageId, round: &mut Round) -> Found {
        let Some(engine) = self.engine() else { return Found::Stays };
        let Some(view) = engine.page(page) else {
            file.release(page, 1);
            return Found::Leaves;
        };
        if let Some(taker) = engine.taker(page) {
            self.urge(taker, page);
            return Found::Leaves;
        }
        if view.busy {
            return Found::Leaves;
        }
        if !matches!(view.state, PageState::Shared | PageState::Exclusive) {
            return Found::Stays;
        }
        // What another member keeps costs nobody anything.
        let goes_home = !engine.has_to_keep(page)
            || !round.spares
                && match engine.home(page) {
                    Some(home) if home == engine.me() => false,
                    Some(home) if self.pages.free.is_full(home) => round.asks_in_vain(),
                    _ => true,
                };
        if !goes_home {
            round.cant_go_home(page, !view.mappers.is_empty());
            return Found::Stays;
        }
        if view.mappers.is_empty() {
            self.input(Input::Evict { page });
            return Found::Leaves;
        }
        if self.shard.dropping.contains_key(&page) {
            return Found::Stays;
        }
        Found::Mapped
    }
}

impl fmt::Debug for Evicting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Evicting").field("parked", &self.0.state.lock().parked.len()).finish()
    }
}
