//! Chooses the cluster and the workload of a seed.
//!
//! Each seed leaves out many features and exaggerates others. A uniform mix would rarely keep one page busy
//! for long, or let a stream get ahead.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use scifs::coherence::ExtentId;
use scifs::coherence::limits::EXTENT_PAGES;
use scifs_interleave::random;
use scios::limits::PAGE_BYTES;

const AMPLE_BYTES: u64 = 64 << 20;

pub(super) fn one_in(n: u64) -> bool {
    random(n) == 0
}

pub(super) fn between(range: RangeInclusive<u32>) -> u32 {
    range.start() + random(u64::from(range.end() - range.start()) + 1) as u32
}

pub(super) fn pick<T: Copy>(choices: &[T]) -> T {
    choices[random(choices.len() as u64) as usize]
}

/// Returns a time below `max`, with about the same probability for each order of magnitude.
pub(super) fn pause_below(max: Duration) -> Duration {
    Duration::from_nanos(random(max.as_nanos() as u64) >> random(8))
}

/// How a thread reaches the pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    /// read(2) and write(2).
    Direct,
    /// A mapping on the FUSE path.
    PageCache,
    /// A mapping on the fast path.
    Process,
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) nodes: Vec<NodePlan>,
    pub(super) files: Vec<FilePlan>,
    pub(super) threads: Vec<ThreadPlan>,
    /// The length of the run. An operation counts as the square root of its pages.
    pub(super) work: u64,
    /// The pages at the start of each file that the first node writes before the others begin.
    pub(super) initialized_pages: u32,
    pub(super) lanes: u8,
    pub(super) latency_max_us: u64,
    pub(super) hold_min: Duration,
    /// Whether the first extents of all files and generations share a shard, as some do in a large cluster.
    pub(super) is_crowded: bool,
    /// Whether the threads of a node wait for each other before each operation.
    pub(super) is_in_lockstep: bool,
    /// The longest time that a node takes to apply a view or a layout.
    pub(super) apply_delay_max: Duration,
    /// About how many disturbances of each kind occur.
    pub(super) truncations: Option<u64>,
    pub(super) epochs: Option<u64>,
    pub(super) checkpoints: Option<u64>,
}

#[derive(Debug)]
pub(super) struct NodePlan {
    pub(super) memory_bytes: u64,
    pub(super) can_spill: bool,
    pub(super) fuse_workers: usize,
    /// Whether the kernel can write pages back without dropping them.
    pub(super) has_writeback_barrier: bool,
    /// Otherwise pages are unmapped, as they are from processes that have mappings on both paths.
    pub(super) can_write_protect: bool,
    pub(super) has_huge_pages: bool,
}

#[derive(Debug)]
pub(super) struct FilePlan {
    pub(super) inode: u64,
    pub(super) is_lazy: bool,
    /// The pages that are used, and with which the file ends.
    pub(super) pages: Range<u32>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ThreadPlan {
    pub(super) node: usize,
    pub(super) path: Path,
    /// The share of its operations that write, in percent.
    pub(super) writes: u64,
    /// The most pages that one call or one scan of a mapping covers.
    pub(super) run_max: u32,
    pub(super) pause_max: Duration,
}

/// The amount of data, which decides what a run can reach.
struct Shape {
    files: u32,
    pages: u32,
    initialized_pages: u32,
    work: u64,
}

impl Shape {
    fn choose() -> Self {
        match random(8) {
            // Pages become hot and get turns only after many transfers.
            0 | 1 => Self { files: 1, pages: pick(&[1, 1, 2]), initialized_pages: 0, work: 2_000 },
            // The nodes fetch and share what one of them has prepared.
            2 | 3 => {
                let pages = pick(&[4, 12, 48]);
                Self { files: between(2..=6), pages, initialized_pages: pages, work: 200 }
            }
            // Most pages are holes. That does not last, so these runs are short.
            4..=6 => Self { files: between(2..=4), pages: 500, initialized_pages: 1, work: 200 },
            // The data outgrows the smaller nodes.
            _ => Self { files: between(1..=3), pages: 200, initialized_pages: pick(&[0, 200]), work: 800 },
        }
    }
}

impl Plan {
    pub(super) fn threads_on(&self, node: usize) -> usize {
        self.threads.iter().filter(|thread| thread.node == node).count()
    }

