//! Places the whole processes of a job. Each process decides for itself, and sees the others in [`Loads`].
//!
//! The *cost* of a process on a rank is the slowdown that it suffers there, from round trips and from sharing
//! CPUs, plus the slowdown that it causes to the others. Slowdowns are added as logarithms, so doubling the
//! speed of one thread is worth halving that of another. A process moves to the rank with the lowest cost once
//! it has lost as much by staying as the move takes. An idle CPU thus goes to the process that is cheapest to
//! move.

mod loads;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use self::loads::Claim;
pub use self::loads::Loads;

const HOME: usize = 0;

/// A move must gain this much for each thread. Smaller differences are noise, and would cause oscillation.
const GAIN_MIN: f64 = 0.2;
/// A higher gain does not pay for a move any sooner, so a short command stays however crowded its rank is.
const GAIN_MAX: f64 = 2.0;
/// Crowding rank 0 is worse than crowding another, because it serves all calls and starts all processes. A
/// surplus process is also of more use elsewhere, where it takes over at once when its neighbour ends.
const HOME_WEIGHT: f64 = 1.4;
/// A process *computes* if it would wait at most this long for round trips in each second of work. With more
/// calls, rank 0 would be about as busy serving them as it is running the process.
const WAITING_MAX: f64 = 3.0;
/// Calls are averaged over this time, and a process must want more than a rank for as long before it spreads.
const OBSERVATION_TIME: f64 = 0.1;
/// A claim lasts at least this long, which is more than two reviews of a process that is away.
const CLAIM_TIME_MIN: f64 = 0.25;
/// The first [`Placement::hold`] lasts this long, and each further one twice as long as the last.
const FIRST_HOLD: f64 = 0.25;

/// What a process has done since its last review, or since its start.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessSample {
    /// The time on a monotonic clock that all processes share.
    pub now: f64,
    /// The length of the interval, which may include a long sleep.
    pub seconds: f64,
    /// The rank on which it is now.
    pub rank: usize,
    /// The sum of the times in which its threads did not sleep. That includes waiting for a CPU or for a
    /// round trip.
    pub active: f64,
    /// Its CPU time.
    pub work: f64,
    /// Its system calls and accesses to shared mappings that take a round trip to rank 0 when it is away.
    pub calls: u32,
    /// The time of one such call.
    pub round_trip: f64,
    /// An estimate of the time that moving it would take now.
    pub move_seconds: f64,
    /// A process that cannot move still claims its load.
    pub can_move: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The rank on which the process should run. Its load is already claimed there.
    pub rank: usize,
    /// It should use several ranks once it is on rank 0, which `rank` then is.
    pub may_spread_threads: bool,
}

/// What a process asks of the rank on which it runs.
#[derive(Clone, Copy, Debug)]
struct Demand {
    /// The mean number of its threads that do not sleep.
    threads: f64,
    /// The time that it waits for round trips in each second of work when it is away.
    waiting: f64,
}

impl Demand {
    fn computes(self) -> bool {
        self.waiting <= WAITING_MAX
    }

    fn slowdown_by_calls(self, rank: usize) -> f64 {
        if rank == HOME { 1.0 } else { 1.0 + self.waiting }
    }

    /// A thread that waits for a round trip leaves its CPU to another.
    fn load(self, rank: usize) -> f64 {
        self.threads / self.slowdown_by_calls(rank)
    }

    /// Returns the cost for each thread, next to the given load of other processes. A process that mostly
    /// sleeps counts as a whole thread here, so it has little to gain.
    fn cost(self, loads: Loads<'_>, rank: usize, others: f64) -> f64 {
        let crowding = |load: f64| (load / loads.cpus(rank)).max(1.0);
        let (before, after) = (crowding(others), crowding(others + self.load(rank)));
        let suffered = self.threads * (self.slowdown_by_calls(rank) * after).ln();
        let caused = others * (after / before).ln();
        let weight = if rank == HOME { HOME_WEIGHT } else { 1.0 };
        weight * (suffered + caused) / self.threads.max(1.0)
    }
}

/// The recent behaviour of a process.
#[derive(Debug, Default)]
struct History {
    /// The active threads in the latest interval.
    threads: f64,
    /// These are sums in which older intervals count less and less.
    calls: f64,
    work: f64,
    /// The time for which each thread has worked or waited for round trips since the last move.
    progress_since_move: f64,
    /// The same in the latest interval.
    progress: f64,
    /// The time that it has lost since a better rank has been available.
    regret: f64,
    /// The times that it has returned to rank 0 before its departure had surely paid.
    early_returns: i32,
}

