//! Tests of segments, the frame pool and the budget together, checked against the kernel's block counts.

use std::ops::{ControlFlow, Range};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use super::*;
use crate::limits::{CLOSE_STEP_PAGES_MAX, HUGE_FOLIO_PAGES, MEMFD_START};
use crate::metrics::Value;
use crate::testing::Random;

const PAGE: u64 = PAGE_BYTES as u64;

/// Returns the number of pages allocated in a memfd.
fn kernel_pages(file: impl AsFd) -> u64 {
    rustix::fs::fstat(file).unwrap().st_blocks as u64 * 512 / PAGE
}

fn new_segment(memory: &Memory) -> SegmentMemory {
    static NEXT_ID: AtomicU64 = AtomicU64::new(0);
    memory.segment(NEXT_ID.fetch_add(1, Ordering::Relaxed))
}

fn close_memfd(segment: &mut SegmentMemory) -> bool {
    let mut from = 0;
    loop {
        match segment.close_memfd(from).unwrap() {
            ControlFlow::Continue(next) => from = next,
            ControlFlow::Break(closed) => return closed,
        }
    }
}

/// Creates a segment that stores all frames in its memfd.
fn exposed(memory: &Arc<Memory>) -> SegmentMemory {
    let segment = new_segment(memory);
    segment.expose_empty(0..0);
    segment
}

/// Creates a segment that occupies `pages` frames of the budget.
fn occupy(memory: &Memory, pages: u64) -> SegmentMemory {
    let segment = new_segment(memory);
    for page in 0..pages {
        assert!(segment.populate(page).unwrap());
    }
    segment
}

/// Collects the contiguous slices of a run of pages.
fn run_of(segment: &SegmentMemory, first: u64, pages: usize) -> Result<Vec<RegionSlice>, MemoryError> {
    let mut pieces = Vec::new();
    segment.run(first, pages, |piece| pieces.push(piece)).map(|()| pieces)
}

fn assert_adds_up(status: &MemoryStatus) {
    assert_eq!(status.used_bytes() + status.free_bytes, status.budget_bytes, "{status:?}");
}

#[test]
fn a_segment_of_sixteen_tebibytes_costs_nothing_until_pages_are_populated() {
    let memory = Memory::new(16 << 20).unwrap();
    let segment = exposed(&memory);
    assert_eq!((memory.status().used_bytes(), segment.resident_pages()), (0, 0));
    for page in [0, 1, (1 << 32) - 1] {
        assert!(segment.populate(page).unwrap());
        assert!(!segment.populate(page).unwrap(), "charged twice");
        segment.page(page).unwrap().write_from(&[7; PAGE_BYTES]).unwrap();
    }
    assert_eq!(memory.status().segments_bytes, 3 * PAGE);
    assert_eq!(kernel_pages(segment.open_memfd().unwrap()), 3);
    let runs: Vec<Range<u64>> = segment.resident_runs(0).collect();
    assert_eq!(runs, [0..2, (1 << 32) - 1..1 << 32]);
    assert!(matches!(segment.populate(1 << 32), Err(MemoryError::Page { .. })));
    assert!(matches!(segment.page(u64::MAX), Err(MemoryError::Page { .. })));
    assert_eq!(segment.release(0..u64::MAX).unwrap(), 3);
    assert_eq!((memory.status().used_bytes(), kernel_pages(segment.open_memfd().unwrap())), (0, 0));
    assert_eq!(segment.page(0).unwrap().to_vec(), [0; PAGE_BYTES]);
}

#[test]
fn a_segment_needs_no_memfd_until_it_is_exposed() {
    let memory = Memory::new(16 << 20).unwrap();
    let segment = memory.segment(7);
    segment.fill(0, &[7; 2 * PAGE_BYTES]).unwrap();
    segment.release(1..2).unwrap();
    assert_eq!(segment.page(0).unwrap().to_vec(), [7; PAGE_BYTES]);
    assert!(segment.file().is_none() && memory.open_memfds().is_empty());
    segment.expose(0..1).unwrap();
    assert_eq!(memory.open_memfds(), [7]);
    drop(segment);
    assert_eq!(memory.open_memfd_count(), 0);
}

