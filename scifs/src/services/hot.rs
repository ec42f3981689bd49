//! Classifies the cluster's most contended pages by the bytes that each node changes, for `scifs hot`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use scios::NodeId;
use scios::limits::PAGE_BYTES;
use serde::{Deserialize, Serialize};

use super::Services;
use crate::namespace::{Consistency, Inode, Query, QueryResult};
use crate::pager::{ByteMask, HotPage, PageActivity};

/// These keep a report within the size limit of a control response.
const ROWS_MAX: usize = 1024;
const RANGES_MAX: usize = 16;

/// These keep the value of `user.scifs.hot` below XATTR_SIZE_MAX.
const PAGE_LIST_BYTES_MAX: usize = 60 << 10;
const PAGE_RANGES_MAX: usize = 64;

/// A store often leaves some bytes of a word unchanged. Gaps below this size do not split a range.
const WORD_BYTES: u64 = 8;

/// The samples that each writer needs before disjoint changes count as false sharing.
const SAMPLES_MIN: u32 = 2;

/// The contended pages of all files. It contains no file names.
#[derive(Debug, Serialize, Deserialize)]
pub struct HotReport {
    /// The hottest first.
    pub rows: Vec<HotRow>,
    /// The rows that were removed because the user may not read their files.
    pub rows_hidden: usize,
    /// The members that did not reply in time.
    pub silent: Vec<String>,
}

/// How nodes share a page. Loads are not observed, so this describes only stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Sharing {
    /// Several nodes change the page, but no two the same byte.
    False,
    /// Several nodes change the same byte.
    True,
    OneWriter,
    Unknown,
}

impl Sharing {
    pub fn name(self) -> &'static str {
        match self {
            Self::False => "false",
            Self::True => "true",
            Self::OneWriter => "one-writer",
            Self::Unknown => "unknown",
        }
    }
}

/// Adjacent pages with the same kind of sharing. Field names are part of `scifs hot --json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HotRow {
    pub inode: Inode,
    pub offset: u64,
    pub pages: u64,
    pub lazy: bool,
    pub sharing: Sharing,
    pub transfers: u64,
    pub diffs: u64,
    /// Transfers and diffs per second while the pages were active, averaged over at least one second.
    pub per_second: f64,
    pub idle_seconds: u64,
    /// The bytes that more than one node has changed.
    pub overlap: ByteRanges,
    pub nodes: BTreeMap<String, HotNode>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HotNode {
    pub sent: u64,
    pub received: u64,
    pub diffs: u64,
    /// The comparisons or diffs on which `writes` is based.
    pub samples: u64,
    pub writes: ByteRanges,
}

/// The first ranges of a set of file offsets, in ascending order.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ByteRanges {
    pub ranges: Vec<ByteRange>,
    pub truncated: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ByteRange {
    pub offset: u64,
    pub length: u64,
}

