//! Measures the regions, and moves the threads as the [`Ledger`] advises.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use scifs_omp_abi::{Distribution, RegionRecord, Settings};

use crate::clocks::{self, USER_TIME};
use crate::ledger::{Ledger, Sample};
use crate::peers::Peers;
use crate::profile::Profiler;
use crate::space::Space;
use crate::{cpu, lock, memory, report};

/// The least time between reviews, in seconds. Each exchanges a message with every rank.
const REVIEW_INTERVAL: f64 = 0.1;
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// A call that has run on rank 0 for this many seconds is distributed again, with twice the delay next time.
/// It may have reached another phase, or have far more data than the calls that have lost.
const FIRST_RETRY_DELAY: f64 = 10.0;

fn seconds(nanos: i64) -> f64 {
    nanos as f64 / 1e9
}

fn now() -> f64 {
    seconds(clocks::read(libc::CLOCK_MONOTONIC))
}

fn record(region: usize) -> &'static RegionRecord {
    &memory::board().progress.regions[region]
}

fn name(region: usize, space: &Mutex<Space>) -> String {
    lock(space).describe(record(region).function.load(SeqCst))
}

/// The part of a distributed call that is in no sample yet.
#[derive(Clone, Copy, Debug)]
struct Stretch {
    region: usize,
    start: f64,
    user_nanos: i64,
}

impl Stretch {
    fn begin(region: usize) -> Self {
        Self { region, start: now(), user_nanos: clocks::read(USER_TIME) }
    }
}

#[derive(Debug)]
pub(crate) struct Placer {
    distribution: Distribution,
    /// The CPUs that the program may use on rank 0.
    home_cpus: f64,
    ledger: Ledger,
    running: Option<Stretch>,
    samples: BTreeMap<usize, Sample>,
    reviewed_at: f64,
    /// The sum of the other ranks' peak memory at that time.
    peak_bytes: usize,
    interrupted_at: f64,
    retry_delays: BTreeMap<usize, f64>,
    has_explained: bool,
    profiler: Option<Profiler>,
}

/// Looks after calls that last long.
pub(crate) fn watch(placer: &Mutex<Placer>, peers: &Peers, space: &Mutex<Space>) {
    loop {
        std::thread::sleep(WATCH_INTERVAL);
        // The only thread that accepts the signal may be away.
        if cpu::is_signal_pending() {
            peers.kick();
        }
        let mut placer = lock(placer);
        match placer.running {
            Some(stretch) => placer.check_distributed_call(stretch.region, peers, space),
            None => placer.check_call_at_home(),
        }
    }
}

impl Placer {
    pub(crate) fn new(settings: &Settings) -> Self {
        let machine = &memory::board().machine;
        Self {
            distribution: settings.options.distribution,
            home_cpus: machine.threads[0].load(SeqCst).min(machine.home_cpus.load(SeqCst)).into(),
            ledger: Ledger::default(),
            running: None,
            samples: BTreeMap::new(),
            reviewed_at: now(),
            peak_bytes: 0,
            interrupted_at: 0.0,
            retry_delays: BTreeMap::new(),
            has_explained: false,
            profiler: Profiler::new(settings),
        }
    }

    /// Chooses the placement of a call. Its threads move when they start.
    pub(crate) fn begin(&mut self, region: usize, space: &Mutex<Space>) {
        let account = self.ledger.account(region);
        let stays_home = &record(region).stays_home;
        match self.distribution {
            Distribution::Never => stays_home.store(true, SeqCst),
            Distribution::Auto if account.should_stay_home() && !stays_home.load(SeqCst) => {
                stays_home.store(true, SeqCst);
                if !std::mem::replace(&mut self.has_explained, true) {
                    report::say(&format!(
                        "the region {} gains nothing from the other ranks, so it runs on rank 0 from now on; \
                         --profile lists all such regions, and shows why",
                        name(region, space)
                    ));
                }
            }
            Distribution::Auto | Distribution::Always => {}
        }
        self.running = if stays_home.load(SeqCst) { None } else { Some(Stretch::begin(region)) };
        memory::board().placement.set_distributed(self.running.is_some());
    }

    pub(crate) fn end(&mut self, peers: &Peers) {
        if let Some(region) = self.take_sample(true)
            && self.is_review_due(region)
        {
            self.review(region, peers);
        }
    }

