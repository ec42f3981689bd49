//! The report of `--profile`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use scifs_spread_abi::{PAGE_BYTES, Settings};
use scifs_spread_policy::Interval;
use serde::{Deserialize, Serialize};

use crate::memory::costs::{self, Summary};
use crate::memory::{self, WINDOW_OFFSET};
use crate::samples::Access;
use crate::space::Space;
use crate::{clocks, job, report};

const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
/// The pages that are listed for a region, and the variables that are named in each.
const PAGES_SHOWN_MAX: usize = 5;
const NAMES_SHOWN_MAX: usize = 3;
/// Asking for the hot pages takes a message to every node.
const HOT_PAGES_INTERVAL: Duration = Duration::from_millis(100);
/// The accesses that are remembered for each page. Most are to pages that nobody contends for.
const ACCESSES_MAX: usize = 64;
const OUTSIDE_REGIONS: &str = "(outside OpenMP regions)";

/// The value of `user.scifs.hot`.
#[derive(Deserialize)]
struct HotPages {
    pages: Vec<HotPage>,
}

#[derive(Debug, Deserialize)]
struct HotPage {
    index: usize,
    moves: u64,
    sharing: String,
    /// The start and end of each range of the page that has changed.
    written: Vec<(usize, usize)>,
}

#[derive(Debug)]
pub(crate) struct Profiler {
    settings: Settings,
    start: Instant,
    /// The latest statistics of each page.
    pages: BTreeMap<usize, HotPage>,
    pages_read_at: Instant,
    /// The latest samples of accesses, by the address of their page.
    accesses: BTreeMap<usize, VecDeque<Access>>,
    /// The key is the index of a region, or `None` for the time outside all.
    accounts: BTreeMap<Option<usize>, Account>,
}

#[derive(Debug, Default)]
struct Account {
    /// The time in which threads were spread, and what rank 0 alone would have needed instead.
    spread_seconds: f64,
    home_seconds: f64,
    is_spread: bool,
    /// The transfers of each page.
    transfers: BTreeMap<usize, u64>,
}

/// The field names are part of `--profile-json`.
#[derive(Serialize)]
struct Profile {
    program: String,
    seconds: f64,
    ranks: usize,
    threads: u32,
    processes: Processes,
    far_memory: Summary,
    /// Why the program keeps its own OpenMP runtime, if it does.
    own_openmp_runtime: Option<String>,
    regions: Vec<Region>,
}

/// The moves of whole processes in the job so far.
#[derive(Serialize)]
struct Processes {
    departures: u64,
    returns: u64,
    moving_seconds: f64,
    remote_cpu_seconds: f64,
    round_trips: u64,
}

impl Processes {
    fn so_far() -> Self {
        let traffic = &job::table().traffic;
        Self {
            departures: traffic.departures.load(SeqCst),
            returns: traffic.returns.load(SeqCst),
            moving_seconds: clocks::seconds(traffic.moving_nanos.load(SeqCst)),
            remote_cpu_seconds: clocks::seconds(traffic.work_nanos.load(SeqCst)),
            round_trips: traffic.round_trips.load(SeqCst),
        }
    }
}

#[derive(Serialize)]
struct Region {
    function: String,
    calls: u64,
    seconds: f64,
    distributed_seconds: f64,
    speedup: Option<f64>,
    placement: &'static str,
    contended: Vec<Contended>,
}

#[derive(Serialize)]
struct Contended {
    data: String,
    /// The functions that have waited for it, starting with the one that has most often.
    functions: Vec<String>,
    transfers: u64,
    sharing: String,
}

impl Profiler {
    /// Returns `None` unless the user wants a profile.
    pub(crate) fn new(settings: &Settings) -> Option<Self> {
        if !settings.options.is_profiling() {
            return None;
        }
        Some(Self {
            settings: settings.clone(),
            start: Instant::now(),
            pages: BTreeMap::new(),
            pages_read_at: Instant::now(),
            accesses: BTreeMap::new(),
            accounts: BTreeMap::new(),
        })
    }