#[test]
fn closing_a_memfd_moves_its_pages_to_the_pool_unless_a_slice_exists() {
    const PAGES: u64 = 3 * CLOSE_STEP_PAGES_MAX;
    let memory = Memory::new(16 << 20).unwrap();
    let mut segment = exposed(&memory);
    for page in 0..PAGES {
        segment.fill(page, &[page as u8; PAGE_BYTES]).unwrap();
    }
    let slice = segment.page(7).unwrap();
    assert!(!close_memfd(&mut segment));
    assert_eq!(slice.to_vec(), [7; PAGE_BYTES]);
    drop(slice);
    let from = segment.close_memfd(0).unwrap().continue_value().unwrap();
    assert_eq!(kernel_pages(segment.file().unwrap()), PAGES - from);
    // A page that returns to the memfd between steps must not be dropped.
    segment.expose(1..2).unwrap();
    assert_eq!(segment.close_memfd(PAGES).unwrap(), ControlFlow::Break(false));
    assert!(close_memfd(&mut segment));
    assert!((0..PAGES).all(|page| segment.page(page).unwrap().to_vec() == [page as u8; PAGE_BYTES]));
    segment.fill(PAGES, &[1; PAGE_BYTES]).unwrap();
    assert_eq!((memory.status().segments_bytes, memory.open_memfd_count()), ((PAGES + 1) * PAGE, 0));
}

#[test]
fn metadata_displaces_frames_and_may_overdraw_the_budget() {
    let memory = Memory::new(8 * PAGE).unwrap();
    let charge = memory.charge_metadata(2 * PAGE_BYTES + 1);
    let segment = occupy(&memory, 5);
    assert!(segment.populate(5).is_err());
    assert_eq!(memory.status().metadata_bytes, 3 * PAGE);
    assert_adds_up(&memory.status());
    charge.set(100 * PAGE_BYTES);
    assert_eq!((memory.status().used_bytes(), memory.status().free_bytes), (105 * PAGE, 0));
    assert!(segment.populate(5).is_err());
    drop(charge);
    assert_eq!(memory.status().free_bytes, 3 * PAGE);
}

#[test]
fn runs_are_contiguous_and_offsets_match_in_every_window() {
    let memory = Memory::new(16 << 20).unwrap();
    let segment = exposed(&memory);
    let window_pages = WINDOW_BYTES / PAGE;
    for first in [0, window_pages - 512, window_pages, (1 << 32) - 512] {
        let [run] = run_of(&segment, first, 512).unwrap().try_into().unwrap();
        assert_eq!(run.bytes(), 512 * PAGE_BYTES);
        run.part(511 * PAGE_BYTES, 8).unwrap().write_from(&first.to_le_bytes()).unwrap();
        assert_eq!(segment.page(first + 511).unwrap().to_vec()[..8], first.to_le_bytes());
    }
    assert!(matches!(run_of(&segment, window_pages - 1, 2), Err(MemoryError::Range { .. })));
    assert!(matches!(run_of(&segment, 0, usize::MAX), Err(MemoryError::Range { .. })));
    let client =
        Region::map(segment.open_memfd().unwrap().try_clone_to_owned().unwrap(), 2 * WINDOW_BYTES).unwrap();
    let word = client.slice(MEMFD_START + WINDOW_BYTES + 511 * PAGE, 8).unwrap();
    assert_eq!(word.to_vec(), window_pages.to_le_bytes());
    assert!(matches!(Memory::new(PAGE - 1), Err(MemoryError::TooSmall { .. })));
}

#[test]
fn window_eviction_preserves_data_and_spares_hot_windows() {
    const MAX: usize = 4;
    let budget = Arc::new(Budget::new(1 << 12));
    let memory = Memory {
        spill: Default::default(),
        budget,
        pool: None,
        windows: Clock::new(MAX),
        memfds: Arc::default(),
    };
    let segments: Vec<_> = (0..10).map(|id| SegmentMemory::new(&memory, id, 2 * PAGE)).collect();
    let slices: Vec<_> = (0..40u64)
        .map(|n| {
            let busy = segments[0].page(0).unwrap();
            let slice = segments[n as usize % 10].page(n / 10).unwrap();
            slice.write_from(&n.to_le_bytes()).unwrap();
            assert!(segments.iter().map(SegmentMemory::windows_mapped).sum::<usize>() <= MAX);
            assert!(
                std::sync::Arc::ptr_eq(segments[0].page(0).unwrap().region(), busy.region()),
                "hot window evicted"
            );
            slice
        })
        .collect();
    for (n, slice) in (0u64..).zip(&slices) {
        assert_eq!(slice.part(0, 8).unwrap().to_vec(), n.to_le_bytes(), "a slice keeps its window mapped");
        let again = segments[n as usize % 10].page(n / 10).unwrap();
        assert_eq!(again.part(0, 8).unwrap().to_vec(), n.to_le_bytes());
    }
    drop(segments);
    let last = SegmentMemory::new(&memory, 0, 2 * PAGE);
    for page in 0..100 {
        drop(last.page(page).unwrap());
    }
    assert!(last.windows_mapped() <= MAX);
}