impl History {
    fn observe(&mut self, sample: &ProcessSample) -> Demand {
        let previous_threads = self.threads;
        if sample.seconds > 0.0 {
            self.threads = sample.active / sample.seconds;
        }
        // One interval that includes a sleep or a move must not make the rank look idle.
        let threads = self.threads.max(previous_threads);

        // The past fades with the progress of the process, and not while it sleeps or waits for a CPU. The
        // more a move costs, the longer a change of behaviour has to last.
        let calls = f64::from(sample.calls);
        let waited = if sample.rank == HOME { 0.0 } else { calls * sample.round_trip };
        let progress = (sample.work + waited) / threads.max(1.0);
        self.progress_since_move += progress;
        self.progress = progress;
        let memory = OBSERVATION_TIME.max(sample.move_seconds) * 2f64.powi(self.early_returns);
        let kept = (-progress / memory).exp();
        self.calls = self.calls * kept + calls;
        self.work = self.work * kept + sample.work;
        // The limit gives a finite result for calls without any measurable work.
        Demand { threads, waiting: self.calls * sample.round_trip / self.work.max(1e-6) }
    }

    /// A process is expected to go on for as long as it has worked so far.
    fn pays_for_move(&self, gain: f64, sample: &ProcessSample) -> bool {
        gain >= GAIN_MIN && gain.min(GAIN_MAX) * self.progress_since_move >= sample.move_seconds
    }

    /// Adds what the latest interval has lost, or starts over if there is no clear gain any more.
    fn regrets_staying(&mut self, gain: f64, sample: &ProcessSample) -> bool {
        self.regret = if gain >= GAIN_MIN { self.regret + gain.min(GAIN_MAX) * self.progress } else { 0.0 };
        gain >= GAIN_MIN && self.regret >= sample.move_seconds
    }

    /// Each early return doubles the time over which calls are averaged. A process whose calls come in bursts
    /// thus settles where it is better off in the long run.
    fn record_move(&mut self, destination: usize, sample: &ProcessSample) {
        if destination == HOME && !self.pays_for_move(GAIN_MIN, sample) {
            self.early_returns = self.early_returns.saturating_add(1);
        }
        self.progress_since_move = 0.0;
        self.regret = 0.0;
    }
}

/// The state of one process. The child of a `fork` needs a new one, because the claims are its parent's.
#[derive(Debug, Default)]
pub struct Placement {
    history: History,
    claim: Claim,
    /// The claims of a process whose threads are spread, by rank.
    spread_claims: Vec<Claim>,
    hold_seconds: f64,
    held_until: f64,
    /// Since this time, all reviews have found that its threads should be spread.
    wants_spreading_since: Option<f64>,
}

impl Placement {
    /// Renews the claim of the process, and decides where it runs. This does not allocate memory.
    pub fn review(&mut self, loads: Loads<'_>, sample: &ProcessSample) -> Decision {
        let stay = Decision { rank: sample.rank, may_spread_threads: false };
        if !loads.ranks().contains(&sample.rank) {
            return stay;
        }
        let demand = self.history.observe(sample);
        self.withdraw_spread_claims(loads, sample.now);
        self.replace_claim(loads, claim_on(sample.rank, demand, sample), sample.now);
        let can_move = sample.can_move && sample.now >= self.held_until;

        if !self.wants_spreading(loads, demand, sample, can_move) {
            self.wants_spreading_since = None;
            let destination = if can_move { self.claim_better_rank(loads, demand, sample) } else { None };
            return Decision { rank: destination.unwrap_or(sample.rank), ..stay };
        }
        if sample.now - *self.wants_spreading_since.get_or_insert(sample.now) < OBSERVATION_TIME {
            return stay;
        }
        if sample.rank != HOME {
            if !can_move || !self.history.pays_for_move(GAIN_MAX, sample) {
                return stay;
            }
            self.replace_claim(loads, claim_on(HOME, demand, sample), sample.now);
            self.history.record_move(HOME, sample);
        }
        Decision { rank: HOME, may_spread_threads: true }
    }

    /// Keeps the process where it is for a while, and longer each time. It has had to return to rank 0 for
    /// something that is only possible there, or a move has failed.
    pub fn hold(&mut self, now: f64) {
        if now >= self.held_until {
            self.hold_seconds = (2.0 * self.hold_seconds).max(FIRST_HOLD);
        }
        self.held_until = now + self.hold_seconds;
    }

    /// Publishes the load on each rank of a process whose threads are spread, and which thus never moves as a
    /// whole. The claims lapse unless this is repeated several times a second.
    pub fn claim_spread(&mut self, loads: Loads<'_>, now: f64, load_by_rank: &[f64]) {
        self.spread_claims.resize(loads.ranks().len(), Claim::default());
        for (rank, claim) in self.spread_claims.iter_mut().enumerate() {
            let load = load_by_rank.get(rank).copied().unwrap_or(0.0);
            let new = Claim::new(rank, load, now, CLAIM_TIME_MIN);
            loads.replace(std::mem::replace(claim, new), new, now);
        }
        self.replace_claim(loads, Claim::default(), now);
    }