    /// Attributes an interval to the region that is running at its end.
    pub(crate) fn record(&mut self, interval: &Interval, gain: Option<f64>) {
        let progress = &memory::board().progress;
        let region = (progress.started.load(SeqCst) != 0).then(|| progress.current.load(SeqCst));
        let account = self.accounts.entry(region).or_default();
        // A single thread that runs at the end says nothing about where the others were.
        if gain.is_some()
            || region.is_some()
            || interval.threads.iter().filter(|it| it.active > 0.0).count() > 1
        {
            account.is_spread = gain.is_some();
        }
        let Some(gain) = gain else { return };
        account.spread_seconds += interval.seconds;
        account.home_seconds += interval.seconds + gain;
        if self.pages_read_at.elapsed() >= HOT_PAGES_INTERVAL {
            self.pages_read_at = Instant::now();
            self.record_transfers(region);
        }
    }

    pub(crate) fn record_accesses(&mut self, accesses: &[Access]) {
        for access in accesses {
            let latest = self.accesses.entry(access.address - access.address % PAGE_BYTES).or_default();
            latest.truncate(ACCESSES_MAX - 1);
            latest.push_front(*access);
        }
    }

    fn record_transfers(&mut self, region: Option<usize>) {
        let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
        let length = memory::shared().attribute("user.scifs.hot", &mut value).unwrap_or(0);
        let Ok(HotPages { pages }) = serde_json::from_slice(&value[..length]) else {
            return report::warn("the profile may lack contended data, because the node has not reported it");
        };
        for page in pages.into_iter().filter(|page| page.index * PAGE_BYTES >= WINDOW_OFFSET) {
            let before = self.pages.get(&page.index).map_or(0, |known| known.moves);
            // A node restarts the count of a page that it has forgotten.
            let moves = page.moves.checked_sub(before).unwrap_or(page.moves);
            if moves > 0 {
                *self.accounts.entry(region).or_default().transfers.entry(page.index).or_default() += moves;
            }
            self.pages.insert(page.index, page);
        }
    }

    fn contended(&self, account: &Account, space: &Space) -> Vec<Contended> {
        let mut pages: Vec<_> = account.transfers.iter().collect();
        pages.sort_by_key(|(_, transfers)| Reverse(**transfers));
        let mut contended = Vec::<Contended>::new();
        for (index, &transfers) in pages.into_iter().take(PAGES_SHOWN_MAX) {
            let page = &self.pages[index];
            let Some(address) = memory::shared().address_of(index * PAGE_BYTES) else { continue };
            let accesses = || self.accesses.get(&address).into_iter().flatten();
            let written = page.written.iter().map(|(start, _)| address + start);
            let mut data: Vec<_> = accesses().map(|access| access.address).chain(written).collect();
            if data.is_empty() {
                data.push(address);
            }
            let next = Contended {
                data: most_common(data.into_iter(), space).join(", "),
                functions: most_common(accesses().map(|access| access.instruction), space),
                transfers,
                sharing: page.sharing.clone(),
            };
            // The pages of one large object make one entry.
            match contended.iter_mut().find(|it| it.data == next.data && it.sharing == next.sharing) {
                Some(earlier) => earlier.transfers += transfers,
                None => contended.push(next),
            }
        }
        contended
    }

    fn region(
        &self,
        index: Option<usize>,
        function: String,
        calls: u64,
        seconds: f64,
        space: &Space,
    ) -> Region {
        let unseen = Account::default();
        let account = self.accounts.get(&index).unwrap_or(&unseen);
        Region {
            function,
            calls,
            // The record lacks a call in which the program has exited.
            seconds: seconds.max(account.spread_seconds),
            distributed_seconds: account.spread_seconds,
            speedup: (account.spread_seconds > 0.0).then(|| account.home_seconds / account.spread_seconds),
            placement: if account.is_spread { "distributed" } else { "rank 0" },
            contended: self.contended(account, space),
        }
    }