#[test]
fn the_reserve_serves_mandatory_pages_and_is_refilled_by_eviction() {
    let memory = Memory::new(128 * PAGE).unwrap();
    let segment = Arc::new(new_segment(&memory));
    assert_eq!(memory.status().reserve_bytes, 2 * PAGE);
    for page in 0..126 {
        assert!(segment.try_populate(page).unwrap());
    }
    assert!(segment.try_populate(126).is_err() && segment.populate(126).is_err());
    assert_eq!((memory.status().available_bytes(), memory.status().free_bytes), (0, 2 * PAGE));
    assert!(segment.populate_from_reserve(200).unwrap() && segment.populate_from_reserve(201).unwrap());
    assert!(!segment.populate_from_reserve(200).unwrap(), "charged twice");
    assert_adds_up(&memory.status());
    segment.fill(202, &[7; PAGE_BYTES]).unwrap();
    assert_eq!(segment.page(202).unwrap().to_vec(), [7; PAGE_BYTES]);
    assert_eq!((memory.status().segments_bytes, memory.status().free_bytes), (129 * PAGE, 0));
    let evictor = Arc::new(ReleaseOne::of(&memory, &segment));
    memory.set_evictor(evictor.clone());
    assert!(segment.populate(300).unwrap());
    assert_eq!(evictor.requested.load(Ordering::SeqCst), 4, "eviction must also refill the reserve");
    assert_eq!(memory.status().free_bytes, 2 * PAGE);
}

#[test]
fn dropping_a_segment_frees_its_pages_while_a_client_holds_the_memfd() {
    let memory = Memory::new(16 << 20).unwrap();
    let segment = exposed(&memory);
    for page in 5..5 + 3 * crate::limits::RELEASE_RUN_PAGES_MAX {
        segment.populate(page).unwrap();
        segment.page(page).unwrap().write_from(b"x").unwrap();
    }
    let client = segment.open_memfd().unwrap().try_clone_to_owned().unwrap();
    drop(segment);
    assert_eq!((memory.status().used_bytes(), kernel_pages(client)), (0, 0));
}

#[test]
fn an_exhausted_budget_reports_its_size_and_keeps_resident_data() {
    let memory = Memory::new(4 * PAGE).unwrap();
    let segment = new_segment(&memory);
    let filler = occupy(&memory, 3);
    segment.populate(0).unwrap();
    segment.page(0).unwrap().write_from(b"kept").unwrap();
    for refused in [segment.populate(1).map(drop), segment.try_populate(1).map(drop)] {
        let message = refused.unwrap_err().to_string();
        assert!(message.contains("memory=16384") && message.contains("larger memory=SIZE"), "{message}");
    }
    assert!(!segment.populate(0).unwrap(), "a resident page needs no new frame");
    assert_eq!(&segment.page(0).unwrap().to_vec()[..4], b"kept");
    assert_eq!((memory.status().refusals_total, memory.status().free_bytes), (2, 0));
    drop(filler);
    assert!(segment.populate(1).unwrap());
}

/// An evictor that releases a segment's first resident pages, and also attempts a nested reservation.
struct ReleaseOne {
    segment: Weak<SegmentMemory>,
    memory: Weak<Memory>,
    nested_refused: AtomicBool,
    requested: AtomicU64,
}

impl ReleaseOne {
    fn of(memory: &Arc<Memory>, segment: &Arc<SegmentMemory>) -> Self {
        Self {
            segment: Arc::downgrade(segment),
            memory: Arc::downgrade(memory),
            nested_refused: AtomicBool::new(false),
            requested: AtomicU64::new(0),
        }
    }
}