/// The value of `user.scifs.hot`. Unlike a [`HotReport`], it is available to every reader of the file.
#[derive(Debug, Serialize, Deserialize)]
pub struct FileContention {
    /// The hottest first.
    pub pages: Vec<PageContention>,
    /// The number of members that did not reply in time.
    pub silent: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PageContention {
    pub index: u32,
    /// Transfers and diffs.
    pub moves: u64,
    /// Whether diffs are among them.
    pub has_diffs: bool,
    /// The time since the counts started.
    pub age_ms: u64,
    pub sharing: Sharing,
    /// The start and end within the page of the first ranges that any node has changed, and that several have.
    pub written: Vec<(u16, u16)>,
    pub overlap: Vec<(u16, u16)>,
}

impl ByteRanges {
    /// Appends the bytes of the page at `base`. Bridges small gaps unless they contain a byte of `written`.
    fn append(&mut self, base: u64, bytes: &ByteMask, written: &ByteMask, ranges_max: usize) {
        let has =
            |mask: &ByteMask, at: u64| at >= base && mask[(at - base) as usize / 64] >> (at % 64) & 1 != 0;
        for offset in (base..base + PAGE_BYTES as u64).filter(|at| has(bytes, *at)) {
            let reaches = |range: &&mut ByteRange| {
                let end = range.offset + range.length;
                end == offset
                    || (end >= base && offset - end < WORD_BYTES && !(end..offset).any(|at| has(written, at)))
            };
            if let Some(last) = self.ranges.last_mut().filter(reaches) {
                last.length = offset + 1 - last.offset;
            } else if self.ranges.len() < ranges_max {
                self.ranges.push(ByteRange { offset, length: 1 });
            } else {
                self.truncated = true;
                return;
            }
        }
    }
}

/// A page, and the conclusions from its samples.
struct Classified {
    page: HotPage,
    lazy: bool,
    sharing: Sharing,
    /// The bytes that any node has changed, and that several have.
    written: ByteMask,
    overlap: ByteMask,
}

impl Classified {
    fn new(page: HotPage, lazy: bool) -> Self {
        let (mut written, mut overlap): (ByteMask, ByteMask) = ([0; _], [0; _]);
        for changed in page.nodes.iter().filter_map(|(_, node)| node.changed.as_deref()) {
            for (word, changed) in changed.iter().enumerate() {
                overlap[word] |= written[word] & changed;
                written[word] |= changed;
            }
        }
        let (writers, others): (Vec<&PageActivity>, Vec<_>) =
            page.nodes.iter().map(|(_, node)| node).partition(|node| node.changed.is_some());
        // A sole writer gets its page back only from nodes that are known to leave it unchanged.
        let returned: u64 = others.iter().filter(|node| node.samples > 0).map(|n| u64::from(n.sent)).sum();
        let sharing = match writers[..] {
            _ if overlap.iter().any(|word| *word != 0) => Sharing::True,
            [writer] if u64::from(writer.received) / 2 <= returned => Sharing::OneWriter,
            [_, _, ..] if writers.iter().all(|writer| writer.samples >= SAMPLES_MIN) => Sharing::False,
            _ => Sharing::Unknown,
        };
        Self { page, lazy, sharing, written, overlap }
    }

    fn offset(&self) -> u64 {
        u64::from(self.page.index) * PAGE_BYTES as u64
    }

