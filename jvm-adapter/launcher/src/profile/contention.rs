//! Adds up the moves of the heap's pages over a whole run, by the names of what was written in them.
//!
//! The daemons forget a page after a pause, and the heap reuses its memory. The pages are therefore read and
//! named while the job runs. The daemons' counts are never reset, because other tools use them too.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use scifs_control::reports::hot::{FileContention, PageContention, Sharing};
use serde::{Deserialize, Serialize};

use super::advice::advice;
use crate::naming::{Kind, Namer, PAGE_BYTES, Part, Suspects};

/// This is well below the pause after which the counts of a page restart.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// The pages that a sample cannot name in this time wait for the next one.
const NAMING_TIME_MAX: Duration = Duration::from_millis(500);
/// Naming a page can move it once more, so it waits until it has moved this often.
const MOVES_MIN: u64 = 4;
const ENTRIES_MAX: usize = 100;

/// Field names are part of `--profile-json`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Contended {
    pub(super) kind: Kind,
    pub(super) name: String,
    /// The kind of sharing that caused the most moves.
    pub(super) sharing: Sharing,
    /// Transfers and diffs. Those of a page are divided evenly among its names.
    pub(super) moves: u64,
    pub(super) pages: usize,
    pub(super) advice: String,
}

#[derive(Debug)]
struct Total {
    example: Part,
    /// Keyed by the sharing, and by whether the page had diffs.
    moves: BTreeMap<(Sharing, bool), f64>,
    pages: HashSet<u32>,
}

#[derive(Debug, Default)]
struct Tally {
    /// For each page, the daemons' count when it was last added, and the time of that.
    counted: HashMap<u32, (u64, Instant)>,
    totals: BTreeMap<(Kind, String), Total>,
}

impl Tally {
    fn new_moves(&self, page: &PageContention, now: Instant) -> u64 {
        match self.counted.get(&page.index) {
            Some((moves, time)) if Duration::from_millis(page.age_ms) >= now - *time => {
                page.moves.saturating_sub(*moves)
            }
            // The count has started since then.
            _ => page.moves,
        }
    }

    fn add(&mut self, page: &PageContention, suspects: Suspects, now: Instant) {
        let Suspects { parts, sharing } = suspects;
        let moves = self.new_moves(page, now);
        self.counted.insert(page.index, (page.moves, now));
        let parts: BTreeMap<_, _> = parts.into_iter().map(|part| ((part.kind, title(&part)), part)).collect();
        let share = moves as f64 / parts.len() as f64;
        for (key, example) in parts {
            let empty = Total { example, moves: BTreeMap::new(), pages: HashSet::new() };
            let total = self.totals.entry(key).or_insert(empty);
            *total.moves.entry((sharing, page.has_diffs)).or_default() += share;
            total.pages.insert(page.index);
        }
    }

    fn finish(self) -> Vec<Contended> {
        let mut entries = Vec::new();
        for ((kind, name), total) in self.totals {
            let main_cause = total.moves.iter().max_by(|(_, a), (_, b)| a.total_cmp(b));
            let Some((&(sharing, has_diffs), _)) = main_cause else { continue };
            let moves = total.moves.values().sum::<f64>().round() as u64;
            let advice = advice(&total.example, sharing, has_diffs).into();
            entries.push(Contended { kind, name, sharing, moves, pages: total.pages.len(), advice });
        }
        entries.sort_by_key(|entry| Reverse(entry.moves));
        entries.truncate(ENTRIES_MAX);
        entries
    }
}

/// Returns the name under which a part is counted. The length is all that tells arrays of one type apart.
fn title(part: &Part) -> String {
    match &part.elements {
        Some(elements) => {
            format!("elements of {}", part.name.replacen("[]", &format!("[{}]", elements.length), 1))
        }
        None => part.name.clone(),
    }
}