impl Evictor for ReleaseOne {
    fn evict(&self, frames: u64) -> bool {
        self.requested.store(frames, Ordering::SeqCst);
        let (Some(segment), Some(memory)) = (self.segment.upgrade(), self.memory.upgrade()) else {
            return false;
        };
        let nested = new_segment(&memory).populate(0);
        self.nested_refused.store(matches!(nested, Err(MemoryError::Full { .. })), Ordering::SeqCst);
        let Some(run) = segment.resident_runs(0).next() else { return false };
        segment.release(run.start..run.start + frames).is_ok()
    }
}

#[test]
fn the_evictor_frees_frames_and_is_not_called_recursively() {
    let memory = Memory::new(4 * PAGE).unwrap();
    let segment = Arc::new(new_segment(&memory));
    let evictor = Arc::new(ReleaseOne::of(&memory, &segment));
    memory.set_evictor(evictor.clone());
    for page in 0..4 {
        assert!(segment.populate(page).unwrap());
    }
    assert!(segment.populate(9).unwrap(), "a segment can evict its own pages");
    assert!(!segment.is_resident(0) && segment.is_resident(9));
    assert!(
        evictor.nested_refused.load(Ordering::SeqCst),
        "a nested reservation must fail instead of recursing"
    );
    let filler = occupy(&memory, 2);
    assert_eq!(evictor.requested.load(Ordering::SeqCst), 1);
    assert_eq!((memory.status().evictions_total, segment.resident_pages()), (3, 2));
    segment.release(0..10).unwrap();
    drop(filler);
    let refused_before = memory.status().refusals_total;
    let all = occupy(&memory, 4);
    assert!(segment.populate(0).is_err(), "nothing is left to evict");
    assert_eq!(memory.status().refusals_total, refused_before + 2, "the nested and the outer reservation");
    drop(all);
}

#[test]
fn the_budget_is_exported_as_metrics() {
    let registry = Registry::new();
    let memory = Memory::new(8 * PAGE).unwrap();
    memory.register_metrics(&registry);
    let segment = occupy(&memory, 3);
    let charge = memory.charge_metadata(5 * PAGE_BYTES);
    assert!(segment.populate(3).is_err());
    charge.set(PAGE_BYTES);
    let snapshot = registry.snapshot();
    let free = snapshot.value("scifs_memory_free_bytes", &[]);
    let used = snapshot.value("scifs_memory_used_bytes", &[("class", "segments")]);
    let refusals = snapshot.value("scifs_memory_refusals_total", &[]);
    let metadata = snapshot.value("scifs_memory_used_bytes", &[("class", "metadata")]);
    assert_eq!(free, Some(&Value::Gauge(4 * PAGE as i64)));
    assert_eq!(metadata, Some(&Value::Gauge(PAGE as i64)));
    assert_eq!(used, Some(&Value::Gauge(3 * PAGE as i64)));
    assert_eq!(refusals, Some(&Value::Counter(1)));
}

/// Compares random operations with a model after each step, and with the kernel's page count after each seed.
#[test]
fn the_accounting_agrees_with_a_naive_model_after_each_step() {
    use std::collections::BTreeMap;
    const BUDGET: u64 = 40;
    const PAGES: u64 = 64;
    for seed in 0..100 {
        let mut random = Random::new(seed);
        let memory = Memory::new(BUDGET * PAGE).unwrap();
        let mut segments: Vec<(SegmentMemory, BTreeMap<u64, u8>)> = Vec::new();
        for step in 0..200 {
            let at = format!("seed {seed}, step {step}");
            let used = |segments: &[(SegmentMemory, BTreeMap<u64, u8>)]| {
                segments.iter().map(|(_, pages)| pages.len() as u64).sum::<u64>()
            };
            let free = BUDGET - used(&segments);
            let page = random.below(PAGES);
            let end = (page + 1 + random.below(8)).min(PAGES);
            let choice = random.below(100);
            let number = random.below(segments.len().max(1) as u64) as usize;
            match (choice, segments.get_mut(number)) {
                (0..5, _) => segments.push((new_segment(&memory), BTreeMap::new())),
                (5..7, Some(_)) => drop(segments.swap_remove(number)),
                (7..78, Some((segment, pages))) => match segment.populate(page) {
                    Ok(new) => {
                        let before = pages.insert(page, step as u8);
                        assert_eq!(new, before.is_none(), "{at}");
                        let frame = segment.page(page).unwrap();
                        let bytes = frame.part(0, 1).unwrap();
                        assert!(before.is_none_or(|before| bytes.to_vec() == [before]), "{at}");
                        bytes.write_from(&[step as u8]).unwrap();
                    }
                    Err(_) => assert!(free == 0 && !pages.contains_key(&page), "{at}"),
                },
                (78..98, Some((segment, pages))) => {
                    let expected = pages.range(page..end).count() as u64;
                    assert_eq!(segment.release(page..end).unwrap(), expected, "{at}");
                    pages.retain(|p, _| !(page..end).contains(p));
                }
                (98, Some((segment, _))) => segment.expose(page..end).unwrap(),
                (99.., Some((segment, _))) => {
                    assert!(close_memfd(segment), "{at}");
                    assert!(segment.file().is_none(), "{at}");
                }
                _ => {}
            }
            let status = memory.status();
            assert_adds_up(&status);
            assert_eq!(status.segments_bytes, used(&segments) * PAGE, "{at}");
        }
        for (segment, pages) in &segments {
            assert!(segment.resident_runs(0).flatten().eq(pages.keys().copied()), "seed {seed}");
            segment.expose(0..PAGES).unwrap();
            assert_eq!(kernel_pages(segment.open_memfd().unwrap()), pages.len() as u64, "seed {seed}");
        }
        drop(segments);
        assert_eq!(memory.status().used_bytes(), 0, "seed {seed}");
    }
}

