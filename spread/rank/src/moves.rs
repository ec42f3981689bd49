//! Moves a process as a whole between rank 0 and a worker, and decides when.
//!
//! A thread is a *resident* while it runs the program or sleeps on one of its futexes, because only then does it
//! depend on where the memory is. The thread that moves the process first makes all residents stop. Threads in
//! other system calls are not disturbed: the kernel has only copies of their buffers.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32};
use std::sync::{Arc, Mutex};

use rustix::process::{Resource, getrlimit};
use scifs_channel::roster::Presence;
use scifs_spread_abi::Distribution;
use scifs_spread_policy::{Placement, ProcessSample};

use crate::clocks::{self, SECOND, seconds};
use crate::cpu::{self, Call};
use crate::curfew::Pass;
use crate::link::Key;
use crate::memory::image::{self, DepartError, Image, Lineage};
use crate::memory::{self, Stage, budget, paging};
use crate::peer::{AttachError, Peer};
use crate::process::Process;
use crate::robust::RobustList;
use crate::wire::{Activity, Hello, Order, Reply};
use crate::{cpus, curfew, job, lock, processors, procfs, report, runners};

/// A process reviews its place at these intervals while it runs. Elsewhere, a review takes a round trip.
const HOME_INTERVAL: i64 = SECOND / 50;
const AWAY_INTERVAL: i64 = SECOND / 10;
const RANDOM_INTERVAL: i64 = SECOND / 100;
/// What any move costs, for its connection and for the first touch of each library.
const MOVE_SECONDS_MIN: f64 = 0.02;
/// A rank that has had too little memory is not tried again for this long.
const FULL_INTERVAL: i64 = 10 * SECOND;
/// Asking how much memory is shared takes a message to every node.
const STALLED_NANOS_MIN: i64 = SECOND / 4;
/// A smaller move does not show the rate of the link.
const MEASURED_BYTES_MIN: usize = 16 << 20;
/// These are assumed until the job has measured its link.
const USUAL_BYTES_PER_SECOND: f64 = 1e9;
const USUAL_ROUND_TRIP: i64 = SECOND / 5000;

/// The process's own history, from which the placement decides.
#[derive(Debug)]
struct Reviewer {
    placement: Placement,
    reviewed_at: i64,
    /// The CPU time at the last review.
    work: i64,
    /// A forced distribution leaves the process on rank 0 until then.
    held_until: i64,
    /// The time that its threads have lost on rank 0 in shared memory, and how much makes it look at the cause.
    stalled: i64,
    stalled_max: i64,
    /// The ranks that have lacked the memory for the process, and until when they count as having no CPUs.
    full_until: BTreeMap<usize, i64>,
}

#[derive(Debug)]
pub(crate) struct Moves {
    distribution: Distribution,
    /// The CPUs of each rank that the job can use.
    cpus: Vec<u32>,
    residents: AtomicU32,
    is_moving: AtomicU32,
    pins: AtomicU32,
    /// The process stays on rank 0 for the rest of its program.
    is_confined: AtomicBool,
    /// The worker has asked it to return.
    pub(crate) is_called_home: AtomicBool,
    may_spread_threads: AtomicBool,
    /// The calls since the last review that take a round trip when the process is away.
    pub(crate) calls: AtomicU32,
    next_review: AtomicI64,
    reviewer: Mutex<Reviewer>,
}

/// Keeps the process where it is, until the thread sees [`Moves::is_moving`].
#[must_use]
pub(crate) struct Residence<'a>(&'a Moves);

impl Drop for Residence<'_> {
    fn drop(&mut self) {
        if self.0.residents.fetch_sub(1, SeqCst) == 1 && self.0.is_moving() {
            cpu::wake_all(&self.0.residents);
        }
    }
}

/// Keeps the process where it is during a wait that cannot be interrupted.
#[must_use]
pub(crate) struct Pin<'a>(&'a Moves);

impl Drop for Pin<'_> {
    fn drop(&mut self) {
        if self.0.pins.fetch_sub(1, SeqCst) == 1 {
            cpu::wake_all(&self.0.pins);
        }
    }
}

impl<'a> Residence<'a> {
    pub(crate) fn pin(self) -> Pin<'a> {
        self.0.pins.fetch_add(1, SeqCst);
        Pin(self.0)
    }
}