fn find_suspects(namer: &mut Namer, page: &PageContention) -> Suspects {
    let start = page.index as usize * PAGE_BYTES;
    let offsets = |(from, to): &(u16, u16)| start + usize::from(*from)..start + usize::from(*to);
    let mut name =
        |ranges: &[(u16, u16)]| namer.written(&ranges.iter().map(offsets).collect::<Vec<_>>(), page.moves);
    let mut suspects = Suspects::new(name(&page.written), name(&page.overlap), page.sharing);
    if suspects.parts.is_empty() {
        suspects.parts = namer.contents(&(start..start + PAGE_BYTES));
    }
    suspects
}

fn read_pages(heap: &Path) -> io::Result<Vec<PageContention>> {
    Ok(super::read_attribute::<FileContention>(heap, "user.scifs.hot")?.pages)
}

struct Watcher {
    heap: PathBuf,
    /// Opened with the first contended page, when the heap has its first types.
    namer: Option<Namer>,
    tally: Tally,
}

impl Watcher {
    fn sample(&mut self) -> io::Result<()> {
        let now = Instant::now();
        let mut pages = read_pages(&self.heap)?;
        pages.retain(|page| self.tally.new_moves(page, now) >= MOVES_MIN);
        pages.sort_by_key(|page| Reverse(self.tally.new_moves(page, now)));
        if pages.is_empty() {
            return Ok(());
        }
        match &mut self.namer {
            Some(namer) if namer.is_java() => namer.refresh(),
            _ => self.namer = Namer::open(File::open(&self.heap)?),
        }
        let namer = self.namer.as_mut().ok_or_else(|| io::Error::other("the file is not a heap"))?;
        let deadline = Instant::now() + NAMING_TIME_MAX;
        for page in pages.iter().take_while(|_| Instant::now() < deadline) {
            self.tally.add(page, find_suspects(namer, page), now);
        }
        Ok(())
    }
}

/// Samples a heap until the channel is closed, and returns what was most contended.
pub(super) fn watch(heap: PathBuf, stop: &Receiver<()>) -> io::Result<Vec<Contended>> {
    let mut tally = Tally::default();
    // An earlier job may have used the heap.
    for page in read_pages(&heap)? {
        tally.counted.insert(page.index, (page.moves, Instant::now()));
    }
    let mut watcher = Watcher { heap, namer: None, tally };
    while stop.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        // The next sample makes up for a failed one.
        let _ = watcher.sample();
    }
    watcher.sample()?;
    Ok(watcher.tally.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(moves: u64, age_seconds: u64) -> PageContention {
        let age_ms = age_seconds * 1000;
        PageContention {
            index: 1,
            moves,
            has_diffs: false,
            age_ms,
            sharing: Sharing::True,
            written: Vec::new(),
            overlap: Vec::new(),
        }
    }

    fn fields(names: &[&str]) -> Suspects {
        let field = |name: &&str| Part { kind: Kind::Field, name: (*name).into(), object: 0, elements: None };
        Suspects { parts: names.iter().map(field).collect(), sharing: Sharing::True }
    }

    #[test]
    fn moves_add_up_across_restarts_of_the_counts() {
        let start = Instant::now();
        let mut tally = Tally::default();
        // The third count is lower because a node has evicted the page, and the last two have restarted.
        for (seconds, moves, age) in [(2, 100, 1), (4, 300, 3), (6, 250, 5), (90, 1000, 1), (120, 10, 1)] {
            tally.add(&page(moves, age), fields(&["A.x"]), start + Duration::from_secs(seconds));
        }
        assert_eq!(tally.finish()[0].moves, 1310);
    }

    #[test]
    fn moves_of_a_page_are_divided_among_its_distinct_names() {
        let mut tally = Tally::default();
        tally.add(&page(100, 1), fields(&["A.x", "B.y", "A.x"]), Instant::now());
        let moves: Vec<_> = tally.finish().iter().map(|entry| entry.moves).collect();
        assert_eq!(moves, [50, 50]);
    }
}
