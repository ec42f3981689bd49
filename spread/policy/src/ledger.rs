//! Decides whether threads may be on other ranks at all.
//!
//! The work of an interval tells how long rank 0 alone would have needed, so nothing has to run both ways. An
//! *attempt* lasts from the departure of the first thread to the return of the last.

use std::collections::{BTreeMap, BTreeSet};

use crate::{EXCESS_MIN, Interval, Phase};

/// An attempt ends when it has lost this much since its best moment, ...
const LOSS_MAX: f64 = 0.15;
/// ... or this much more if it had gained that before. It may also give back a share of its gains, up to what
/// fetching its pages again would cost. The last thread of xz works a little more slowly on another rank, but
/// needs seconds to return.
const CREDIT_MAX: f64 = 0.25;
/// The other ranks gain new pages at this rate if they can fetch them in bulk, ...
const NEW_BYTES_PER_SECOND: f64 = 100e6;
/// ... and otherwise each thread gains this much in a round trip, because it loads a page and then stores.
const NEW_BYTES_PER_ROUND_TRIP: f64 = 2048.0;
/// This share of the time in which the threads of rank 0 are stalled too is not excused. Supplying pages slows
/// them down by half in XSBench, but they stop in GraphicsMagick, where the pages are taken from them.
const SHARE_OF_STALLS: f64 = 0.4;
/// Failed attempts may cost this share of the time, and of what other attempts have gained.
const SHARE_OF_TIME: f64 = 0.03;
const SHARE_OF_GAINS: f64 = 0.25;
/// What they may cost at the start, and the most that can be saved up.
const FIRST_ALLOWANCE: f64 = 0.6;
const ALLOWANCE_MAX: f64 = 2.0;
/// A phase that has not been tried needs no allowance. Instead it first runs on rank 0 for this multiple of
/// the latest failure's cost, or of the debt. GraphicsMagick loses in its short regions, and gains in the long
/// ones between them.
const PATIENCE_FACTOR: f64 = 2.0;
/// The pages return to rank 0 after a failure, which is not measured. This is what it has cost x264.
const RETURN_COST: f64 = 0.2;
/// After a failure, a phase waits for this multiple of the cost, and at least twice as long as the last time.
const PAUSE_FACTOR: f64 = 6.0;
const PAUSE_MAX: f64 = 60.0;
/// The time constants with which the efficiency of rank 0 is measured, and forgotten while threads are away.
const MEASURING_TIME: f64 = 0.2;
const FORGETTING_TIME: f64 = 1.0;
/// The estimate of the efficiency stays above this, so that it can be divided by.
const EFFICIENCY_MIN: f64 = 0.05;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    MaySpread,
    Home,
    /// The attempt has lost as a whole, and ends now.
    Failed,
}

#[derive(Clone, Copy, Debug, Default)]
struct Account {
    /// The recent gain, without the losses that are excused.
    balance: f64,
    /// The whole gain in the present attempt.
    total: f64,
    /// The time in which the other ranks may have fetched the pages that are new in the present attempt.
    fetching: f64,
    waited: f64,
    has_gained: bool,
    /// The attempts that have failed in a row, and the wait after the latest of them.
    failures: u32,
    pause: f64,
    paused_until: f64,
}

impl Account {
    /// Returns how much more an attempt may lose before its first gain, in case its new pages arrive more slowly
    /// than [`fetching_time`] assumes. They do when rank 0 supplies many ranks, as for xz on eight. A program
    /// that starts slowly for another reason would fail in the same way every time, so each failure counts too.
    /// The first does not, because the attempt after it has not been paid for.
    fn stake(&self, interval: &Interval) -> f64 {
        if self.total > 0.0 {
            return 0.0;
        }
        let ranks: BTreeSet<_> =
            interval.threads.iter().map(|sample| sample.rank).filter(|rank| *rank != 0).collect();
        self.fetching * (ranks.len().saturating_sub(1) as f64 + f64::from(self.failures.saturating_sub(1)))
    }
}

#[derive(Debug)]
pub(crate) struct Ledger {
    home_cpus: f64,
    /// The work that a CPU of rank 0 does per second while it is overloaded. Threads that spin lower it.
    efficiency: f64,
    /// What failed attempts may still cost.
    allowance: f64,
    latest_failure_cost: f64,
    accounts: BTreeMap<Phase, Account>,
    now: f64,
    verdict: Verdict,
}

impl Ledger {
    pub(crate) fn new(home_cpus: f64) -> Self {
        Self {
            home_cpus,
            efficiency: 1.0,
            allowance: FIRST_ALLOWANCE,
            latest_failure_cost: 0.0,
            accounts: BTreeMap::new(),
            now: 0.0,
            verdict: Verdict::MaySpread,
        }
    }

    /// Returns the verdict for the next interval, and the gain of this one if threads were away.
    pub(crate) fn enter(&mut self, interval: &Interval) -> (Verdict, Option<f64>) {
        let (verdict, gain) = self.evaluate(interval);
        self.verdict = verdict;
        (verdict, gain)
    }

    pub(crate) fn may_spread(&self) -> bool {
        self.verdict == Verdict::MaySpread
    }