    /// Returns the load that the other processes have claimed on each rank.
    pub fn other_loads(&self, loads: Loads<'_>, now: f64) -> Vec<f64> {
        let own = |rank| self.spread_claims.get(rank).copied().unwrap_or(self.claim);
        loads.ranks().map(|rank| loads.others(rank, own(rank), now)).collect()
    }

    /// Withdraws all claims at once, for `exit` and `exec`.
    pub fn release(&mut self, loads: Loads<'_>, now: f64) {
        self.withdraw_spread_claims(loads, now);
        self.replace_claim(loads, Claim::default(), now);
    }

    fn replace_claim(&mut self, loads: Loads<'_>, claim: Claim, now: f64) {
        loads.replace(std::mem::replace(&mut self.claim, claim), claim, now);
    }

    fn withdraw_spread_claims(&mut self, loads: Loads<'_>, now: f64) {
        for claim in self.spread_claims.drain(..) {
            loads.withdraw(claim, now);
        }
    }

    /// Spreading is the last resort. It is for a process that fits on no rank, and for CPUs that would still
    /// be idle if all other processes left rank 0.
    fn wants_spreading(
        &self,
        loads: Loads<'_>,
        demand: Demand,
        sample: &ProcessSample,
        can_move: bool,
    ) -> bool {
        let reachable = loads.ranks().filter(|rank| can_move || *rank == HOME);
        let most_cpus = reachable.map(|rank| loads.cpus(rank)).fold(0.0, f64::max);
        if !demand.computes() || !clearly_exceeds(self.history.threads, most_cpus) {
            return false;
        }
        let others = |rank| loads.others(rank, self.claim, sample.now);
        let idle: f64 = loads.ranks().skip(1).map(|rank| (loads.cpus(rank) - others(rank)).max(0.0)).sum();
        clearly_exceeds(loads.cpus(HOME) + idle - others(HOME), loads.cpus(HOME))
    }

    /// Moves the claim to the rank with the lowest cost and returns that rank, if the move pays.
    fn claim_better_rank(
        &mut self,
        loads: Loads<'_>,
        demand: Demand,
        sample: &ProcessSample,
    ) -> Option<usize> {
        let (here, now) = (sample.rank, sample.now);
        // Claims outlast the work of a process that has fallen asleep, such as a parent that waits for this
        // one. They therefore count only as far as this process has really been slowed down.
        let felt = (loads.cpus(here) * sample.active / sample.work - demand.load(here)).max(0.0);
        let cost_here = |others: f64| demand.cost(loads, here, others.min(felt));
        let cost_of_staying = cost_here(loads.others(here, self.claim, now));

        // The first of equal ranks wins, so that programs and inherited memory are sent to few nodes.
        let (best, cost) = loads
            .ranks()
            .filter(|rank| *rank != here && loads.cpus(*rank) > 0.0 && (*rank == HOME || demand.computes()))
            .map(|rank| (rank, demand.cost(loads, rank, loads.others(rank, self.claim, now))))
            .min_by(|(_, a), (_, b)| a.total_cmp(b))
            .unwrap_or((here, cost_of_staying));
        if !self.history.regrets_staying(cost_of_staying - cost, sample) {
            return None;
        }

        // Others may be deciding at the same time. Both ranks are therefore judged again by the values that
        // the atomic updates find, so that not all leave this rank, and not all take the same idle CPU.
        let old = std::mem::take(&mut self.claim);
        let new = claim_on(best, demand, sample);
        let gain = cost_here(loads.withdraw(old, now)) - cost;
        let is_still_as_good = |others| demand.cost(loads, best, others) - cost < GAIN_MIN / 2.0;
        if gain >= GAIN_MIN && loads.claim_if(new, now, is_still_as_good) {
            self.claim = new;
            self.history.record_move(best, sample);
            Some(best)
        } else {
            self.replace_claim(loads, old, now);
            None
        }
    }
}

/// Returns a claim that lasts until the process has missed a review, after moving to the rank if it has to.
fn claim_on(rank: usize, demand: Demand, sample: &ProcessSample) -> Claim {
    let interval = sample.seconds.min(sample.active);
    let moving = if rank == sample.rank { 0.0 } else { sample.move_seconds };
    Claim::new(rank, demand.load(rank), sample.now, moving + (2.0 * interval).max(CLAIM_TIME_MIN))
}

/// The excess must be a clear gain, and must round to at least one CPU.
fn clearly_exceeds(load: f64, cpus: f64) -> bool {
    load - cpus > (GAIN_MIN * cpus).max(0.5)
}
