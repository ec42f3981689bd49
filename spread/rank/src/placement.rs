//! Measures the threads at regular intervals, and moves them as the [`Policy`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use scifs_spread_abi::{Distribution, REGIONS_MAX, Settings};
use scifs_spread_policy::{Interval, Move, Phase, Policy, Sample, ThreadId};

use crate::clocks::{self, SECOND, seconds};
use crate::cpu::Core;
use crate::memory::Stage;
use crate::moves::Moves;
use crate::peer::Peer;
use crate::peers::Peers;
use crate::profile::Profiler;
use crate::report::{self, OrFail};
use crate::robust::RobustList;
use crate::runners::{self, ENDED, Usage};
use crate::space::Space;
use crate::wire::{Order, Reply};
use crate::{cpus, lock, memory};

const INTERVAL: Duration = Duration::from_millis(20);
const RANDOM_INTERVAL: Duration = Duration::from_millis(2);
/// A region whose calls take this long is a phase of its own. Shorter ones usually alternate on the same
/// data, and so are best placed together.
const LONG_CALL_NANOS: u64 = SECOND as u64 / 10;
/// To the policy, a rank whose host is leaving or gone looks too busy for any thread.
const LOAD_OF_ABSENT_RANK: f64 = 1e9;
/// This names a file that gets the policy's input, one line of JSON for each interval.
const TRACE_VARIABLE: &str = "SCIFS_SPREAD_TRACE";

/// What the placement knows of one of the program's threads.
#[derive(Debug)]
pub(crate) struct Seat {
    core: Arc<Core>,
    destination: AtomicUsize,
    preferred: OnceLock<usize>,
    /// The thread has needed rank 0 since the last interval.
    needs_home: AtomicBool,
    robust_list: AtomicUsize,
    pub(crate) calls: AtomicU32,
    /// The CPU time that it has used on other ranks, up to its last return.
    pub(crate) remote_nanos: AtomicI64,
}

impl Seat {
    pub(crate) fn destination(&self) -> usize {
        self.destination.load(SeqCst)
    }

    pub(crate) fn set_robust_list(&self, list: RobustList) {
        self.robust_list.store(list.0, SeqCst);
    }

    fn send_to(&self, rank: usize) {
        if rank != 0 {
            set_spread(true);
        }
        if self.destination.swap(rank, SeqCst) != rank {
            self.core.interrupt();
        }
    }

    /// Brings the thread to rank 0, because it cannot continue elsewhere.
    pub(crate) fn confine(&self) {
        self.needs_home.store(true, SeqCst);
        self.send_to(0);
    }
}

fn set_spread(is_spread: bool) {
    let flag = &memory::board().is_spread;
    // Even a store of the same value would take the page away from the other nodes.
    if flag.load(SeqCst) != is_spread {
        flag.store(is_spread, SeqCst);
    }
}

/// The threads of the process.
#[derive(Debug)]
pub(crate) struct Seats {
    distribution: Distribution,
    cpus: Vec<u32>,
    /// The process can use the other ranks for its threads.
    is_spreading: AtomicBool,
    seats: Mutex<BTreeMap<ThreadId, Arc<Seat>>>,
    changed: Condvar,
}