#[test]
fn an_extracted_page_stays_charged_until_it_is_released() {
    let memory = Memory::new(4 * PAGE).unwrap();
    let segment = exposed(&memory);
    segment.fill(7, &[9; PAGE_BYTES]).unwrap();
    let mut bytes = [0; PAGE_BYTES];
    segment.extract(7, &mut bytes).unwrap();
    assert_eq!((bytes, kernel_pages(segment.open_memfd().unwrap())), ([9; PAGE_BYTES], 0));
    assert_eq!((memory.status().segments_bytes, segment.is_resident(7)), (PAGE, true));
    segment.release(7..8).unwrap();
    segment.release(7..8).unwrap();
    assert_eq!((memory.status().segments_bytes, segment.is_resident(7)), (0, false));
}

/// This relies on undocumented behaviour of the kernel.
#[test]
fn unmapping_a_segment_removes_all_page_table_entries_and_keeps_the_data() {
    let memory = Memory::new(4 * PAGE).unwrap();
    let segment = exposed(&memory);
    let pagemap = std::fs::File::open("/proc/self/pagemap").unwrap();
    let client = Region::map(segment.open_memfd().unwrap().try_clone_to_owned().unwrap(), 1 << 30).unwrap();
    for page in [0, 100_000] {
        let offset = MEMFD_START + page * PAGE;
        let is_mapped = || {
            let mut entry = [0; 8];
            pagemap.read_exact_at(&mut entry, (client.base() as u64 + offset) / PAGE * 8).unwrap();
            u64::from_ne_bytes(entry) >> 63 == 1
        };
        segment.populate(page).unwrap();
        client.slice(offset, 1).unwrap().write_from(&[9]).unwrap();
        assert!(is_mapped());
        segment.unmap_all().unwrap();
        assert!(!is_mapped());
        assert_eq!(segment.page(page).unwrap().to_vec()[0], 9);
    }
}

#[test]
fn pool_frames_are_reused_until_the_segment_is_exposed() {
    let memory = Memory::new(64 * PAGE).unwrap();
    let first = new_segment(&memory);
    let second = new_segment(&memory);
    first.fill(0, &[1; 4 * PAGE_BYTES]).unwrap();
    let [before] = run_of(&first, 0, 4).unwrap().try_into().unwrap();
    first.release(0..4).unwrap();
    second.fill(7, &[2; 4 * PAGE_BYTES]).unwrap();
    let [after] = run_of(&second, 7, 4).unwrap().try_into().unwrap();
    assert_eq!((before.base(), before.to_vec()), (after.base(), vec![2; 4 * PAGE_BYTES]));
    assert_eq!(kernel_pages(second.open_memfd().unwrap()), 0);
    second.expose(8..10).unwrap();
    assert_eq!(kernel_pages(second.open_memfd().unwrap()), 2);
    assert_eq!(run_of(&second, 7, 4).unwrap().len(), 3);
    second.fill(20, &[3; PAGE_BYTES]).unwrap();
    assert_eq!(kernel_pages(second.open_memfd().unwrap()), 3, "new frames must be in the memfd");
    let bytes: Vec<_> = run_of(&second, 7, 4).unwrap().iter().flat_map(RegionSlice::to_vec).collect();
    assert_eq!(bytes, [2; 4 * PAGE_BYTES]);
    second.fill(7, &[4; 4 * PAGE_BYTES]).unwrap();
    assert!((7..11).all(|page| second.page(page).unwrap().to_vec() == [4; PAGE_BYTES]));
}

