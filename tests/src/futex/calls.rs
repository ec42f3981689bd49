//! Generates the random waits, notifications and barrier arrivals of simulated application threads.

use scifs::sync::futex::{BarrierName, FutexWord};

use crate::model::random::Random;

#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    Wait {
        word: FutexWord,
        expected: u64,
    },
    /// `written` is the value that the thread stored to the futex word beforehand, if any.
    Notify {
        word: FutexWord,
        count: u32,
        written: Option<u64>,
    },
    Arrive {
        name: BarrierName,
        parties: u32,
    },
}

/// The distribution of calls in one run.
#[derive(Debug)]
pub(super) struct CallMix {
    pub(super) words: Vec<FutexWord>,
    pub(super) barriers: Vec<(BarrierName, u32)>,
    pub(super) barrier_percent: u64,
    pub(super) notify_percent: u64,
    /// Whether some arrivals use the wrong party count.
    pub(super) mismatched_parties: bool,
}

impl CallMix {
    pub(super) fn generate(random: &mut Random) -> Self {
        let barrier =
            |n: u64| (BarrierName::new(1000, &format!("b{n}")).unwrap_or_else(|| unreachable!()), n);
        let count = random.between(1, 3);
        let barriers = (0..count).map(barrier).map(|(name, _)| (name, random.between(2, 5) as u32)).collect();
        Self {
            words: (0..random.between(1, 4)).map(|n| FutexWord { inode: 7, offset: n * 8 }).collect(),
            barriers,
            barrier_percent: *random.pick(&[0, 30, 60, 100]),
            notify_percent: *random.pick(&[20, 40, 60]),
            mismatched_parties: random.percent(10),
        }
    }

    pub(super) fn next(&self, random: &mut Random, value: impl Fn(FutexWord) -> u64) -> Call {
        if random.percent(self.barrier_percent) {
            let (name, parties) = *random.pick(&self.barriers);
            let more = u32::from(self.mismatched_parties && random.percent(20));
            return Call::Arrive { name, parties: parties + more };
        }
        let word = *random.pick(&self.words);
        if random.percent(self.notify_percent) {
            let count = *random.pick(&[1, 1, 2, u32::MAX]);
            let written = random.percent(60).then(|| value(word) + 1);
            return Call::Notify { word, count, written };
        }
        Call::Wait { word, expected: value(word) }
    }
}