impl Moves {
    pub(crate) fn new(distribution: Distribution, cpus: Vec<u32>) -> Self {
        let distribution =
            if cpus::working_ranks(&cpus).len() == 1 { Distribution::Never } else { distribution };
        let now = clocks::now();
        let next_review = match distribution {
            Distribution::Auto | Distribution::Always => now + HOME_INTERVAL,
            Distribution::Remote | Distribution::Random => now,
            Distribution::Never | Distribution::RemoteThreads | Distribution::RandomThreads => i64::MAX,
        };
        let reviewer = Reviewer {
            placement: Placement::default(),
            reviewed_at: now,
            work: work_nanos(),
            held_until: 0,
            stalled: 0,
            stalled_max: STALLED_NANOS_MIN,
            full_until: BTreeMap::new(),
        };
        Self {
            distribution,
            cpus,
            residents: 0.into(),
            is_moving: 0.into(),
            pins: 0.into(),
            is_confined: processors::has_run_unchecked_code().into(),
            is_called_home: false.into(),
            may_spread_threads: false.into(),
            calls: 0.into(),
            next_review: next_review.into(),
            reviewer: Mutex::new(reviewer),
        }
    }

    /// Returns the CPU time after which a thread must stop for a review.
    pub(crate) fn interval(&self, is_away: bool) -> i64 {
        match self.distribution {
            Distribution::Random => RANDOM_INTERVAL,
            _ if is_away => AWAY_INTERVAL,
            _ => HOME_INTERVAL,
        }
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.is_moving.load(SeqCst) != 0
    }

    /// Waits for the end of a move.
    pub(crate) fn reside(&self) -> Residence<'_> {
        loop {
            self.residents.fetch_add(1, SeqCst);
            let residence = Residence(self);
            if !self.is_moving() {
                return residence;
            }
            drop(residence);
            self.await_move();
        }
    }

    fn await_move(&self) {
        cpu::wait_while(&self.is_moving, |is_moving| is_moving != 0);
    }

    pub(crate) fn is_review_due(&self) -> bool {
        clocks::now() >= self.next_review.load(SeqCst)
    }

    /// Returns whether the process needs more CPUs than one rank has, and the job has them to spare.
    pub(crate) fn may_spread_threads(&self) -> bool {
        self.may_spread_threads.load(SeqCst)
    }

    /// Tells the job's other processes how busy this one's threads keep each rank.
    pub(crate) fn claim_spread(&self, load_by_rank: &[f64]) {
        let loads = job::table().loads(&self.cpus);
        lock(&self.reviewer).placement.claim_spread(loads, seconds(clocks::now()), load_by_rank);
    }

    /// Returns how busy they keep each rank.
    pub(crate) fn other_loads(&self) -> Vec<f64> {
        lock(&self.reviewer).placement.other_loads(job::table().loads(&self.cpus), seconds(clocks::now()))
    }

    /// Tells them that its CPUs are free, before it exits or executes another program.
    pub(crate) fn release(&self) {
        lock(&self.reviewer).placement.release(job::table().loads(&self.cpus), seconds(clocks::now()));
    }

    /// Works like [`Process::confine`] for a resident, which cannot move the process itself.
    pub(crate) fn call_home_for_good(&self) {
        self.is_confined.store(true, SeqCst);
        self.is_called_home.store(true, SeqCst);
    }

    /// Keeps the process on rank 0 for a while.
    fn hold(&self) {
        let now = clocks::now();
        let mut reviewer = lock(&self.reviewer);
        reviewer.placement.hold(seconds(now));
        reviewer.held_until = now + AWAY_INTERVAL;
    }
}

/// Returns the CPU time of this process on all ranks.
fn work_nanos() -> i64 {
    let own = runners::cpu_nanos(libc::CLOCK_PROCESS_CPUTIME_ID);
    own.saturating_add(job::table().own_usage().own.load(SeqCst))
}

/// Returns whether the kernel of rank 0 must see all that the process computes and allocates.
fn is_watched_by_kernel() -> bool {
    let has_timer = |kind: i32| {
        let mut setting = [[0_i64; 2]; 2];
        let _ = Call::new(libc::SYS_getitimer, &[kind as usize, setting.as_mut_ptr() as usize]).make();
        setting[1] != [0, 0]
    };
    getrlimit(Resource::Cpu).current.is_some()
        || memory::is_limited()
        || has_timer(libc::ITIMER_VIRTUAL)
        || has_timer(libc::ITIMER_PROF)
}

