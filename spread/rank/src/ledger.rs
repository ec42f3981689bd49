//! Decides which regions gain from other ranks. It uses no clocks, and all of its times are in seconds.
//!
//! Threads sleep while they wait for pages or for each other, so their CPU time is the work that a region has
//! done. Divided by the CPUs of rank 0, it tells how long the region would have taken there.

use std::collections::BTreeMap;

/// A region must be this much faster, because the code after it pays for fetching its results.
const SPEEDUP_MIN: f64 = 1.1;
/// The first calls move the data to where it is used. Their losses are forgiven in this many reviews.
const WARM_UP_REVIEWS: u32 = 2;
/// Time in which the other ranks gain new pages at this rate is no loss, because it will not recur. XSBench
/// starts by fetching its tables, and MUSCLE by touching its buffers.
const NEW_BYTES_PER_SECOND: f64 = 50e6;
/// Past gains outweigh a temporary disturbance, up to this amount.
const CREDIT_MAX: f64 = 5.0;
/// The loss after which a region's next call stays on rank 0, and that after which a call is interrupted.
const LOSS_MAX: f64 = 0.02;
const LOSS_IN_CALL_MAX: f64 = 1.0;
/// Losses up to this part of the other regions' gains are accepted. In a solver, moving a short vector
/// operation to rank 0 would take its data away from the long regions too.
const TOLERANCE: f64 = 0.25;

/// What a region has done while it was distributed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sample {
    pub(crate) elapsed: f64,
    /// The time that rank 0 would have needed.
    pub(crate) work: f64,
    pub(crate) has_finished_call: bool,
    /// The growth of the other ranks' memory.
    pub(crate) new_bytes: usize,
}

impl Sample {
    fn gain(&self) -> f64 {
        let gain = self.work - self.elapsed * SPEEDUP_MIN;
        let excused = self.new_bytes as f64 / NEW_BYTES_PER_SECOND;
        if gain < 0.0 { (gain + excused).min(0.0) } else { gain }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Account {
    pub(crate) elapsed: f64,
    work: f64,
    pub(crate) balance: f64,
    reviews: u32,
}

impl Account {
    /// Returns how much faster than rank 0 alone the region has been, if it has been distributed.
    pub(crate) fn speedup(&self) -> Option<f64> {
        (self.elapsed > 0.0).then(|| self.work / self.elapsed)
    }

    pub(crate) fn should_stay_home(&self) -> bool {
        self.reviews > WARM_UP_REVIEWS && self.balance < -LOSS_MAX
    }

    pub(crate) fn should_be_interrupted(&self) -> bool {
        self.balance < -LOSS_IN_CALL_MAX
    }
}

#[derive(Debug, Default)]
pub(crate) struct Ledger(BTreeMap<usize, Account>);

impl Ledger {
    pub(crate) fn account(&self, region: usize) -> Account {
        self.0.get(&region).copied().unwrap_or_default()
    }

    /// Enters the samples of one period, by region.
    pub(crate) fn review(&mut self, samples: &BTreeMap<usize, Sample>) {
        let gains: f64 = samples.values().map(|sample| sample.gain().max(0.0)).sum();
        let losses: f64 = samples.values().map(|sample| -sample.gain().min(0.0)).sum();
        for (region, sample) in samples {
            let account = self.0.entry(*region).or_default();
            account.elapsed += sample.elapsed;
            account.work += sample.work;
            if sample.gain() > 0.0 || losses > gains * TOLERANCE {
                account.balance = (account.balance + sample.gain()).min(CREDIT_MAX);
            }
            if sample.has_finished_call {
                account.reviews = account.reviews.saturating_add(1);
                if account.reviews <= WARM_UP_REVIEWS {
                    account.balance = account.balance.max(0.0);
                }
            }
        }
    }

    /// Many regions can lose a little each, and end before they are moved.
    pub(crate) fn has_lost_overall(&self) -> bool {
        self.0.values().map(|account| account.elapsed - account.work).sum::<f64>() > LOSS_IN_CALL_MAX
    }

    pub(crate) fn forgive(&mut self, region: usize) {
        self.0.entry(region).or_default().balance = 0.0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Enters the same period repeatedly. It lists the elapsed time and the work of each region.
    fn repeat(ledger: &mut Ledger, times: u32, period: &[(f64, f64)]) {
        let samples = period.iter().map(|&(elapsed, work)| Sample {
            elapsed,
            work,
            has_finished_call: true,
            new_bytes: 0,
        });
        for _ in 0..times {
            ledger.review(&samples.clone().enumerate().collect());
        }
    }

    #[test]
    fn a_region_stays_home_if_it_still_loses_after_its_data_has_moved() {
        for (later_work, stays_home) in [(0.01, true), (0.18, false)] {
            let mut ledger = Ledger::default();
            repeat(&mut ledger, WARM_UP_REVIEWS, &[(0.9, 0.18)]);
            assert!(!ledger.account(0).should_stay_home());
            repeat(&mut ledger, 1, &[(0.1, later_work)]);
            assert_eq!(ledger.account(0).should_stay_home(), stays_home);
        }
    }

    #[test]
    fn past_gains_outweigh_a_disturbance_but_not_a_lasting_change() {
        let mut ledger = Ledger::default();
        repeat(&mut ledger, 1000, &[(0.1, 0.8)]);
        repeat(&mut ledger, 1, &[(3.0, 0.8)]);
        assert!(!ledger.account(0).should_stay_home());
        repeat(&mut ledger, 2, &[(3.0, 0.8)]);
        assert!(ledger.account(0).should_stay_home());
    }

    #[test]
    fn only_a_small_loser_is_kept_beside_a_winner() {
        for (loser_elapsed, stays_home) in [(0.005, false), (0.1, true)] {
            let mut ledger = Ledger::default();
            repeat(&mut ledger, 100, &[(0.1, 0.19), (loser_elapsed, 0.001)]);
            assert!(!ledger.account(0).should_stay_home());
            assert_eq!(ledger.account(1).should_stay_home(), stays_home);
        }
    }

    #[test]
    fn a_first_call_is_interrupted_if_it_keeps_losing_after_its_data_has_arrived() {
        let mut ledger = Ledger::default();
        let fetching = Sample { elapsed: 10.0, new_bytes: 1 << 30, ..Sample::default() };
        ledger.review(&BTreeMap::from([(0, fetching)]));
        let period = BTreeMap::from([(0, Sample { elapsed: 0.6, work: 0.05, ..Sample::default() })]);
        ledger.review(&period);
        assert!(!ledger.account(0).should_be_interrupted());
        ledger.review(&period);
        assert!(ledger.account(0).should_be_interrupted());
    }
}