    fn evaluate(&mut self, interval: &Interval) -> (Verdict, Option<f64>) {
        let seconds = interval.seconds;
        let samples = || interval.threads.iter().chain(&interval.ended);
        self.now += seconds;
        self.allowance = (self.allowance + seconds * SHARE_OF_TIME).min(ALLOWANCE_MAX);
        let work: f64 = samples().map(|sample| sample.work).sum();
        let active: f64 = samples().map(|sample| sample.active).sum();
        let busy = active.min(self.home_cpus * seconds);

        if samples().all(|sample| sample.rank == 0) {
            if active > busy + EXCESS_MIN * seconds {
                self.approach_efficiency(work / busy, seconds / MEASURING_TIME);
            }
            return (self.wait(interval), None);
        }
        // A serial part would have used only one CPU of rank 0.
        let cpus = (busy / seconds).max(1.0);
        let gain = (work / self.efficiency.clamp(EFFICIENCY_MIN, 1.0) - busy) / cpus;
        // A single interval is long if the user has stopped the job, which says nothing about the placement.
        let gain = gain.max(-LOSS_MAX / 2.0);
        self.approach_efficiency(1.0, seconds / FORGETTING_TIME);
        // The interval after an attempt still has its last measurements, but must not start the next one.
        let verdict = if self.may_spread() { self.judge(interval, gain) } else { self.wait(interval) };
        (verdict, Some(gain))
    }

    /// Decides whether an attempt may start.
    fn wait(&mut self, interval: &Interval) -> Verdict {
        let account = self.accounts.entry(interval.phase).or_default();
        account.waited += interval.seconds;
        let patience = PATIENCE_FACTOR * self.latest_failure_cost.max(-self.allowance);
        let is_affordable = match account.failures {
            0 => account.has_gained || account.waited >= patience,
            // The first attempt often falls into the program's start, so the second may run into debt.
            1 => self.allowance >= 0.0,
            _ => self.allowance >= self.latest_failure_cost.min(ALLOWANCE_MAX),
        };
        if is_affordable && self.now >= account.paused_until { Verdict::MaySpread } else { Verdict::Home }
    }

    fn approach_efficiency(&mut self, target: f64, weight: f64) {
        self.efficiency += weight.min(1.0) * (target - self.efficiency);
    }

    fn judge(&mut self, interval: &Interval, gain: f64) -> Verdict {
        let account = self.accounts.entry(interval.phase).or_default();
        if self.now < account.paused_until {
            return Verdict::Home;
        }
        // Fetching new pages does not end an attempt, because it will not recur. XSBench starts with its
        // tables, and a thread of xz that has already run must fetch its dictionary.
        let fetching = fetching_time(interval);
        let excused =
            fetching.min(interval.seconds - SHARE_OF_STALLS * stalled_time(interval, self.home_cpus));
        let counted = if gain < 0.0 { (gain + excused).min(0.0) } else { gain };
        account.fetching += fetching;
        account.total += gain;
        account.has_gained = account.total > 0.0;
        let credit = CREDIT_MAX + account.fetching.min(account.total * SHARE_OF_GAINS).max(0.0);
        account.balance = (account.balance + counted).min(credit);
        self.allowance += gain * SHARE_OF_GAINS;
        let allowance_before_attempt = self.allowance - account.total * SHARE_OF_GAINS;
        if account.balance > -LOSS_MAX - account.stake(interval).min(allowance_before_attempt).max(0.0) {
            return Verdict::MaySpread;
        }
        let Account { total, failures, pause, .. } = std::mem::take(account);
        if total > 0.0 {
            // The program may only have reached a serial part. It waits until rank 0 has been measured again.
            account.has_gained = true;
            account.paused_until = self.now + 2.0 * MEASURING_TIME;
            return Verdict::Home;
        }
        self.latest_failure_cost = RETURN_COST - total;
        self.allowance += total * (1.0 - SHARE_OF_GAINS) - RETURN_COST;
        account.failures = failures + 1;
        account.pause = (pause * 2.0).max(self.latest_failure_cost * PAUSE_FACTOR).min(PAUSE_MAX);
        account.paused_until = self.now + account.pause;
        Verdict::Failed
    }
}

/// Returns how long a busy CPU of rank 0 has done no work, on average.
fn stalled_time(interval: &Interval, home_cpus: f64) -> f64 {
    let home = || interval.threads.iter().filter(|sample| sample.rank == 0);
    let busy = home().map(|sample| sample.active).sum::<f64>().min(home_cpus * interval.seconds);
    let work: f64 = home().map(|sample| sample.work).sum();
    (busy - work).max(0.0) / (busy / interval.seconds).max(1.0)
}

/// Returns how long the other ranks may have needed for their new pages.
fn fetching_time(interval: &Interval) -> f64 {
    let away = interval.threads.iter().filter(|sample| sample.rank != 0);
    let active_threads = away.map(|sample| sample.active).sum::<f64>() / interval.seconds;
    let round_trips = interval.new_bytes as f64 / NEW_BYTES_PER_ROUND_TRIP / active_threads.max(1.0);
    (interval.new_bytes as f64 / NEW_BYTES_PER_SECOND).max(round_trips * interval.round_trip)
}