    pub(super) fn choose() -> Self {
        let shape = Shape::choose();
        let pages = shape.pages;
        let is_crowded = !one_in(4);
        let laziness = pick(&[0, 50, 100]);
        let first = if one_in(4) { EXTENT_PAGES - pages / 2 } else { 0 };
        let mut files = Vec::<FilePlan>::new();
        for _ in 0..shape.files {
            let first_inode = files.last().map_or(1 + random(1000), |file| file.inode + 1);
            let inode = (first_inode..).find(|inode| !is_crowded || is_in_crowded_shard(*inode, 0));
            files.push(FilePlan {
                inode: inode.expect("the range is endless"),
                is_lazy: random(100) < laziness,
                pages: first..first + pages,
            });
        }

        let total_bytes = files.len() as u64 * u64::from(pages) * PAGE_BYTES as u64;
        let mut nodes: Vec<_> = (0..between(2..=4)).map(|_| NodePlan::choose(total_bytes)).collect();
        // The cluster as a whole is never full, so no request may fail.
        nodes[0].memory_bytes = AMPLE_BYTES;

        use Path::{Direct, PageCache, Process};
        let paths: &[Path] = pick(&[
            &[Process, Direct][..],
            &[Process, Process, Direct],
            &[Process, Process, Process],
            &[Process, PageCache, Direct],
            &[PageCache, PageCache, Direct],
            &[PageCache, Direct, Direct],
            &[Direct, Direct, Direct],
        ]);
        let are_nodes_alike = !one_in(3);
        let mut threads = Vec::new();
        for node in 0..nodes.len() {
            for &path in paths {
                if are_nodes_alike || threads.is_empty() || one_in(2) {
                    threads.push(ThreadPlan {
                        node,
                        path,
                        writes: pick(&[0, 20, 50, 90, 90]),
                        run_max: pick(&[1, 8, 40]).min(pages),
                        pause_max: Duration::from_micros(pick(&[300, 1000, 10_000])),
                    });
                }
            }
        }

        Self {
            nodes,
            files,
            threads,
            work: shape.work,
            initialized_pages: shape.initialized_pages,
            lanes: pick(&[0, 1, 2]),
            latency_max_us: pick(&[20, 100, 1000]),
            hold_min: Duration::from_micros(pick(&[0, 40, 40, 500])),
            is_crowded,
            is_in_lockstep: pages > 2 && !one_in(4),
            apply_delay_max: Duration::from_millis(pick(&[2, 10, 30])),
            truncations: pick(&[None, None, None, Some(4), Some(20)]),
            // A short run would hardly gain from being left alone.
            epochs: if shape.work < 500 {
                pick(&[Some(3), Some(12), Some(12)])
            } else {
                pick(&[None, Some(3), Some(12)])
            },
            checkpoints: pick(&[None, None, Some(5)]),
        }
    }
}

impl FilePlan {
    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.pages.end) * PAGE_BYTES as u64
    }
}

impl NodePlan {
    fn choose(total_bytes: u64) -> Self {
        const SCARCE_BYTES_MIN: u64 = 384 << 10;
        let is_short = total_bytes > SCARCE_BYTES_MIN && !one_in(4);
        Self {
            memory_bytes: if is_short { (total_bytes / 3).max(SCARCE_BYTES_MIN) } else { AMPLE_BYTES },
            can_spill: one_in(2),
            fuse_workers: pick(&[1, 2, 4]),
            has_writeback_barrier: one_in(2),
            can_write_protect: !one_in(4),
            has_huge_pages: one_in(8),
        }
    }
}

/// Returns whether the first extent of a generation belongs to the first shard, with up to 64 shards.
pub(super) fn is_in_crowded_shard(inode: u64, generation: u32) -> bool {
    let segment = scifs::pager::segment(inode, generation);
    ExtentId { segment, index: 0 }.hash().is_multiple_of(64)
}
