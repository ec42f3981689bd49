//! Classifies the cluster's most contended pages by the bytes that each node changes, for `scifs hot`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use scifs_control::reports::hot::{
    ByteRange, ByteRanges, FileContention, HotNode, HotReport, HotRow, PageContention, Sharing,
};
use scios::NodeId;
use scios::limits::PAGE_BYTES;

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

/// Appends the bytes of the page at `base`. Bridges small gaps unless they contain a byte of `written`.
fn append(set: &mut ByteRanges, base: u64, bytes: &ByteMask, written: &ByteMask, ranges_max: usize) {
    let has = |mask: &ByteMask, at: u64| at >= base && mask[(at - base) as usize / 64] >> (at % 64) & 1 != 0;
    for offset in (base..base + PAGE_BYTES as u64).filter(|at| has(bytes, *at)) {
        let reaches = |range: &&mut ByteRange| {
            let end = range.offset + range.length;
            end == offset
                || (end >= base && offset - end < WORD_BYTES && !(end..offset).any(|at| has(written, at)))
        };
        if let Some(last) = set.ranges.last_mut().filter(reaches) {
            last.length = offset + 1 - last.offset;
        } else if set.ranges.len() < ranges_max {
            set.ranges.push(ByteRange { offset, length: 1 });
        } else {
            set.truncated = true;
            return;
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

fn row(pages: &[Classified], name_of: impl Fn(NodeId) -> String) -> HotRow {
    let mut nodes = BTreeMap::<_, HotNode>::new();
    let mut overlap = ByteRanges::default();
    let mut active = Duration::from_secs(1);
    let mut idle = Duration::MAX;
    for page in pages {
        append(&mut overlap, page.offset(), &page.overlap, &page.written, RANGES_MAX);
        for (id, seen) in &page.page.nodes {
            let node = nodes.entry(*id).or_default();
            node.sent += u64::from(seen.sent);
            node.received += u64::from(seen.received);
            node.diffs += u64::from(seen.diffs);
            node.samples += u64::from(seen.samples);
            if let Some(changed) = &seen.changed {
                append(&mut node.writes, page.offset(), changed, &page.written, RANGES_MAX);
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
    HotRow {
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

fn rows(mut pages: Vec<Classified>, name_of: impl Fn(NodeId) -> String) -> Vec<HotRow> {
    pages.sort_by_key(|page| (page.page.inode, page.page.index));
    let mut rows: Vec<_> = pages.chunk_by(Classified::precedes).map(|run| row(run, &name_of)).collect();
    rows.sort_by_key(|row| Reverse(row.transfers + row.diffs));
    rows.truncate(ROWS_MAX);
    rows
}

/// Queries all members. With `reset`, they clear their counters first.
pub(crate) fn report(services: &Services, reset: bool) -> HotReport {
    let view = services.cluster.view();
    let name_of = |node| view.member(node).map_or_else(|| node.to_string(), |member| member.name.clone());
    let classify = |page: HotPage| match services.namespace.query_local(&Query::File { inode: page.inode }) {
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
    HotReport {
        rows: rows(hot.pages.into_iter().filter_map(classify).collect(), name_of),
        rows_hidden: 0,
        silent,
    }
}

fn page_contention(page: &Classified) -> PageContention {
    let nodes = || page.page.nodes.iter().map(|(_, node)| node);
    let total = |count: fn(&PageActivity) -> u32| nodes().map(count).map(u64::from).sum::<u64>();
    let transfers = total(|node| node.sent).max(total(|node| node.received));
    let age = nodes().map(|node| node.active + node.idle).max().unwrap_or_default();
    let ranges = |mask: &ByteMask| {
        let mut bytes = ByteRanges::default();
        append(&mut bytes, 0, mask, &page.written, PAGE_RANGES_MAX);
        bytes.ranges.iter().map(|range| (range.offset as u16, (range.offset + range.length) as u16)).collect()
    };
    PageContention {
        index: page.page.index,
        moves: transfers + total(|node| node.diffs),
        has_diffs: nodes().any(|node| node.diffs > 0),
        age_ms: age.as_millis() as u64,
        sharing: page.sharing,
        written: ranges(&page.written),
        overlap: ranges(&page.overlap),
    }
}

/// Queries all members.
pub(crate) fn file_contention(services: &Services, inode: Inode) -> FileContention {
    let hot = services.pager.queries().hot_pages(false);
    let pages = hot.pages.into_iter().filter(|page| page.inode == inode);
    keep_hottest(pages.map(|page| page_contention(&Classified::new(page, false))).collect(), hot.silent.len())
}

fn keep_hottest(mut pages: Vec<PageContention>, silent: usize) -> FileContention {
    // By rate, so that the pages of a program's earlier phase do not displace those of the present one.
    pages.sort_by_key(|page| Reverse(page.moves * 1_000_000 / page.age_ms.max(1000)));
    let mut bytes = 0;
    pages.retain(|page| {
        bytes += serde_json::to_vec(page).map_or(0, |json| json.len() + 1);
        bytes <= PAGE_LIST_BYTES_MAX
    });
    FileContention { pages, silent }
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
        let disjoint = page_contention(&page(3, &[node(&[0]), node(&[4095])]));
        assert_eq!((disjoint.moves, &disjoint.written[..]), (20, &[(0, 1), (4095, 4096)][..]));
        assert_eq!(page_contention(&page(3, &[node(&[0, 99]), node(&[99])])).overlap, [(99, 100)]);

        let mut pages = vec![disjoint; 5000];
        pages[4000].moves = 21;
        let file = keep_hottest(pages, 0);
        assert_eq!(file.pages[0].moves, 21);
        assert!(serde_json::to_vec(&file).unwrap().len() < 64 << 10);
    }

    #[test]
    fn ranges_are_bounded_and_never_include_the_bytes_of_another_node() {
        let scattered: Vec<_> = (100..PAGE_BYTES).step_by(100).collect();
        let nodes = [node(&[0, 4, 8, 20]), node(&[6]), node(&scattered)];
        let row = row(&[page(0, &nodes)], |node| node.get().to_string());
        assert_eq!(pairs(&row.nodes["1"].writes), [(0, 5), (8, 1), (20, 1)]);
        let writes = &row.nodes["3"].writes;
        assert_eq!((writes.ranges.len(), writes.truncated), (RANGES_MAX, true));
    }
}
