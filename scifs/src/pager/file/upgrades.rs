//! Predicts that scattered loads are followed by stores, as in a histogram or a hash table.
//!
//! Treating such a load as a store saves a fault and a round trip, but hides whether the store follows. Samples
//! of ordinary loads therefore alternate with runs of predicted ones.

const SAMPLE_LOADS: u32 = 16;

/// A few stores may be missing from a sample, because other threads have yet to make theirs.
const SAMPLE_UPGRADES_MIN: u32 = 12;

/// Bounds the pages that a program takes from other nodes for nothing when it stops writing.
const RUN_LOADS_MAX: u32 = 256;

#[derive(Debug, Default)]
pub(super) struct UpgradePredictor {
    sampled_loads: u32,
    sampled_upgrades: u32,
    /// The length of the latest run, which doubles with each sample that confirms it.
    run_loads: u32,
    predictions_left: u32,
}

impl UpgradePredictor {
    /// Records a scattered load, and returns whether to treat it as a store.
    pub(super) fn on_load(&mut self) -> bool {
        if self.sampled_loads == SAMPLE_LOADS {
            let is_confirmed = self.sampled_upgrades >= SAMPLE_UPGRADES_MIN;
            let run_loads =
                if is_confirmed { (2 * self.run_loads).clamp(SAMPLE_LOADS, RUN_LOADS_MAX) } else { 0 };
            *self = Self { run_loads, predictions_left: run_loads, ..Self::default() };
        }
        if self.predictions_left > 0 {
            self.predictions_left -= 1;
            return true;
        }
        self.sampled_loads += 1;
        false
    }

    /// Records a store to the page of a scattered load.
    pub(super) fn on_upgrade(&mut self) {
        self.sampled_upgrades = self.sampled_loads.min(self.sampled_upgrades + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 10,000 loads are predicted.
    fn predictions(predictor: &mut UpgradePredictor, is_written: impl Fn(u32) -> bool) -> u32 {
        let mut predicted = 0;
        for load in 0..10_000 {
            if predictor.on_load() {
                predicted += 1;
            } else if is_written(load) {
                predictor.on_upgrade();
            }
        }
        predicted
    }

    #[test]
    fn loads_are_predicted_only_while_most_are_followed_by_stores() {
        let mut predictor = UpgradePredictor::default();
        assert!(predictions(&mut predictor, |_| true) > 9_000);
        assert!(predictions(&mut predictor, |_| false) <= RUN_LOADS_MAX);
        assert_eq!(predictions(&mut predictor, |load| load % 2 == 0), 0);
    }
}
