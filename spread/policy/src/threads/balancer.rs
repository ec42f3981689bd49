//! Chooses the threads that move from busy ranks to idle ones.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{EXCESS_MIN, Interval, Move, Sample, ThreadId};

/// The time constant of the average of a thread's load.
const LOAD_TIME: f64 = 0.05;
/// That of its work and its system calls is the time for which it has been away, within these bounds. The longer
/// that is, the more pages it would leave behind. A few small files must not make ripgrep's threads trade places.
const CALLS_TIME_MIN: f64 = 0.2;
const CALLS_TIME_MAX: f64 = 5.0;
/// A thread with a lower load is not worth a move.
const LOAD_MIN: f64 = 0.4;
/// A thread leaves rank 0 only if it works this long for each system call, and returns below half of that.
const WORK_PER_CALL_MIN: f64 = 0.001;
/// Fewer calls per second do not count. A new thread makes some while it still waits for its first pages.
const CALL_RATE_MIN: f64 = 200.0;
/// A thread that has needed a mapping of rank 0 stays there for this long, and twice as long the next time.
const FIRST_STAY: f64 = 0.5;

#[derive(Clone, Copy, Debug, Default)]
struct History {
    /// The share of the time in which the thread was active, on average.
    mean_load: f64,
    /// The same, or the share in the latest interval if that is higher. Planning with the average alone would
    /// pack threads that have just become busy too tightly, and they would have to move again.
    load: f64,
    /// The time for which it has been measured.
    age: f64,
    /// The time since it was last on rank 0.
    absence: f64,
    work_per_second: f64,
    calls_per_second: f64,
    /// The last rank other than 0 on which it has run, and which may still have its pages.
    last_rank: Option<usize>,
    stay: f64,
    stay_left: f64,
}

impl History {
    fn update(&mut self, sample: &Sample, seconds: f64) {
        let average = |mean: &mut f64, amount: f64, time: f64| {
            *mean += seconds / (seconds + time) * (amount / seconds - *mean);
        };
        average(&mut self.mean_load, sample.active.min(seconds), LOAD_TIME);
        self.load = self.mean_load.max((sample.active / seconds).min(1.0));
        self.absence = if sample.rank == 0 { 0.0 } else { self.absence + seconds };
        let calls_time = self.absence.clamp(CALLS_TIME_MIN, CALLS_TIME_MAX);
        average(&mut self.work_per_second, sample.work, calls_time);
        average(&mut self.calls_per_second, sample.calls.into(), calls_time);
        self.age += seconds;
        if sample.rank != 0 {
            self.last_rank = Some(sample.rank);
        }
        self.stay_left -= seconds;
        if sample.needs_home {
            self.stay = (self.stay * 2.0).max(FIRST_STAY);
            self.stay_left = self.stay;
        }
    }

    fn works_per_call(&self, seconds: f64) -> bool {
        self.calls_per_second < CALL_RATE_MIN || self.work_per_second >= self.calls_per_second * seconds
    }
}

#[derive(Debug)]
pub(crate) struct Balancer {
    cpus: Vec<f64>,
    histories: BTreeMap<ThreadId, History>,
    other_loads: Vec<f64>,
}

/// The load of each rank after the moves so far.
struct Plan<'a> {
    cpus: &'a [f64],
    loads: Vec<f64>,
    moves: Vec<Move>,
}

impl Balancer {
    pub(crate) fn new(cpus: &[u32]) -> Self {
        let cpus = cpus.iter().copied().map(f64::from).collect();
        Self { cpus, histories: BTreeMap::new(), other_loads: Vec::new() }
    }

    pub(crate) fn observe(&mut self, interval: &Interval) {
        self.other_loads.clone_from(&interval.other_loads);
        let before = std::mem::take(&mut self.histories);
        for sample in &interval.threads {
            let mut history = before.get(&sample.thread).copied().unwrap_or_default();
            history.update(sample, interval.seconds);
            self.histories.insert(sample.thread, history);
        }
    }