    fn precedes(&self, next: &Self) -> bool {
        (self.page.inode, self.offset() + PAGE_BYTES as u64, self.sharing)
            == (next.page.inode, next.offset(), next.sharing)
    }
}

impl HotRow {
    fn new(pages: &[Classified], name_of: impl Fn(NodeId) -> String) -> Self {
        let mut nodes = BTreeMap::<_, HotNode>::new();
        let mut overlap = ByteRanges::default();
        let mut active = Duration::from_secs(1);
        let mut idle = Duration::MAX;
        for page in pages {
            overlap.append(page.offset(), &page.overlap, &page.written, RANGES_MAX);
            for (id, seen) in &page.page.nodes {
                let node = nodes.entry(*id).or_default();
                node.sent += u64::from(seen.sent);
                node.received += u64::from(seen.received);
                node.diffs += u64::from(seen.diffs);
                node.samples += u64::from(seen.samples);
                if let Some(changed) = &seen.changed {
                    node.writes.append(page.offset(), changed, &page.written, RANGES_MAX);
                }
                active = active.max(seen.active);
                idle = idle.min(seen.idle);
            }
        }
        let total = |count: fn(&HotNode) -> u64| nodes.values().map(count).sum::<u64>();
        // Both ends count a transfer, but either may have missed it.
        let transfers = total(|node| node.sent).max(total(|node| node.received));
        let diffs = total(|node| node.diffs);
        let first = &pages[0];
        Self {
            inode: first.page.inode,
            offset: first.offset(),
            pages: pages.len() as u64,
            lazy: first.lazy,
            sharing: first.sharing,
            transfers,
            diffs,
            per_second: ((transfers + diffs) as f64 / active.as_secs_f64() * 10.0).round() / 10.0,
            idle_seconds: idle.as_secs(),
            overlap,
            nodes: nodes.into_iter().map(|(id, node)| (name_of(id), node)).collect(),
        }
    }
}

fn rows(mut pages: Vec<Classified>, name_of: impl Fn(NodeId) -> String) -> Vec<HotRow> {
    pages.sort_by_key(|page| (page.page.inode, page.page.index));
    let mut rows: Vec<_> =
        pages.chunk_by(Classified::precedes).map(|run| HotRow::new(run, &name_of)).collect();
    rows.sort_by_key(|row| Reverse(row.transfers + row.diffs));
    rows.truncate(ROWS_MAX);
    rows
}

impl HotReport {
    /// Queries all members. With `reset`, they clear their counters first.
    pub(crate) fn collect(services: &Services, reset: bool) -> Self {
        let view = services.cluster.view();
        let name_of = |node| view.member(node).map_or_else(|| node.to_string(), |member| member.name.clone());
        let classify = |page: HotPage| match services
            .namespace
            .query_local(&Query::File { inode: page.inode })
        {
            // The page was truncated away.
            Ok(QueryResult::File(info)) if info.layout.generation(page.index) > page.generation => None,
            Ok(QueryResult::File(info)) => Some(Classified::new(page, info.consistency == Consistency::Lazy)),
            // Programs often delete their files when they exit.
            _ => {
                let lazy = page.nodes.iter().any(|(_, node)| node.diffs > 0);
                Some(Classified::new(page, lazy))
            }
        };
        let hot = services.pager.queries().hot_pages(reset);
        let mut silent: Vec<_> = hot.silent.into_iter().map(name_of).collect();
        silent.sort_unstable();
        Self {
            rows: rows(hot.pages.into_iter().filter_map(classify).collect(), name_of),
            rows_hidden: 0,
            silent,
        }
    }
}

impl PageContention {
    fn new(page: &Classified) -> Self {
        let nodes = || page.page.nodes.iter().map(|(_, node)| node);
        let total = |count: fn(&PageActivity) -> u32| nodes().map(count).map(u64::from).sum::<u64>();
        let transfers = total(|node| node.sent).max(total(|node| node.received));
        let age = nodes().map(|node| node.active + node.idle).max().unwrap_or_default();
        let ranges = |mask: &ByteMask| {
            let mut bytes = ByteRanges::default();
            bytes.append(0, mask, &page.written, PAGE_RANGES_MAX);
            bytes
                .ranges
                .iter()
                .map(|range| (range.offset as u16, (range.offset + range.length) as u16))
                .collect()
        };
        Self {
            index: page.page.index,
            moves: transfers + total(|node| node.diffs),
            has_diffs: nodes().any(|node| node.diffs > 0),
            age_ms: age.as_millis() as u64,
            sharing: page.sharing,
            written: ranges(&page.written),
            overlap: ranges(&page.overlap),
        }
    }
}

impl FileContention {
    /// Queries all members.
    pub(crate) fn collect(services: &Services, inode: Inode) -> Self {
        let hot = services.pager.queries().hot_pages(false);
        let pages = hot.pages.into_iter().filter(|page| page.inode == inode);
        Self::new(
            pages.map(|page| PageContention::new(&Classified::new(page, false))).collect(),
            hot.silent.len(),
        )
    }