/// The calling thread must have blocked signals, and must be no resident.
impl Process {
    /// Reviews the process's place if that is due, and moves it.
    pub(crate) fn review_place(&self) {
        let moves = &self.moves;
        let due = moves.next_review.load(SeqCst);
        let now = clocks::now();
        // Only one thread gets past this.
        if now < due || moves.next_review.compare_exchange(due, i64::MAX - 1, SeqCst, SeqCst).is_err() {
            return;
        }
        let rank = image::if_away(|image| image.peer.rank).unwrap_or(0);
        let wanted = self.choose_rank(rank, now);
        if self.regrets_sharing() {
            self.unshare_memory();
        }
        if wanted != rank {
            self.move_to(wanted);
        }
        let interval = moves.interval(image::current().is_some());
        moves.next_review.store(clocks::now() + interval, SeqCst);
    }

    fn choose_rank(&self, rank: usize, now: i64) -> usize {
        let moves = &self.moves;
        let is_spread = memory::board().is_spread.load(SeqCst);
        let can_move = Stage::current() < Stage::Moving
            && !is_spread
            && !moves.is_confined.load(SeqCst)
            && !job::table().is_retired.load(SeqCst)
            && !curfew::has_begun()
            && !self.is_retired()
            && moves.pins.load(SeqCst) == 0;
        let mut ranks = cpus::working_ranks(&moves.cpus);
        ranks.retain(|rank| !job::presence(*rank).is_given_up());
        match moves.distribution {
            Distribution::Remote | Distribution::Random
                if !can_move || now < lock(&moves.reviewer).held_until =>
            {
                rank
            }
            Distribution::Remote if rank == 0 && ranks.len() > 1 => {
                ranks[1 + std::process::id() as usize % (ranks.len() - 1)]
            }
            Distribution::Remote => rank,
            Distribution::Random => ranks[RandomState::new().hash_one(now) as usize % ranks.len()],
            // The placement of its threads makes the claims.
            _ if is_spread => {
                // A job whose threads mostly run on several ranks needs its shared memory.
                let mut reviewer = lock(&moves.reviewer);
                reviewer.stalled = (reviewer.stalled - HOME_INTERVAL).max(0);
                rank
            }
            _ => self.consult_placement(rank, now, can_move),
        }
    }

    fn consult_placement(&self, rank: usize, now: i64, can_move: bool) -> usize {
        let moves = &self.moves;
        let Activity { active_nanos, own_bytes } = match image::if_away(|it| it.peer.request(Order::Activity))
        {
            Some(Reply::Activity(activity)) => activity,
            _ => Activity { active_nanos: 0, own_bytes: Lineage::own_bytes() },
        };
        let active = runners::take_active_nanos() + active_nanos;
        let work = work_nanos();
        let move_seconds = MOVE_SECONDS_MIN
            + own_bytes as f64 / job::table().bytes_per_second().unwrap_or(USUAL_BYTES_PER_SECOND);
        // More CPUs are of no use to a process that waits for its memory, and sharing would make that far slower.
        let is_paging = seconds(paging::nanos_since_paging()) < move_seconds;
        let mut reviewer = lock(&moves.reviewer);
        let work = (work - std::mem::replace(&mut reviewer.work, work)).max(0);
        let elapsed = (now - std::mem::replace(&mut reviewer.reviewed_at, now)).max(1);
        let sample = ProcessSample {
            now: seconds(now),
            seconds: seconds(elapsed),
            rank,
            // The time in system calls counts as idle, even if the kernel is working.
            active: seconds(active.max(work)),
            work: seconds(work),
            calls: moves.calls.swap(0, SeqCst),
            round_trip: seconds(job::table().round_trip().unwrap_or(USUAL_ROUND_TRIP)),
            move_seconds,
            can_move: can_move && (rank != 0 || !is_paging),
        };
        if Stage::current() == Stage::Shared {
            let wanted = sample.active.min(sample.seconds * f64::from(moves.cpus[0]));
            reviewer.stalled +=
                ((wanted - sample.work).max(0.0) / wanted.max(sample.seconds) * elapsed as f64) as i64;
        }
        let mut cpus = moves.cpus.clone();
        reviewer.full_until.retain(|_, time| *time > now);
        for full in reviewer.full_until.keys() {
            cpus[*full] = 0;
        }
        for absent in
            (1..cpus.len()).filter(|other| *other != rank && job::presence(*other) != Presence::Present)
        {
            cpus[absent] = 0;
        }
        let decision = reviewer.placement.review(job::table().loads(&cpus), &sample);
        moves.may_spread_threads.store(decision.may_spread_threads && !is_paging, SeqCst);
        decision.rank
    }