    /// A thread is taken to be busy until it has been measured for long enough.
    pub(crate) fn admit(&self, threads: impl Iterator<Item = (ThreadId, usize)>) -> usize {
        let busy = History { load: 1.0, ..History::default() };
        let mut plan = Plan::new(&self.cpus, &self.other_loads);
        for (thread, rank) in threads {
            plan.loads[rank] +=
                self.histories.get(&thread).filter(|it| it.age > 2.0 * LOAD_TIME).unwrap_or(&busy).load;
        }
        plan.idle_rank(&busy).unwrap_or_else(|| plan.least_pressed_rank(&busy))
    }

    pub(crate) fn balance(&self, samples: &[Sample]) -> Vec<Move> {
        let mut plan = Plan::new(&self.cpus, &self.other_loads);
        let mut threads: Vec<_> =
            samples.iter().map(|sample| (sample, &self.histories[&sample.thread])).collect();
        for (sample, history) in &threads {
            plan.loads[sample.rank] += history.load;
        }
        threads.retain(|(_, history)| history.stay_left <= 0.0);

        // A team is divided as a whole, because the threads of each rank meet there first.
        let is_team_away = samples.iter().any(|sample| sample.preferred.is_some() && sample.rank != 0);
        if is_team_away || plan.is_overloaded(0) {
            for (sample, history) in &threads {
                if let Some(rank) = sample.preferred {
                    plan.add(sample, history, rank);
                }
            }
        }
        threads.retain(|(sample, _)| sample.preferred.is_none());
        // The older threads are more likely to read the input and to hand out the work.
        threads.sort_by_key(|(sample, _)| Reverse(sample.thread));
        for (sample, history) in threads {
            if sample.rank != 0 && !history.works_per_call(WORK_PER_CALL_MIN / 2.0) {
                plan.add(sample, history, 0);
            } else if history.mean_load >= LOAD_MIN
                && history.works_per_call(WORK_PER_CALL_MIN)
                && plan.is_overloaded(sample.rank)
                && let Some(rank) = plan.destination(sample.rank, history)
            {
                plan.add(sample, history, rank);
            }
        }
        plan.moves
    }
}

impl<'a> Plan<'a> {
    fn new(cpus: &'a [f64], other_loads: &[f64]) -> Self {
        let mut loads = other_loads.to_vec();
        loads.resize(cpus.len(), 0.0);
        Self { cpus, loads, moves: Vec::new() }
    }

    fn is_overloaded(&self, rank: usize) -> bool {
        self.loads[rank] > self.cpus[rank] + EXCESS_MIN
    }

    fn destination(&self, from: usize, history: &History) -> Option<usize> {
        self.idle_rank(history).or_else(|| {
            let least = self.least_pressed_rank(history);
            (self.pressure(least, history.load) <= self.pressure(from, -EXCESS_MIN)).then_some(least)
        })
    }

    /// Filling the ranks in order keeps down the number of those that share pages.
    fn idle_rank(&self, history: &History) -> Option<usize> {
        let mut ranks = history.last_rank.into_iter().chain(0..self.cpus.len());
        ranks.find(|rank| self.loads[*rank] + history.load <= self.cpus[*rank] + EXCESS_MIN / 2.0)
    }

    fn least_pressed_rank(&self, history: &History) -> usize {
        let pressure = |rank: &usize| self.pressure(*rank, history.load);
        (0..self.cpus.len()).min_by(|a, b| pressure(a).total_cmp(&pressure(b))).unwrap_or(0)
    }

    /// Returns the load that each CPU of a rank would have after a change.
    fn pressure(&self, rank: usize, change: f64) -> f64 {
        (self.loads[rank] + change) / self.cpus[rank]
    }

    fn add(&mut self, sample: &Sample, history: &History, rank: usize) {
        if rank != sample.rank {
            self.loads[sample.rank] -= history.load;
            self.loads[rank] += history.load;
            self.moves.push(Move { thread: sample.thread, rank });
        }
    }
}