impl Seats {
    pub(crate) fn new(distribution: Distribution, cpus: &[u32]) -> Self {
        let distribution =
            if cpus::working_ranks(cpus).len() == 1 { Distribution::Never } else { distribution };
        Self {
            distribution,
            cpus: cpus.into(),
            is_spreading: false.into(),
            seats: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// Returns whether even a process with a single thread uses other ranks.
    pub(crate) fn moves_first_thread(&self) -> bool {
        matches!(self.distribution, Distribution::RemoteThreads | Distribution::RandomThreads)
    }

    /// Returns whether threads leave without being measured.
    pub(crate) fn spreads_at_once(&self) -> bool {
        !matches!(self.distribution, Distribution::Auto | Distribution::Never)
    }

    fn is_random(&self) -> bool {
        matches!(self.distribution, Distribution::Random | Distribution::RandomThreads)
    }

    /// Applies the distribution's own rule from now on, also to the single thread that the process has so far.
    pub(crate) fn start_spreading(&self) {
        self.is_spreading.store(true, SeqCst);
        for seat in lock(&self.seats).values() {
            seat.send_to(self.first_fixed_rank().unwrap_or(0));
        }
    }

    /// Adds a thread, which starts on `rank` unless the distribution has its own rule.
    pub(crate) fn add(&self, core: &Arc<Core>, mut rank: usize) -> Arc<Seat> {
        let seat = Arc::new(Seat {
            core: Arc::clone(core),
            destination: 0.into(),
            preferred: OnceLock::new(),
            needs_home: false.into(),
            robust_list: 0.into(),
            calls: 0.into(),
            remote_nanos: 0.into(),
        });
        let mut seats = lock(&self.seats);
        if let Some(first) = self.first_fixed_rank() {
            let mut threads = vec![0_u32; self.cpus.len()];
            for seat in seats.values() {
                threads[seat.destination()] += 1;
            }
            let ranks = cpus::working_ranks(&self.cpus).into_iter().filter(|rank| *rank >= first);
            let emptiest = ranks.min_by_key(|rank| threads[*rank] / self.cpus[*rank]);
            rank = emptiest.unwrap_or(0);
        }
        seat.send_to(rank);
        seats.insert(core.id(), Arc::clone(&seat));
        self.changed.notify_all();
        seat
    }

    /// Returns the first rank that gets threads, if they are placed without measurements.
    fn first_fixed_rank(&self) -> Option<usize> {
        match self.distribution {
            _ if !self.is_spreading.load(SeqCst) => None,
            Distribution::Always | Distribution::Random | Distribution::RandomThreads => Some(0),
            Distribution::Remote | Distribution::RemoteThreads => Some(cpus::working_ranks(&self.cpus)[1]),
            Distribution::Auto | Distribution::Never => None,
        }
    }

    pub(crate) fn prefer(&self, seat: &Seat, rank: usize) {
        let rank = *seat.preferred.get_or_init(|| rank % self.cpus.len());
        if let Some(first) = self.first_fixed_rank() {
            seat.send_to(rank.max(first));
        } else if memory::board().is_spread.load(SeqCst) {
            seat.send_to(rank);
        }
    }

    /// Returns whether it was the last thread.
    pub(crate) fn remove(&self, seat: &Seat) -> bool {
        let mut seats = lock(&self.seats);
        seats.remove(&seat.core.id());
        seats.is_empty()
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.seats).len()
    }

    pub(crate) fn robust_lists(&self) -> Vec<RobustList> {
        lock(&self.seats).values().map(|seat| RobustList(seat.robust_list.load(SeqCst))).collect()
    }

    pub(crate) fn find(&self, thread: ThreadId) -> Option<Arc<Seat>> {
        lock(&self.seats).get(&thread).cloned()
    }

    /// Makes every thread, and [`watch`], check whether the process is moving or is leaving the ranks.
    pub(crate) fn interrupt_all(&self) {
        for seat in lock(&self.seats).values() {
            seat.core.interrupt();
        }
        self.changed.notify_all();
    }

    /// Waits for the end of an interval. None ends while a single thread runs on rank 0.
    fn await_interval(&self, peers: &Peers) {
        let is_random = self.is_random();
        let is_dull = |seats: &mut BTreeMap<_, Arc<Seat>>| {
            let is_alone = seats.len() <= 1 && seats.values().all(|seat| seat.destination() == 0);
            is_alone && !is_random && !peers.is_closing() && !memory::board().is_spread.load(SeqCst)
        };
        drop(self.changed.wait_while(lock(&self.seats), is_dull).unwrap_or_else(PoisonError::into_inner));
        std::thread::sleep(if is_random { RANDOM_INTERVAL } else { INTERVAL });
    }
}

/// Returns when the process leaves the ranks.
pub(crate) fn watch(placer: &Mutex<Placer>, seats: &Seats, peers: &Peers, moves: &Moves) {
    while !peers.is_closing() {
        seats.await_interval(peers);
        if peers.follow_roster() {
            seats.interrupt_all();
        }
        lock(placer).review(seats, peers, moves);
    }
    set_spread(false);
}

#[derive(Debug)]
pub(crate) struct Placer {
    policy: Policy,
    reviewed_at: i64,
    /// The ranks that had threads at the last review.
    used_ranks: BTreeSet<usize>,
    /// The most memory that each has had in the present attempt. HMMER starts new threads for each query, and
    /// the pages that they fetch again must not pass for new ones.
    peak_pages: BTreeMap<usize, u64>,
    /// The page faults of each at its last measurement.
    faults: BTreeMap<usize, u64>,
    remote_work: i64,
    profiler: Option<Profiler>,
    trace: Option<File>,
}

impl Placer {
    pub(crate) fn new(settings: &Settings, cpus: &[u32]) -> Self {
        Self {
            policy: Policy::new(cpus),
            reviewed_at: clocks::now(),
            used_ranks: BTreeSet::new(),
            peak_pages: BTreeMap::new(),
            faults: BTreeMap::new(),
            remote_work: 0,
            profiler: Profiler::new(settings),
            trace: None,
        }
    }