    fn new(mut pages: Vec<PageContention>, silent: usize) -> Self {
        // By rate, so that the pages of a program's earlier phase do not displace those of the present one.
        pages.sort_by_key(|page| Reverse(page.moves * 1_000_000 / page.age_ms.max(1000)));
        let mut bytes = 0;
        pages.retain(|page| {
            bytes += serde_json::to_vec(page).map_or(0, |json| json.len() + 1);
            bytes <= PAGE_LIST_BYTES_MAX
        });
        Self { pages, silent }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a node that has passed a page on ten times, and changed the given bytes.
    fn node(bytes: &[usize]) -> PageActivity {
        let mut mask: ByteMask = [0; _];
        for at in bytes.iter() {
            mask[at / 64] |= 1 << (at % 64);
        }
        let changed = (!bytes.is_empty()).then(|| Box::new(mask));
        PageActivity { sent: 10, received: 10, samples: 5, changed, ..PageActivity::default() }
    }

    fn page(index: u32, nodes: &[PageActivity]) -> Classified {
        let nodes = (1..).filter_map(NodeId::new).zip(nodes.iter().cloned()).collect();
        Classified::new(HotPage { inode: 2, generation: 0, index, nodes }, false)
    }

    fn pairs(bytes: &ByteRanges) -> Vec<(u64, u64)> {
        bytes.ranges.iter().map(|range| (range.offset, range.length)).collect()
    }

    #[test]
    fn verdict_needs_evidence() {
        let sharing = |nodes: &[PageActivity]| page(0, nodes).sharing;
        let unsampled = PageActivity { samples: 0, ..node(&[]) };
        assert_eq!(sharing(&[node(&[0]), node(&[1])]), Sharing::False);
        assert_eq!(sharing(&[node(&[0]), node(&[1]), node(&[1, 2])]), Sharing::True);
        assert_eq!(sharing(&[node(&[0]), node(&[])]), Sharing::OneWriter);
        let never_loses_its_copy = PageActivity { received: 0, ..node(&[0]) };
        assert_eq!(sharing(&[never_loses_its_copy, unsampled.clone()]), Sharing::OneWriter);
        assert_eq!(sharing(&[node(&[0]), unsampled]), Sharing::Unknown);
        assert_eq!(sharing(&[node(&[0])]), Sharing::Unknown);
        assert_eq!(sharing(&[node(&[]), node(&[])]), Sharing::Unknown);
        assert_eq!(sharing(&[node(&[0]), PageActivity { samples: 1, ..node(&[1]) }]), Sharing::Unknown);
    }

    #[test]
    fn adjacent_pages_with_one_verdict_form_a_row() {
        let disjoint = [node(&[0, 4095]), node(&[9])];
        let same = [node(&[3]), node(&[3])];
        let pages = vec![page(0, &same), page(2, &disjoint), page(1, &disjoint), page(4, &disjoint)];
        let rows = rows(pages, |node| node.get().to_string());
        let summary: Vec<_> = rows.iter().map(|row| (row.offset, row.pages, row.transfers)).collect();
        assert_eq!(summary, [(4096, 2, 40), (0, 1, 20), (16_384, 1, 20)]);
        assert_eq!(pairs(&rows[0].nodes["1"].writes), [(4096, 1), (8191, 2), (12_287, 1)]);
        assert_eq!(pairs(&rows[1].overlap), [(3, 1)]);
    }

    #[test]
    fn attribute_has_the_contended_bytes_and_fits_its_limit() {
        let disjoint = PageContention::new(&page(3, &[node(&[0]), node(&[4095])]));
        assert_eq!((disjoint.moves, &disjoint.written[..]), (20, &[(0, 1), (4095, 4096)][..]));
        assert_eq!(PageContention::new(&page(3, &[node(&[0, 99]), node(&[99])])).overlap, [(99, 100)]);

        let mut pages = vec![disjoint; 5000];
        pages[4000].moves = 21;
        let file = FileContention::new(pages, 0);
        assert_eq!(file.pages[0].moves, 21);
        assert!(serde_json::to_vec(&file).unwrap().len() < 64 << 10);
    }

    #[test]
    fn ranges_are_bounded_and_never_include_the_bytes_of_another_node() {
        let scattered: Vec<_> = (100..PAGE_BYTES).step_by(100).collect();
        let nodes = [node(&[0, 4, 8, 20]), node(&[6]), node(&scattered)];
        let row = HotRow::new(&[page(0, &nodes)], |node| node.get().to_string());
        assert_eq!(pairs(&row.nodes["1"].writes), [(0, 5), (8, 1), (20, 1)]);
        let writes = &row.nodes["3"].writes;
        assert_eq!((writes.ranges.len(), writes.truncated), (RANGES_MAX, true));
    }
}
