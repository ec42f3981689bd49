//! The programs of the simulator. Each operation is chosen when its thread is ready for it, so a program can
//! be race-free in every schedule without spinning on locks.

use std::ops::Range;

use scifs::coherence::{MemberNo, Mode, PageId, Wanted};

use super::contents::Contents;
use super::host::Op;
use super::invariants::ClusterState;
use super::oracle::VALUES;
use super::random::Random;
use super::twins::LazyPages;

const READAHEAD_PERCENT: u64 = 12;

#[derive(Clone, Debug)]
pub(super) struct Workload {
    pub(super) mix: Mix,
    pub(super) ops_per_thread: u32,
    pub(super) think_ns: Range<u64>,
    /// The period in which failures and background actions happen.
    pub(super) busy_ns: u64,
    pub(super) until_ns: u64,
    pub(super) background_actions: u64,
    /// How often a node moves all its idle pages to the disk.
    pub(super) spills: u64,
    /// The number of additional failures that strike while a diff is in flight.
    pub(super) aimed_failures: u64,
    pub(super) short_of_memory_percent: u64,
}

#[derive(Clone, Debug)]
pub(super) enum Mix {
    Writes,
    /// Operations on the counters of strict pages.
    Counters,
    /// Loads and stores, with explicit releases and with the counters of `locks` as lock words.
    Lazy {
        locks: [PageId; 2],
        races: bool,
        /// The number of different values. With few, stores often restore an earlier one.
        values: u8,
    },
}

impl Workload {
    pub(super) fn strict() -> Self {
        Self {
            mix: Mix::Counters,
            ops_per_thread: 12,
            think_ns: 100..60_000,
            busy_ns: 800_000,
            until_ns: u64::MAX,
            background_actions: 0,
            spills: 0,
            aimed_failures: 0,
            short_of_memory_percent: 0,
        }
    }

    pub(super) fn lazy(random: &mut Random, pages: &[PageId]) -> Self {
        let locks = [*random.pick(pages), *random.pick(pages)];
        // Later stores hide much of what a failure breaks, so some programs are short.
        let ops_per_thread = *random.pick(&[5, 12, 30]);
        Self {
            mix: Mix::Lazy {
                locks,
                races: random.percent(25),
                values: *random.pick(&[2, 3, VALUES, VALUES]),
            },
            ops_per_thread,
            think_ns: 100..*random.pick(&[5_000, 60_000]),
            busy_ns: u64::from(ops_per_thread) * 100_000,
            until_ns: u64::MAX,
            background_actions: random.below(80),
            spills: 0,
            aimed_failures: random.below(3),
            short_of_memory_percent: *random.pick(&[0, 0, 10]),
        }
    }

    /// Chooses the pages that a new node treats as lazy. The nodes need not agree.
    pub(super) fn lazy_pages(&self, random: &mut Random, pages: &[PageId]) -> LazyPages {
        let Mix::Lazy { locks, .. } = self.mix else { return LazyPages::default() };
        let credit = *random.pick(&[0, 1, 8, 100]);
        let is_lazy = |page: &PageId| random.percent(if locks.contains(page) { 80 } else { 95 });
        LazyPages {
            pages: pages.iter().copied().filter(is_lazy).collect(),
            credit,
            sends_early: pages.len().is_multiple_of(2),
        }
    }

    pub(super) fn choose(
        &self,
        random: &mut Random,
        pages: &[PageId],
        node: MemberNo,
        cluster: &ClusterState<'_>,
    ) -> Op {
        let page = *random.pick(pages);
        if !matches!(self.mix, Mix::Writes) && random.percent(READAHEAD_PERCENT) {
            let mode = *random.pick(&[Mode::Read, Mode::Read, Mode::Write]);
            let wanted = match random.percent(30) {
                false => Wanted::All,
                true if random.percent(50) => Wanted::Unheld,
                true => Wanted::Written,
            };
            return Op::ReadAhead { page, mode, wanted };
        }
        let choice = random.below(100);
        let (locks, races, values) = match self.mix {
            Mix::Counters if choice < 50 => return Op::Read(page),
            Mix::Counters if choice >= 95 => return Op::Overwrite(page),
            Mix::Counters | Mix::Writes => return Op::Write(page),
            Mix::Lazy { locks, races, values } => (locks, races, values),
        };
        let is_allowed = |at: &u8| races || cluster.is_race_free(node, page, *at);
        let bytes: Vec<_> = (0..Contents::BYTES).filter(is_allowed).collect();
        // Odd nodes never pin one of the lock pages, and even nodes the other.
        let own_lock = locks[node.0 as usize % 2];
        match choice {
            0..2 if bytes.len() == usize::from(Contents::BYTES) && page == own_lock => Op::Overwrite(page),
            0..10 => Op::Write(own_lock),
            10..20 => Op::Read(*random.pick(&locks)),
            _ if choice < 32 || bytes.is_empty() => Op::Release,
            _ if choice < 52 => Op::Load(page, *random.pick(&bytes)),
            _ => Op::Store(page, *random.pick(&bytes), random.below(values.into()) as u8),
        }
    }
}