#[test]
fn consecutive_pages_get_contiguous_frames_when_frames_are_reused() {
    let memory = Memory::new(64 * PAGE).unwrap();
    let segment = new_segment(&memory);
    for is_trimmed in [false, false, true] {
        if is_trimmed {
            memory.pool.as_ref().unwrap().trim(0);
        }
        for page in 0..32 {
            assert!(segment.populate(page).unwrap());
        }
        assert_eq!(run_of(&segment, 0, 32).unwrap().len(), 1);
        (0..32).map(|n| n * 5 % 32).for_each(|page| _ = segment.release(page..page + 1).unwrap());
    }
}

#[test]
fn a_guard_defers_frame_reuse() {
    let memory = Memory::new(64 * PAGE).unwrap();
    let segment = new_segment(&memory);
    segment.fill(0, &[1; PAGE_BYTES]).unwrap();
    let page = segment.page(0).unwrap();
    let hold = memory.defer_reuse();
    segment.release(0..1).unwrap();
    segment.fill(1, &[2; PAGE_BYTES]).unwrap();
    assert_eq!(page.to_vec(), [1; PAGE_BYTES]);
    let _later = memory.defer_reuse();
    drop(hold);
    segment.fill(2, &[3; PAGE_BYTES]).unwrap();
    assert_eq!(page.to_vec(), [3; PAGE_BYTES]);
}

#[test]
fn a_loan_defers_the_reuse_of_only_its_own_frames() {
    let memory = Memory::new(64 * PAGE).unwrap();
    let segment = new_segment(&memory);
    segment.fill(0, &[1; 2 * PAGE_BYTES]).unwrap();
    let first = segment.page(0).unwrap();
    let second = segment.page(1).unwrap();
    let guard = memory.defer_reuse();
    // The frames are freed even before the loan begins.
    segment.release(0..2).unwrap();
    let lent = segment.lend(first.clone());
    let again = segment.lend(first.clone());
    drop((guard, lent));
    segment.fill(2, &[2; 2 * PAGE_BYTES]).unwrap();
    assert_eq!((first.to_vec()[0], second.to_vec()[0]), (1, 2));
    assert!(segment.has_loans());
    drop(again);
    assert!(!segment.has_loans());
    segment.fill(4, &[3; PAGE_BYTES]).unwrap();
    assert_eq!(first.to_vec(), [3; PAGE_BYTES]);
}

#[test]
fn the_pool_is_trimmed_when_memfds_use_the_budget() {
    let memory = Memory::new(64 * PAGE).unwrap();
    let segment = new_segment(&memory);
    let others = exposed(&memory);
    segment.fill(0, &[1; 40 * PAGE_BYTES]).unwrap();
    let frames = run_of(&segment, 0, 40).unwrap();
    segment.release(0..40).unwrap();
    assert!(!memory.needs_trim());
    others.fill(0, &[1; 34 * PAGE_BYTES]).unwrap();
    assert!(memory.needs_trim());
    memory.trim();
    assert!(!memory.needs_trim());
    let bytes: Vec<_> = frames.iter().flat_map(RegionSlice::to_vec).collect();
    assert_eq!(bytes.iter().filter(|byte| **byte == 1).count(), 30 * PAGE_BYTES);
}

/// An evictor that releases pages from several segments in order.
struct ReleaseInTurn {
    segments: Mutex<Vec<Arc<SegmentMemory>>>,
}

impl Evictor for ReleaseInTurn {
    fn evict(&self, frames: u64) -> bool {
        let mut left = frames;
        for segment in self.segments.lock().iter() {
            while left > 0
                && let Some(run) = segment.resident_runs(0).next()
            {
                left -= segment.release(run.start..run.end.min(run.start + left)).unwrap().min(left);
            }
        }
        left < frames
    }
}