    /// Opens the trace, if the user wants one.
    pub(crate) fn start_trace(&mut self) {
        if let Some(path) = std::env::var_os(TRACE_VARIABLE) {
            self.trace = Some(report::keep(&File::create(path).or_fail("create the trace")).into());
        }
    }

    /// Returns the rank for a new thread.
    pub(crate) fn admit(&mut self, seats: &Seats, peers: &Peers, moves: &Moves) -> usize {
        // The time in which the process had a single thread must not count as a part of what follows.
        if clocks::now() - self.reviewed_at > 2 * INTERVAL.as_nanos() as i64 {
            self.review(seats, peers, moves);
        }
        if seats.distribution != Distribution::Auto || !may_leave(moves) {
            return 0;
        }
        let rank =
            self.policy.admit(lock(&seats.seats).iter().map(|(thread, seat)| (*thread, seat.destination())));
        // The thread may have exited by the end of the interval.
        self.used_ranks.extend((rank != 0).then_some(rank));
        rank
    }

    /// Starts a new interval, without judging the present one.
    pub(crate) fn skip_interval(&mut self, seats: &Seats, peers: &Peers) {
        self.measure(seats, peers);
    }

    fn review(&mut self, seats: &Seats, peers: &Peers, process: &Moves) {
        let mut other_loads = process.other_loads();
        for (rank, load) in other_loads.iter_mut().enumerate().skip(1) {
            if peers.rank(rank).is_none_or(Peer::is_given_up) {
                *load = LOAD_OF_ABSENT_RANK;
            }
        }
        let interval = Interval { other_loads, ..self.measure(seats, peers) };
        if let Some(trace) = &mut self.trace {
            trace
                .write_all(format!("{}\n", serde_json::json!(interval)).as_bytes())
                .or_fail("write the trace");
        }
        let review = self.policy.review(&interval);
        if let Some(profiler) = &mut self.profiler {
            profiler.record(&interval, review.gain);
        }
        let moves = match seats.distribution {
            Distribution::Auto if may_leave(process) => review.moves,
            _ if seats.is_random() => random_moves(&interval, &cpus::working_ranks(&seats.cpus)),
            _ => Vec::new(),
        };
        if memory::board().is_spread.load(SeqCst) {
            let mut loads = vec![0.0; seats.cpus.len()];
            for sample in &interval.threads {
                loads[sample.rank] += (sample.active / interval.seconds).min(1.0);
            }
            process.claim_spread(&loads);
        }
        if review.has_failed && seats.distribution == Distribution::Auto {
            report::warn(
                "the threads were slower on several ranks, so they continue on rank 0 and will try again \
                 now and then; --profile shows why",
            );
        }
        let seats = lock(&seats.seats);
        for Move { thread, rank } in moves {
            if let Some(seat) = seats.get(&thread) {
                seat.send_to(rank);
            }
        }
        set_spread(seats.values().any(|seat| seat.destination() != 0));
    }

