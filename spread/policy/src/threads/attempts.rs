//! Decides whether the threads of a process may be on several ranks at all.
//!
//! An *attempt* lasts from the departure of the first thread to the return of the last. The work of an interval
//! tells how long rank 0 alone would have needed, so the gain is known without running both ways. Threads follow
//! the same rule as processes: they return once they have lost as much by staying as the move takes. That is a
//! fixed time, plus the time for which they have waited for pages that were new to their ranks. If an attempt has
//! lost as a whole, a pause follows that doubles each time. The next attempt may also lose a small share of that
//! pause, so a long job gets past any slow start that it can afford.

use std::collections::BTreeMap;

use super::{EXCESS_MIN, Interval, Phase, Sample};

/// What it takes to move threads that have few pages.
const MOVE_TIME: f64 = 0.15;
/// The pause after a failed attempt is at least this multiple of its cost.
const PAUSE_FACTOR: f64 = 8.0;
const PAUSE_MAX: f64 = 120.0;
/// Until it has gained, the next attempt may lose this share of the pause too.
const SHARE_OF_PAUSE: f64 = 0.02;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permission {
    MaySpread,
    Home,
    /// The attempt has lost as a whole, and ends now.
    Failed,
}

/// Estimates how fast rank 0 alone would be. Threads that spin waste its CPUs when they are crowded.
#[derive(Debug)]
struct HomeSpeed {
    cpus: f64,
    /// The work that one of its CPUs does per second while it is overloaded.
    efficiency: f64,
}

impl HomeSpeed {
    /// The efficiency can be measured only while all threads are on rank 0. It is forgotten within this time
    /// when they are not, because the program may have changed.
    const MEMORY: f64 = 1.0;

    /// Returns how much longer rank 0 alone would have needed for the interval, if threads were away.
    fn gain_of(&mut self, interval: &Interval) -> Option<f64> {
        let seconds = interval.seconds;
        let work: f64 = interval.samples().map(|sample| sample.work).sum();
        let active: f64 = interval.samples().map(|sample| sample.active).sum();
        let busy = active.min(self.cpus * seconds);
        if interval.samples().all(|sample| sample.rank == 0) {
            if active > busy + EXCESS_MIN * seconds {
                self.approach(work / busy, seconds / MOVE_TIME);
            }
            return None;
        }
        // A serial part would have used only one CPU of rank 0.
        let cpus = (busy / seconds).max(1.0);
        let gain = (work / self.efficiency - busy) / cpus;
        self.approach(1.0, seconds / Self::MEMORY);
        // A single interval is long if the user has stopped the job, which says nothing about the placement.
        Some(gain.max(-MOVE_TIME / 2.0))
    }

    fn approach(&mut self, target: f64, weight: f64) {
        // The lower limit allows the division.
        self.efficiency += weight.min(1.0) * (target.clamp(0.05, 1.0) - self.efficiency);
    }
}

/// The attempts of one phase.
#[derive(Clone, Copy, Debug, Default)]
struct Account {
    /// The gain of the present attempt, and what it has lost since its best moment.
    gain: f64,
    regret: f64,
    /// The time in which its threads have waited for new pages.
    fetching: f64,
    /// The pause before it, if the previous attempt has failed.
    pause: f64,
    /// The time for which the phase has run on rank 0 since its last attempt.
    waited: f64,
    has_been_tried: bool,
}

#[derive(Debug)]
pub(super) struct Attempts {
    home_speed: HomeSpeed,
    accounts: BTreeMap<Phase, Account>,
    /// What all failed attempts have cost.
    losses: f64,
    permission: Permission,
}

impl Attempts {
    pub(super) fn new(home_cpus: f64) -> Self {
        Self {
            home_speed: HomeSpeed { cpus: home_cpus, efficiency: 1.0 },
            accounts: BTreeMap::new(),
            losses: 0.0,
            permission: Permission::MaySpread,
        }
    }

    /// Returns the permission for the next interval, and the gain of this one if threads were away.
    pub(super) fn enter(&mut self, interval: &Interval) -> (Permission, Option<f64>) {
        let gain = self.home_speed.gain_of(interval);
        self.permission = match gain {
            // The interval after an attempt still has its last measurements, but must not start the next one.
            Some(gain) if self.may_spread() => self.judge(interval, gain),
            _ => self.wait(interval),
        };
        (self.permission, gain)
    }

    pub(super) fn may_spread(&self) -> bool {
        self.permission == Permission::MaySpread
    }

    /// Decides whether an attempt may start. A phase that has not been tried must first last twice as long as
    /// the failures of the others have taken, so that many short phases cannot each lose an attempt.
    fn wait(&mut self, interval: &Interval) -> Permission {
        let account = self.accounts.entry(interval.phase).or_default();
        account.waited += interval.seconds;
        let pause = if account.has_been_tried { account.pause } else { (2.0 * self.losses).min(PAUSE_MAX) };
        if account.waited >= pause { Permission::MaySpread } else { Permission::Home }
    }

    fn judge(&mut self, interval: &Interval, gain: f64) -> Permission {
        let account = self.accounts.entry(interval.phase).or_default();
        if account.waited < account.pause {
            return Permission::Home;
        }
        account.has_been_tried = true;
        account.gain += gain;
        account.regret = (account.regret - gain).max(0.0);
        account.fetching += fetching_time(interval, self.home_speed.cpus);
        let stake = if account.gain > 0.0 { 0.0 } else { SHARE_OF_PAUSE * account.pause };
        if account.regret < MOVE_TIME + account.fetching + stake {
            return Permission::MaySpread;
        }
        if account.gain > 0.0 {
            // The program may only have reached a serial part. It waits until rank 0 has been measured again.
            *account = Account { pause: 2.0 * MOVE_TIME, has_been_tried: true, ..Account::default() };
            return Permission::Home;
        }
        // The pages return to rank 0 afterwards, which is not measured.
        let cost = MOVE_TIME - account.gain;
        let pause = (2.0 * account.pause).max(PAUSE_FACTOR * cost).min(PAUSE_MAX);
        *account = Account { pause, has_been_tried: true, ..Account::default() };
        self.losses += cost;
        Permission::Failed
    }
}

/// Returns the time for which the threads on other ranks have waited for pages that they may keep using.
fn fetching_time(interval: &Interval, home_cpus: f64) -> f64 {
    let away = interval.samples().filter(|sample| sample.rank != 0);
    let home = interval.samples().filter(|sample| sample.rank == 0);
    // A new page takes at most two faults, for a load and for a store. Any others are for contended pages.
    let share = (2.0 * interval.new_pages as f64 / interval.faults.max(1) as f64).min(1.0);
    let fetching = share * waiting_time(away, f64::INFINITY, interval.seconds);
    // If the threads of rank 0 wait too, the pages are being taken from them, and will have to return.
    (fetching - waiting_time(home, home_cpus, interval.seconds) / 2.0).max(0.0)
}

/// Returns for how long a CPU that these threads have occupied has done no work, on average.
fn waiting_time<'a>(samples: impl Iterator<Item = &'a Sample> + Clone, cpus: f64, seconds: f64) -> f64 {
    let busy = samples.clone().map(|sample| sample.active).sum::<f64>().min(cpus * seconds);
    let work: f64 = samples.map(|sample| sample.work).sum();
    (busy - work).max(0.0) / (busy / seconds).max(1.0)
}