    /// Ends the running stretch, and returns its region.
    fn take_sample(&mut self, has_finished_call: bool) -> Option<usize> {
        let stretch = self.running.take()?;
        let sample = self.samples.entry(stretch.region).or_default();
        sample.elapsed += now() - stretch.start;
        sample.work += seconds(clocks::read(USER_TIME) - stretch.user_nanos) / self.home_cpus;
        sample.has_finished_call |= has_finished_call;
        Some(stretch.region)
    }

    fn is_review_due(&self, region: usize) -> bool {
        // A region cannot use up its credit any sooner.
        let credit = if self.profiler.is_some() { 0.0 } else { self.ledger.account(region).balance };
        now() - self.reviewed_at >= REVIEW_INTERVAL.max(credit / 2.0)
    }

    fn review(&mut self, latest_region: usize, peers: &Peers) {
        let mut peak_bytes = 0;
        for usage in peers.usage(latest_region) {
            peak_bytes += usage.peak_bytes;
            for (region, nanos) in usage.nanos_by_region {
                if let Some(sample) = self.samples.get_mut(&region) {
                    sample.work += seconds(nanos) / self.home_cpus;
                }
            }
        }
        if let Some(sample) = self.samples.get_mut(&latest_region) {
            sample.new_bytes = peak_bytes.saturating_sub(self.peak_bytes);
        }
        self.peak_bytes = peak_bytes;
        let samples = std::mem::take(&mut self.samples);
        self.ledger.review(&samples);
        if let Some(profiler) = &mut self.profiler {
            profiler.record(&samples);
        }
        self.reviewed_at = now();
    }

    fn check_distributed_call(&mut self, region: usize, peers: &Peers, space: &Mutex<Space>) {
        // The call may have ended just before it was distributed again.
        if memory::board().progress.started.load(SeqCst) == 0 {
            return self.end(peers);
        }
        if !self.is_review_due(region) {
            return;
        }
        self.take_sample(false);
        self.running = Some(Stretch::begin(region));
        self.review(region, peers);
        if self.distribution == Distribution::Auto && self.ledger.account(region).should_be_interrupted() {
            report::warn(&format!(
                "warning: the long region {} is losing time on several ranks, so it continues on rank 0; \
                 --profile shows why",
                name(region, space)
            ));
            self.interrupt(region, peers);
        }
    }

    fn check_call_at_home(&mut self) {
        let board = memory::board();
        let region = board.progress.current.load(SeqCst);
        let started = board.progress.started.load(SeqCst);
        let delay = self.retry_delays.entry(region).or_insert(FIRST_RETRY_DELAY);
        let is_due = started != 0 && now() - seconds(started as i64).max(self.interrupted_at) >= *delay;
        if is_due && self.distribution == Distribution::Auto {
            *delay *= 2.0;
            self.ledger.forgive(region);
            record(region).stays_home.store(false, SeqCst);
            self.running = Some(Stretch::begin(region));
            board.placement.set_distributed(true);
            cpu::runners().kick();
        }
    }

    /// Brings all threads to rank 0 in the middle of a call.
    fn interrupt(&mut self, region: usize, peers: &Peers) {
        self.take_sample(false);
        self.interrupted_at = now();
        record(region).stays_home.store(true, SeqCst);
        memory::board().placement.set_distributed(false);
        peers.kick();
    }

    /// Keeps the running region on rank 0 for good, because it cannot run elsewhere.
    pub(crate) fn confine(&mut self, reason: &str, peers: &Peers, space: &Mutex<Space>) {
        let region = memory::board().progress.current.load(SeqCst);
        report::warn(&format!("the region {} runs on rank 0, because {reason}", name(region, space)));
        self.retry_delays.insert(region, f64::INFINITY);
        self.interrupt(region, peers);
    }

    /// Writes the profile when the program ends.
    pub(crate) fn finish(&mut self, peers: &Peers, space: &Mutex<Space>) {
        let has_moved = self.has_explained || self.interrupted_at > 0.0;
        if !has_moved && self.distribution == Distribution::Auto && self.ledger.has_lost_overall() {
            report::say("the regions were slower on several ranks than on rank 0 alone; --profile shows why");
        }
        if self.profiler.is_some() {
            self.take_sample(false);
            self.review(memory::board().progress.current.load(SeqCst), peers);
        }
        if let Some(profiler) = self.profiler.take() {
            profiler.write(&self.ledger, &lock(space));
        }
    }
}
