//! A deterministic model of a job, in which the threads of each rank share its CPUs equally.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;

use super::{HOME, Loads, Placement, ProcessSample};

pub(super) const LAN: f64 = 0.0002;
pub(super) const SLOW_LINK: f64 = 0.0006;
const STEP: f64 = 0.002;
/// A review follows this much CPU time of a thread at home, and this much real time elsewhere.
const HOME_TICK: f64 = 0.02;
const AWAY_TICK: f64 = 0.1;
/// Rank 0 spends this much CPU time on each call from another rank.
const SERVING_TIME: f64 = 0.00003;

pub(super) fn table(ranks: usize) -> Vec<AtomicU64> {
    (0..Loads::cells(ranks)).map(|_| AtomicU64::new(0)).collect()
}

/// A xorshift generator.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn bits(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }

    pub(super) fn between(&mut self, low: f64, high: f64) -> f64 {
        low + (high - low) * (self.bits() % 1000) as f64 / 1000.0
    }
}

/// A part of a program in which it behaves uniformly.
#[derive(Clone, Copy)]
pub(super) struct Stage {
    /// The busy threads. Without any, the process sleeps.
    threads: f64,
    /// The work of each thread, or the length of the sleep.
    seconds: f64,
    calls_per_work: f64,
}

pub(super) fn threaded(threads: u32, seconds: f64) -> Stage {
    Stage { threads: threads.into(), seconds, calls_per_work: 0.0 }
}

pub(super) fn compute(seconds: f64) -> Stage {
    threaded(1, seconds)
}

pub(super) fn sleep(seconds: f64) -> Stage {
    threaded(0, seconds)
}

pub(super) fn call(calls: u32, seconds: f64) -> Stage {
    Stage { calls_per_work: f64::from(calls) / seconds, ..compute(seconds) }
}

#[derive(Default)]
pub(super) struct Process {
    pub(super) rank: usize,
    pub(super) is_pinned: bool,
    stages: VecDeque<Stage>,
    placement: Placement,
    moving_until: f64,
    /// The rest describes the time since its last review.
    sample: ProcessSample,
    calls: f64,
    thread_work: f64,
}

impl Process {
    /// Returns the time for round trips in each second of work.
    fn waiting(&self, round_trip: f64) -> f64 {
        if self.rank == HOME { 0.0 } else { self.stages[0].calls_per_work * round_trip }
    }

    /// Runs it for one step, in which a second of work takes `slowdown` seconds. Returns the work.
    fn run(&mut self, slowdown: f64) -> f64 {
        let stage = &mut self.stages[0];
        let progress = if stage.threads == 0.0 { STEP } else { STEP / slowdown };
        let work = stage.threads * progress;
        stage.seconds -= progress;
        self.sample.active += stage.threads * STEP;
        self.sample.work += work;
        self.calls += work * stage.calls_per_work;
        self.thread_work += work / stage.threads.max(1.0);
        if stage.seconds < 1e-9 {
            self.stages.pop_front();
        }
        work
    }

    fn is_due(&self) -> bool {
        if self.rank == HOME {
            self.thread_work >= HOME_TICK - 1e-9
        } else {
            self.sample.seconds >= AWAY_TICK
        }
    }
}

pub(super) struct Simulation {
    cpus: Vec<u32>,
    cells: Vec<AtomicU64>,
    /// The threads that want each CPU of a rank, but at least 1.
    crowding: Vec<f64>,
    /// The programs that start as soon as fewer than `jobs` processes exist.
    queue: VecDeque<Vec<Stage>>,
    pub(super) jobs: usize,
    pub(super) round_trip: f64,
    pub(super) move_seconds: f64,
    pub(super) processes: Vec<Process>,
    pub(super) now: f64,
    pub(super) work: f64,
    pub(super) moves: usize,
    /// The first time at which a process on rank 0 was allowed to spread its threads.
    pub(super) spread_at: Option<f64>,
}

impl Simulation {
    pub(super) fn new(cpus: &[u32], programs: impl IntoIterator<Item = Vec<Stage>>) -> Self {
        Self {
            cpus: cpus.into(),
            cells: table(cpus.len()),
            crowding: vec![1.0; cpus.len()],
            queue: programs.into_iter().collect(),
            jobs: usize::MAX,
            round_trip: LAN,
            move_seconds: 0.025,
            processes: Vec::new(),
            now: 0.0,
            work: 0.0,
            moves: 0,
            spread_at: None,
        }
    }

    pub(super) fn start(&mut self, rank: usize, stages: Vec<Stage>) -> &mut Process {
        self.processes.push(Process { rank, stages: stages.into(), ..Process::default() });
        self.processes.last_mut().unwrap()
    }

    pub(super) fn processes_by_rank(&self) -> Vec<usize> {
        let mut counts = vec![0; self.cpus.len()];
        for process in &self.processes {
            counts[process.rank] += 1;
        }
        counts
    }

    /// Returns the mean number of CPUs that have done the programs' work.
    pub(super) fn speed(&self) -> f64 {
        self.work / self.now
    }

    pub(super) fn run_until(&mut self, time: f64) {
        while self.now < time {
            self.step();
        }
    }

    pub(super) fn finish(&mut self) {
        while !self.queue.is_empty() || !self.processes.is_empty() {
            self.step();
        }
    }

    fn step(&mut self) {
        while self.processes.len() < self.jobs
            && let Some(stages) = self.queue.pop_front()
        {
            self.start(HOME, stages);
        }
        self.update_crowding();
        let (began, now) = (self.now, self.now + STEP);
        let loads = Loads::new(&self.cells, &self.cpus);
        for process in &mut self.processes {
            process.sample.seconds += STEP;
            if began < process.moving_until {
                continue;
            }
            let work = process.run(self.crowding[process.rank] + process.waiting(self.round_trip));
            self.work += work;
            if process.stages.is_empty() {
                process.placement.release(loads, now);
            } else if work > 0.0 && process.is_due() {
                let sample = ProcessSample {
                    now,
                    rank: process.rank,
                    calls: std::mem::take(&mut process.calls) as u32,
                    round_trip: self.round_trip,
                    move_seconds: self.move_seconds,
                    can_move: !process.is_pinned,
                    ..std::mem::take(&mut process.sample)
                };
                process.thread_work = 0.0;
                let decision = process.placement.review(loads, &sample);
                if decision.rank != process.rank {
                    process.rank = decision.rank;
                    process.moving_until = now + self.move_seconds;
                    self.moves += 1;
                } else if decision.may_spread_threads {
                    self.spread_at.get_or_insert(now);
                }
            }
        }
        self.processes.retain(|process| !process.stages.is_empty());
        self.now = now;
    }

    /// The share of its time in which a thread wants a CPU depends on the crowding itself. One iteration in
    /// each step is enough to follow it.
    fn update_crowding(&mut self) {
        let mut runnable = vec![0.0; self.cpus.len()];
        for process in self.processes.iter().filter(|process| self.now >= process.moving_until) {
            let (stage, crowding) = (process.stages[0], self.crowding[process.rank]);
            let speed = stage.threads / (crowding + process.waiting(self.round_trip));
            runnable[process.rank] += speed * crowding;
            if process.rank != HOME {
                runnable[HOME] += speed * stage.calls_per_work * SERVING_TIME * self.crowding[HOME];
            }
        }
        for (rank, threads) in runnable.into_iter().enumerate() {
            self.crowding[rank] = (threads / f64::from(self.cpus[rank])).max(1.0);
        }
    }
}