    /// Returns whether the memory is shared, does not fit in the node of rank 0, and has kept the threads there
    /// waiting for as long as making it private again would take.
    fn regrets_sharing(&self) -> bool {
        let mut reviewer = lock(&self.moves.reviewer);
        if self.moves.distribution != Distribution::Auto || reviewer.stalled < reviewer.stalled_max {
            return false;
        }
        let bytes = if Stage::current() == Stage::Shared { memory::shared().stored_bytes() } else { 0 };
        if bytes < budget::bytes_of_node() / 4 * 3 {
            reviewer.stalled = 0;
            reviewer.stalled_max = STALLED_NANOS_MIN;
            return false;
        }
        reviewer.stalled_max =
            STALLED_NANOS_MIN.max((bytes as f64 / USUAL_BYTES_PER_SECOND * SECOND as f64) as i64);
        reviewer.stalled >= reviewer.stalled_max
    }

    /// Brings the process to rank 0 for something that is possible only there, and keeps it there for a while.
    pub(crate) fn come_home(&self) {
        while image::current().is_some() {
            cpu::wait_while(&self.moves.pins, |pins| pins > 0);
            self.moves.await_move();
            self.move_to(0);
        }
        self.moves.hold();
    }

    /// Does the same for the rest of the program.
    pub(crate) fn confine(&self) {
        self.moves.is_confined.store(true, SeqCst);
        // A move that has begun before this may still take the process away.
        self.moves.await_move();
        self.come_home();
    }

    /// Does nothing if the process is pinned, or if another thread is moving it.
    fn move_to(&self, rank: usize) {
        let moves = &self.moves;
        if moves.is_moving.swap(1, SeqCst) != 0 {
            return;
        }
        self.seats.interrupt_all();
        cpu::wait_while(&moves.residents, |residents| residents > 0);
        let holds_shared_mutex = || self.seats.robust_lists().into_iter().any(RobustList::has_shared_mutex);
        if moves.pins.load(SeqCst) == 0 && (image::current().is_some() || !holds_shared_mutex()) {
            let start = clocks::now();
            self.move_memory(rank);
            job::table().traffic.moving_nanos.fetch_add(clocks::now() - start, SeqCst);
        }
        moves.is_moving.store(0, SeqCst);
        cpu::wake_all(&moves.is_moving);
    }

    fn move_memory(&self, rank: usize) {
        let space = lock(&self.space);
        let mut current = image::hold_exclusively();
        // A process that goes on to a third rank passes through rank 0, so its parent's pages stay shared.
        if let Some(image) = current.take() {
            image.bring_back();
            job::table().traffic.returns.fetch_add(1, SeqCst);
        }
        if rank == 0 || space.is_shared() || self.moves.is_confined.load(SeqCst) {
            return;
        }
        if is_watched_by_kernel() {
            self.moves.is_confined.store(true, SeqCst);
            return self
                .report_staying(&"it has a limit on its memory or its CPU time, or a timer of the latter");
        }
        match self.depart(rank, space.lineage) {
            Err(_) if curfew::has_begun() => {}
            Err(_) if job::presence(rank).is_given_up() => self.moves.hold(),
            Ok(image) => *current = Some(Arc::new(image)),
            Err(error) => {
                if let DepartError::Room(_) = error {
                    lock(&self.moves.reviewer).full_until.insert(rank, clocks::now() + FULL_INTERVAL);
                }
                self.moves.hold();
                self.report_staying(&error);
            }
        }
    }

    fn depart(&self, rank: usize, lineage: Lineage) -> Result<Image, DepartError> {
        let pass = Pass::take(rank)?;
        pass.subscribe();
        let key = Key::read(&self.settings.job_file).map_err(AttachError::Key)?;
        let shared = memory::shared();
        let tick = self.moves.interval(true);
        let name = crate::process_name(&self.settings);
        let hello = Hello::Host { name, bytes: shared.bytes(), fixed: shared.fixed(), tick };
        let peer = Peer::attach(rank, &self.settings.endpoints[rank], &key, &hello)?;
        if peer.host.slack_bytes < Lineage::own_bytes() as i64 {
            return Err(DepartError::Room(rank));
        }
        // Waiting for a CPU says nothing about the link.
        let unhindered_now = || clocks::now() - procfs::nanos_without_cpu();
        let start = unhindered_now();
        let (image, bytes) = Image::depart(peer, pass, key, lineage, &self.executable.link)?;
        job::table().traffic.departures.fetch_add(1, SeqCst);
        if bytes >= MEASURED_BYTES_MIN {
            job::table().note_rate(bytes as f64 / seconds(unhindered_now() - start));
        }
        Ok(image)
    }

    pub(crate) fn report_staying(&self, reason: &dyn std::fmt::Display) {
        report::warn(&format!("{} stays on rank 0: {reason}", self.executable.path.display()));
    }
}