/// Four threads populate and release the same pages while another checks the accounting.
#[test]
fn accounting_stays_consistent_under_contention() {
    const BUDGET: u64 = 48;
    const STEPS: usize = 4_000;
    let memory = Memory::new(BUDGET * PAGE).unwrap();
    let segments: Vec<_> = (0..2).map(|_| Arc::new(new_segment(&memory))).collect();
    memory.set_evictor(Arc::new(ReleaseInTurn { segments: Mutex::new(segments.clone()) }));
    let populated = AtomicU64::new(0);
    let working = AtomicBool::new(true);
    let work = |seed: u64| {
        let mut random = Random::new(seed);
        for _ in 0..STEPS {
            let segment = &segments[random.below(2) as usize];
            // A small range forces contention.
            let page = random.below(40);
            match random.below(5) {
                0..4 => {
                    populated.fetch_add(u64::from(segment.populate(page).unwrap_or(false)), Ordering::Relaxed)
                }
                _ => segment.release(page..page + 4).unwrap(),
            };
        }
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (1..=4).map(|seed| scope.spawn(move || work(seed))).collect();
        let watcher = scope.spawn(|| {
            while working.load(Ordering::SeqCst) {
                assert_adds_up(&memory.status());
                std::thread::yield_now();
            }
        });
        let results: Vec<_> = workers.into_iter().map(|worker| worker.join()).collect();
        working.store(false, Ordering::SeqCst);
        watcher.join().unwrap();
        assert!(results.iter().all(Result::is_ok), "a worker failed");
    });
    let resident: u64 = segments.iter().map(|segment| segment.resident_pages()).sum();
    let status = memory.status();
    assert_eq!(status.segments_bytes, resident * PAGE);
    assert!(populated.load(Ordering::Relaxed) > 1_000 && status.evictions_total > 10, "{status:?}");
}

/// Returns the first page of the folio.
fn populate_huge_folio(segment: &SegmentMemory) -> u64 {
    check_huge_folios().unwrap();
    segment.open_memfd().unwrap();
    let first = next_huge_folio(0);
    assert!((0..10).any(|_| segment.try_populate_huge_folio(first)));
    first
}

#[test]
fn every_page_of_a_huge_folio_can_be_taken_and_freed_on_its_own() {
    let memory = Memory::new(16 << 20).unwrap();
    let segment = exposed(&memory);
    let first = populate_huge_folio(&segment);
    assert!(!segment.try_populate_huge_folio(first));
    assert_eq!(kernel_pages(segment.open_memfd().unwrap()), HUGE_FOLIO_PAGES - 1);
    for left in (0..HUGE_FOLIO_PAGES).rev() {
        let page = first + (left + 1) * 197 % HUGE_FOLIO_PAGES;
        segment.fill(page, &[7; PAGE_BYTES]).unwrap();
        let mut bytes = [0; PAGE_BYTES];
        segment.extract(page, &mut bytes).unwrap();
        assert_eq!(bytes, [7; PAGE_BYTES]);
        segment.release(page..page + 1).unwrap();
        assert_eq!(kernel_pages(segment.open_memfd().unwrap()), left);
        assert_eq!(memory.status().segments_bytes, left * PAGE);
    }
}

#[test]
fn a_page_of_a_huge_folio_counts_as_zeroed_only_until_it_could_have_changed() {
    let memory = Memory::new(16 << 20).unwrap();
    let segment = exposed(&memory);
    let first = populate_huge_folio(&segment) + 1;
    assert!(segment.take_zeroed(first..first + 1));
    segment.fill(first + 1, &[1; PAGE_BYTES]).unwrap();
    segment.page(first + 2).unwrap();
    segment.populate(first + 3).unwrap();
    segment.expose(first + 4..first + 5).unwrap();
    segment.release(first + 5..first + 6).unwrap();
    for page in first..first + 7 {
        assert_eq!(segment.take_zeroed(page..page + 1), page == first + 6, "{page}");
    }
}

#[test]
fn a_client_that_has_set_o_append_does_not_divert_later_pages() {
    let memory = Memory::new(64 << 20).unwrap();
    let segment = exposed(&memory);
    rustix::fs::fcntl_setfl(segment.open_memfd().unwrap(), rustix::fs::OFlags::APPEND).unwrap();
    segment.fill(3, &[7; PAGE_BYTES]).unwrap();
    assert_eq!(segment.page(3).unwrap().to_vec(), [7; PAGE_BYTES]);
}
