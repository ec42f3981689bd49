//! The report of `--profile`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use scifs_omp_abi::{PAGE_BYTES, Settings};
use serde::{Deserialize, Serialize};

use crate::ledger::{Ledger, Sample};
use crate::memory::{self, WINDOW_OFFSET};
use crate::report;
use crate::space::Space;

const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
/// The pages that are listed for a region, and the variables that are named in each.
const PAGES_SHOWN_MAX: usize = 3;
const NAMES_SHOWN_MAX: usize = 3;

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
    /// The transfers of each page, by region.
    transfers: BTreeMap<usize, BTreeMap<usize, u64>>,
}

/// The field names are part of `--profile-json`.
#[derive(Serialize)]
struct Profile {
    seconds: f64,
    ranks: usize,
    threads: u32,
    regions: Vec<Region>,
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
    transfers: u64,
    sharing: String,
}

impl Profiler {
    /// Returns `None` unless the user wants a profile.
    pub(crate) fn new(settings: &Settings) -> Option<Self> {
        if !settings.options.prints_profile && settings.options.profile_json.is_none() {
            return None;
        }
        Some(Self {
            settings: settings.clone(),
            start: Instant::now(),
            pages: BTreeMap::new(),
            transfers: BTreeMap::new(),
        })
    }

    /// Attributes the transfers of a period to the region that has taken most of it.
    pub(crate) fn record(&mut self, samples: &BTreeMap<usize, Sample>) {
        let Some((region, _)) = samples.iter().max_by(|a, b| a.1.elapsed.total_cmp(&b.1.elapsed)) else {
            return;
        };
        let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
        let length =
            rustix::fs::fgetxattr(memory::shared().file(), "user.scifs.hot", &mut value).unwrap_or(0);
        let Ok(HotPages { pages }) = serde_json::from_slice(&value[..length]) else {
            return report::warn("the profile may lack contended data, because the node has not reported it");
        };
        for page in pages.into_iter().filter(|page| page.index * PAGE_BYTES >= WINDOW_OFFSET) {
            let before = self.pages.get(&page.index).map_or(0, |known| known.moves);
            // A node restarts the count of a page that it has forgotten.
            let moves = page.moves.checked_sub(before).unwrap_or(page.moves);
            if moves > 0 {
                *self.transfers.entry(*region).or_default().entry(page.index).or_default() += moves;
            }
            self.pages.insert(page.index, page);
        }
    }

    fn contended(&self, region: usize, space: &Space) -> Vec<Contended> {
        let mut pages: Vec<_> = self.transfers.get(&region).into_iter().flatten().collect();
        pages.sort_by_key(|(_, transfers)| Reverse(**transfers));
        let mut contended = Vec::new();
        for (index, &transfers) in pages.into_iter().take(PAGES_SHOWN_MAX) {
            let page = &self.pages[index];
            let Some(address) = memory::shared().address_of(index * PAGE_BYTES) else { continue };
            let written = if page.written.is_empty() { &[(0, 0)] } else { &page.written[..] };
            let mut names: Vec<_> =
                written.iter().map(|(start, _)| space.describe(address + start)).collect();
            names.dedup();
            names.truncate(NAMES_SHOWN_MAX);
            contended.push(Contended { data: names.join(", "), transfers, sharing: page.sharing.clone() });
        }
        contended
    }

    pub(crate) fn write(&self, ledger: &Ledger, space: &Space) {
        let board = memory::board();
        let mut regions = Vec::new();
        for (index, record) in
            board.progress.regions.iter().take_while(|record| record.calls.load(SeqCst) > 0).enumerate()
        {
            let account = ledger.account(index);
            let is_distributed = account.elapsed > 0.0 && !record.stays_home.load(SeqCst);
            regions.push(Region {
                function: space.describe(record.function.load(SeqCst)),
                calls: record.calls.load(SeqCst),
                // The record lacks a call in which the program has exited.
                seconds: account.elapsed.max(record.nanos.load(SeqCst) as f64 / 1e9),
                distributed_seconds: account.elapsed,
                speedup: account.speedup(),
                placement: if is_distributed { "distributed" } else { "rank 0" },
                contended: self.contended(index, space),
            });
        }
        regions.sort_by(|a, b| b.seconds.total_cmp(&a.seconds));
        let threads = board.machine.threads.iter().map(|threads| threads.load(SeqCst)).sum();
        let profile = Profile {
            seconds: self.start.elapsed().as_secs_f64(),
            ranks: self.settings.size,
            threads,
            regions,
        };
        if self.settings.options.prints_profile {
            report::CONSOLE.write(&profile.to_string());
        }
        if let Some(path) = &self.settings.options.profile_json
            && let Err(error) = std::fs::write(path, format!("{:#}\n", serde_json::json!(profile)))
        {
            report::say(&format!("cannot write {}: {error}", path.display()));
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seconds, ranks, threads, regions } = self;
        let serial = seconds - regions.iter().map(|region| region.seconds).sum::<f64>();
        writeln!(
            f,
            "\nProfile: {seconds:.2} s, {serial:.2} s of it outside regions; ranks: {ranks}, threads: \
             {threads}\n"
        )?;
        writeln!(f, "   TIME (s)     CALLS  SPEED-UP  PLACEMENT    REGION")?;
        for Region { function, calls, seconds, speedup, placement, contended, .. } in regions {
            let speedup = speedup.map_or("-".into(), |speedup| format!("{speedup:.2}"));
            writeln!(f, "{seconds:11.2} {calls:9} {speedup:>9}  {placement:11}  {function}")?;
            for Contended { data, transfers, sharing } in contended {
                let kind = if sharing == "unknown" { String::new() } else { format!(", {sharing} sharing") };
                writeln!(f, "{:48}contended: {data} ({transfers} transfers{kind})", "")?;
            }
        }
        writeln!(
            f,
            "\nSPEED-UP compares the time in which a region was distributed with an estimate for rank 0 \
             alone."
        )
    }
}