    fn measure(&mut self, seats: &Seats, peers: &Peers) -> Interval {
        let seats: Vec<_> =
            lock(&seats.seats).iter().map(|(thread, seat)| (*thread, Arc::clone(seat))).collect();
        // A thread that was sent away has left its last measurements behind.
        let used: BTreeSet<_> =
            seats.iter().map(|(_, seat)| seat.destination()).filter(|rank| *rank != 0).collect();
        let ranks = &std::mem::replace(&mut self.used_ranks, used) | &self.used_ranks;
        let now = clocks::now();
        let elapsed = (now - std::mem::replace(&mut self.reviewed_at, now)).max(1);
        let (mut usages, mut accesses) = runners::measure();
        let mut new_pages = 0;
        let mut faults = 0;
        let mut ended_rank = 0;
        if !self.policy.may_spread() {
            self.peak_pages.retain(|rank, _| ranks.contains(rank));
        }
        for (rank, reply) in peers.ask_each(ranks.iter().copied(), &Order::Measure) {
            let Reply::Measurement(measurement) = reply else { unreachable!("the reply is {reply:?}") };
            let peak = self.peak_pages.entry(rank).or_insert(measurement.resident_pages);
            new_pages += measurement.resident_pages.saturating_sub(*peak);
            *peak = measurement.resident_pages.max(*peak);
            faults +=
                measurement.faults.saturating_sub(self.faults.insert(rank, measurement.faults).unwrap_or(0));
            accesses.extend(measurement.accesses);
            for (thread, usage) in measurement.usages {
                self.remote_work += usage.work;
                if thread == ENDED && usage.active > 0 {
                    ended_rank = rank;
                }
                usages.entry(thread).or_default().add(usage);
            }
        }
        if let Some(profiler) = self.profiler.as_mut().filter(|_| !ranks.is_empty()) {
            profiler.record_accesses(&accesses);
        }
        let sample = |thread, usage: Usage| Sample {
            thread,
            active: seconds(usage.active),
            work: seconds(usage.work),
            ..Sample::default()
        };
        let mut threads = Vec::new();
        for (thread, seat) in seats {
            threads.push(Sample {
                rank: seat.destination(),
                preferred: seat.preferred.get().copied(),
                calls: seat.calls.swap(0, SeqCst),
                needs_home: seat.needs_home.swap(false, SeqCst),
                ..sample(thread, usages.remove(&thread).unwrap_or_default())
            });
        }
        let mut ended = Usage::default();
        for usage in usages.into_values() {
            ended.add(usage);
        }
        let ended = (ended.active > 0).then(|| Sample { rank: ended_rank, ..sample(ENDED, ended) });
        let other_loads = Vec::new();
        Interval {
            seconds: seconds(elapsed),
            phase: phase(now),
            new_pages,
            faults,
            other_loads,
            threads,
            ended,
        }
    }

    /// Writes the profile when the program ends, and returns the work of the other ranks in nanoseconds.
    pub(crate) fn finish(&mut self, seats: &Seats, peers: &Peers, space: &Mutex<Space>) -> i64 {
        let interval = self.measure(seats, peers);
        if let Some(mut profiler) = self.profiler.take() {
            profiler.record(&interval, self.policy.review(&interval).gain);
            profiler.write(&lock(space));
        }
        self.remote_work
    }
}

/// Sharing the memory is costly and seldom undone, so the first thread leaves only if moving whole processes is not enough.
fn may_leave(moves: &Moves) -> bool {
    Stage::current() == Stage::Shared || moves.may_spread_threads()
}

/// The serial code after a region belongs to its phase, because it pays for fetching the results.
fn phase(now: i64) -> Phase {
    let progress = &memory::board().progress;
    let region = progress.current.load(SeqCst).min(REGIONS_MAX - 1);
    let record = &progress.regions[region];
    let running = match progress.started.load(SeqCst) {
        0 => 0,
        started => (now as u64).saturating_sub(started),
    };
    let calls = record.calls.load(SeqCst).saturating_sub((running > 0).into());
    let usual = record.nanos.load(SeqCst) / calls.max(1);
    if running.max(usual) >= LONG_CALL_NANOS { 1 + region } else { 0 }
}

fn random_moves(interval: &Interval, ranks: &[usize]) -> Vec<Move> {
    let random = RandomState::new();
    let threads = interval.threads.iter().map(|sample| sample.thread);
    threads
        .map(|thread| Move { thread, rank: ranks[random.hash_one(thread) as usize % ranks.len()] })
        .collect()
}