    pub(crate) fn write(&self, space: &Space) {
        let board = memory::board();
        let mut regions = Vec::new();
        let records = board.progress.regions.iter().take_while(|record| record.calls.load(SeqCst) > 0);
        for (index, record) in records.enumerate() {
            let function = space.describe(record.function.load(SeqCst));
            let seconds = record.nanos.load(SeqCst) as f64 / 1e9;
            regions.push(self.region(Some(index), function, record.calls.load(SeqCst), seconds, space));
        }
        let outside = self.start.elapsed().as_secs_f64() - regions.iter().map(|it| it.seconds).sum::<f64>();
        regions.push(self.region(None, OUTSIDE_REGIONS.into(), 1, outside, space));
        regions.sort_by(|a, b| b.seconds.total_cmp(&a.seconds));
        let threads = board.machine.threads.iter().map(|threads| threads.load(SeqCst)).sum();
        let profile = Profile {
            program: self.settings.options.program.display().to_string(),
            seconds: self.start.elapsed().as_secs_f64(),
            ranks: self.settings.size,
            threads,
            processes: Processes::so_far(),
            far_memory: Summary::so_far(),
            own_openmp_runtime: space.reason_for_own_openmp(),
            regions,
        };
        if self.settings.options.prints_profile && report::has_stderr_of_job() {
            report::CONSOLE.write(&profile.to_string());
        }
        if let Some(path) = &self.settings.options.profile_json
            && let Err(error) = std::fs::write(path, format!("{:#}\n", serde_json::json!(profile)))
        {
            report::say(&format!("cannot write {}: {error}", path.display()));
        }
    }
}

/// Returns the names that most of the addresses have.
fn most_common(addresses: impl Iterator<Item = usize>, space: &Space) -> Vec<String> {
    let mut counts = BTreeMap::<_, usize>::new();
    for address in addresses {
        *counts.entry(address).or_default() += 1;
    }
    let mut names = BTreeMap::<_, usize>::new();
    for (address, count) in counts {
        *names.entry(space.describe(address)).or_default() += count;
    }
    let mut names: Vec<_> = names.into_iter().collect();
    names.sort_by_key(|(_, count)| Reverse(*count));
    names.into_iter().take(NAMES_SHOWN_MAX).map(|(name, _)| name).collect()
}

impl fmt::Display for Processes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { departures, returns, moving_seconds, remote_cpu_seconds, round_trips } = self;
        writeln!(
            f,
            "Whole processes: {departures} left rank 0 and {returns} returned, in {moving_seconds:.2} s"
        )?;
        writeln!(
            f,
            "On other ranks:  {remote_cpu_seconds:.2} s of CPU time, {round_trips} round trips to rank 0"
        )
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { program, seconds, ranks, threads, processes, far_memory, own_openmp_runtime, regions } =
            self;
        writeln!(f, "\nProfile of {program}: {seconds:.2} s; ranks: {ranks}, CPUs: {threads}\n")?;
        if processes.departures > 0 {
            writeln!(f, "{processes}")?;
        }
        if far_memory.peak_bytes > 0 {
            let [peak, written, fetched] =
                [far_memory.peak_bytes, far_memory.written_bytes, far_memory.fetched_bytes].map(costs::size);
            writeln!(
                f,
                "Far memory:      up to {peak} on other nodes; {written} written, {fetched} fetched"
            )?;
            writeln!(f, "Waiting for it:  {:.2} s, in all threads together\n", far_memory.waited_seconds)?;
        }
        if let Some(reason) = own_openmp_runtime {
            writeln!(f, "OpenMP:          the program's own runtime, because {reason}")?;
            writeln!(f, "                 Its barriers move pages, and its regions are not listed.\n")?;
        }
        writeln!(f, "   TIME (s)     CALLS  SPEED-UP  PLACEMENT    REGION")?;
        for Region { function, calls, seconds, speedup, placement, contended, .. } in regions {
            let speedup = speedup.map_or("-".into(), |speedup| format!("{speedup:.2}"));
            writeln!(f, "{seconds:11.2} {calls:9} {speedup:>9}  {placement:11}  {function}")?;
            for Contended { data, functions, transfers, sharing } in contended {
                let kind = if sharing == "unknown" { String::new() } else { format!(", {sharing} sharing") };
                writeln!(f, "{:48}contended: {data} ({transfers} transfers{kind})", "")?;
                if !functions.is_empty() {
                    writeln!(f, "{:50}accessed by {}", "", functions.join(", "))?;
                }
            }
        }
        writeln!(
            f,
            "\nSPEED-UP compares the time in which a region was distributed with an estimate for rank 0 \
             alone."
        )
    }
}
