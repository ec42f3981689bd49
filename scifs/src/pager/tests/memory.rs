//! Memory exhaustion, eviction, truncation and deletion.

use scios::limits::PAGE_BYTES;

use super::cluster::{Cluster, ClusterOptions, eventually};
use super::kernel::TIMEOUT;
use crate::coherence::Mode;
use crate::namespace::{Layout, Piece};
use crate::pager::PagerError;
use crate::pager::io::truncate::{self, LayoutBusy};
use crate::pager::memory::Waiters;
use crate::pager::memory::watermarks::is_already_charged;
use crate::pager::request::{CacheFault, PageRequest};
use crate::pager::shard::shard_of;

const PAGE: u64 = PAGE_BYTES as u64;

fn layout(pieces: &[(u32, u32)]) -> Layout {
    let piece =
        |(first_page, generation): &(u32, u32)| Piece { first_page: *first_page, generation: *generation };
    Layout::new(&pieces.iter().map(piece).collect::<Vec<_>>())
}

#[test]
fn full_node_rejects_writes_without_losing_data() {
    let cluster =
        Cluster::new(&ClusterOptions { nodes: 1, memory_bytes: 4 << 20, ..ClusterOptions::default() });
    let node = &cluster.nodes[0];
    let full = (0..2_000).find(|page| {
        let written = node.write(7, page * PAGE, &page.to_le_bytes());
        assert!(matches!(written, Ok(()) | Err(PagerError::Full)));
        written.is_err()
    });
    let full = full.unwrap();
    assert!(full > 500, "only {full} pages fit");
    for page in 0..full {
        assert_eq!(node.read(7, page * PAGE, 8).unwrap(), page.to_le_bytes());
    }
    // A lingering reference, such as the reclaim thread's, must not keep a deleted file's memory allocated.
    let lingering = node.file(7);
    node.pager.delete_file(7);
    node.write(8, 0, b"room again").unwrap();
    assert_eq!(lingering.memory().resident_pages(), 0);
}

/// A full home accepts pages that cost it no memory. If spare frames counted as such, returning pages would
/// fill the read reserve until the node could no longer read.
#[test]
fn spare_frame_does_not_count_as_charged() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    a.write(7, 0, &[1; 2 * PAGE_BYTES]).unwrap();
    b.write(7, 0, b"lent").unwrap();
    let file = a.file(7);
    let state = |index| {
        let page = file.page(index);
        a.shards()
            .inspect(shard_of(page), |engine| {
                (engine.page(page).is_some(), is_already_charged(&file, engine, page))
            })
            .unwrap()
    };
    eventually("the page has migrated", || !state(0).0);
    assert!(file.memory().is_resident(0), "the frame remains as a spare");
    assert_eq!([state(0), state(1)], [(false, false), (true, true)]);
}

#[test]
fn full_node_evicts_pages_to_their_home() {
    let cluster = Cluster::new(&ClusterOptions { memory_bytes: 8 << 20, ..ClusterOptions::default() });
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    // File 7 is homed on a and owned by b. Together with file 8, it exceeds b's memory.
    for page in 0..1_200u64 {
        a.write(7, page * PAGE, b"touched").unwrap();
    }
    for page in 0..1_200u64 {
        b.write(7, page * PAGE, &page.to_le_bytes()).unwrap();
    }
    for page in 0..1_200u64 {
        b.write(8, page * PAGE, &page.to_le_bytes()).unwrap();
    }
    for page in 0..1_200u64 {
        assert_eq!(a.read(7, page * PAGE, 8).unwrap(), page.to_le_bytes(), "page {page}");
        assert_eq!(b.read(8, page * PAGE, 8).unwrap(), page.to_le_bytes(), "page {page}");
    }
}

#[test]
fn pages_in_use_stay_while_a_scan_evicts_the_others() {
    let mut cluster =
        Cluster::new(&ClusterOptions { nodes: 1, memory_bytes: 16 << 20, ..ClusterOptions::default() });
    cluster.add(&ClusterOptions { memory_bytes: 128 << 20, ..ClusterOptions::default() });
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let pages = 16_000;
    let hot = || (0..64).map(|n| n * 31);
    for page in 0..pages {
        b.write(7, page * PAGE, &page.to_le_bytes()).unwrap();
    }
    let read = |page: u64| assert_eq!(a.read(7, page * PAGE, 8).unwrap(), page.to_le_bytes());
    let mut refetched = 0;
    for (page, hot_page) in (0..pages).zip(hot().cycle()) {
        // The queue of inactive pages has its full length after one revolution.
        refetched += usize::from(page > pages / 2 && !a.file(7).memory().is_resident(hot_page));
        read(page);
        read(hot_page);
    }
    assert_eq!(refetched, 0);
}

/// Evictions are asynchronous, so a pass may find that enough memory is already free. It must report
/// progress, or a parked write that loses the race for that memory would fail.
#[test]
fn reclaim_reports_progress_when_memory_is_already_free() {
    let cluster = Cluster::new(&ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    cluster.nodes[0].write(7, 0, b"an unevictable page").unwrap();
    assert!(cluster.nodes[0].pager.reclaimer().reclaim(Waiters::default()));
}

/// Writes to a file until memory is full and returns the number of pages written.
fn fill(node: &super::cluster::Node, inode: u64) -> u64 {
    let full = (0..10_000).find(|page| {
        let written = node.write(inode, page * PAGE, &page.to_le_bytes());
        assert!(matches!(written, Ok(()) | Err(PagerError::Full)), "{written:?}");
        written.is_err()
    });
    full.expect("never full")
}

/// A full home must be able to evict its read copies, and must not accept evictions from another full node.
#[test]
fn full_home_can_read_all_remote_pages() {
    let cluster = Cluster::new(&ClusterOptions { memory_bytes: 8 << 20, ..ClusterOptions::default() });
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    for page in 0..600u64 {
        a.write(7, page * PAGE, b"touched").unwrap();
    }
    for page in 0..600u64 {
        b.write(7, page * PAGE, &page.to_le_bytes()).unwrap();
    }
    let pages = [fill(a, 8), fill(b, 9)];
    assert!(pages.iter().all(|pages| *pages > 1_000), "{pages:?}");
    for _ in 0..2 {
        for node in [a, b] {
            for (inode, pages) in [(7, 600), (8, pages[0]), (9, pages[1])] {
                for page in 0..pages {
                    let read = node.read(inode, page * PAGE, 8);
                    assert_eq!(read.as_deref(), Ok(&page.to_le_bytes()[..]), "page {page} of {inode}");
                }
            }
        }
    }
}

/// If a full writer dropped pages that a reader shares, the reader would hold the only copies in its read
/// reserve and could eventually read nothing else.
#[test]
fn reader_does_not_inherit_the_pages_of_a_full_writer() {
    let cluster =
        Cluster::new(&ClusterOptions { nodes: 3, memory_bytes: 8 << 20, ..ClusterOptions::default() });
    let [home, writer, reader] = &cluster.nodes[..] else { panic!("three nodes") };
    for page in 0..600u64 {
        home.write(7, page * PAGE, b"touched").unwrap();
    }
    for page in 0..600u64 {
        writer.write(7, page * PAGE, &page.to_le_bytes()).unwrap();
    }
    let others = fill(home, 8);
    fill(writer, 9);
    fill(reader, 10);
    let check = |node: &super::cluster::Node, inode, pages: std::ops::Range<u64>| {
        for page in pages {
            let read = node.read(inode, page * PAGE, 8);
            assert_eq!(read.as_deref(), Ok(&page.to_le_bytes()[..]), "page {page} of {inode}");
        }
    };
    for first in (0..600).step_by(50) {
        check(reader, 7, first..first + 50);
        check(writer, 8, 0..others.min(300));
    }
}

/// Evictions that a full home keeps ignoring look like progress. They must not prevent the eviction of mapped
/// pages until the parked requests time out.
#[test]
fn mapped_pages_are_evicted_as_a_last_resort() {
    let cluster = Cluster::new(&ClusterOptions { memory_bytes: 8 << 20, ..ClusterOptions::default() });
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let pages = fill(a, 7);
    for page in 0..600 {
        b.write(7, page * PAGE, b"stays").unwrap();
    }
    fill(a, 8);
    b.write(9, 0, &[1; 400 * PAGE_BYTES]).unwrap();
    for page in 600..pages {
        assert_eq!(b.load(7, page as u32), page);
    }
}

#[test]
fn full_home_spills_to_other_members() {
    let cluster = Cluster::new(&ClusterOptions { memory_bytes: 8 << 20, ..ClusterOptions::default() });
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let full = fill(a, 7);
    a.pager.free_memory().set(1, 8 << 20);
    for page in full..full + 1_000 {
        a.write(7, page * PAGE, &page.to_le_bytes()).unwrap();
    }
    for node in [a, b] {
        for page in 0..full + 1_000 {
            assert_eq!(node.read(7, page * PAGE, 8).unwrap(), page.to_le_bytes(), "page {page}");
        }
    }
}

#[test]
fn zero_pages_from_reading_holes_are_evictable() {
    let cluster =
        Cluster::new(&ClusterOptions { nodes: 1, memory_bytes: 4 << 20, ..ClusterOptions::default() });
    for page in 0..3_000 {
        assert_eq!(cluster.nodes[0].read(7, page * PAGE, 8).unwrap(), [0; 8], "page {page}");
    }
    cluster.nodes[0].write(7, 0, b"room").unwrap();
}

#[test]
fn truncated_range_reads_as_zeros_and_can_be_rewritten() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    a.write(7, 0, &[7; 8 * PAGE_BYTES]).unwrap();
    b.write(7, 4 * PAGE, &[8; PAGE_BYTES]).unwrap();
    let truncated = layout(&[(0, 0), (3, 1)]);
    // One node applies the layout and writes to the new generation before the other has seen it.
    a.pager.apply_layout(&a.file(7), &truncated, 1, 3 * PAGE);
    a.write(7, 4 * PAGE, b"new").unwrap();
    b.pager.apply_layout(&b.file(7), &truncated, 1, 3 * PAGE);
    assert_eq!(b.read(7, 4 * PAGE, 4).unwrap(), b"new\0");
    for node in [a, b] {
        assert_eq!(node.read(7, 3 * PAGE - 1, 2).unwrap(), [7, 0]);
        assert_eq!(node.read(7, 5 * PAGE, 3 * PAGE_BYTES).unwrap(), vec![0; 3 * PAGE_BYTES]);
    }
    // Truncate to zero repeatedly, which drops whole segments.
    for generation in 2..5 {
        for node in [b, a] {
            node.pager.apply_layout(&node.file(7), &layout(&[(0, generation)]), 0, 0);
        }
        assert_eq!(b.read(7, 0, 2 * PAGE_BYTES).unwrap(), vec![0; 2 * PAGE_BYTES]);
        a.write(7, 1, &[generation as u8]).unwrap();
        assert_eq!(b.read(7, 0, 2).unwrap(), [0, generation as u8]);
    }
}

/// If the layout changed during an inline revocation, the receive thread could block on a READ of the
/// successor page, whose grant only that thread can receive.
#[test]
fn truncation_waits_for_inline_revocations() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let file = a.file(7);
    a.open(7);
    a.increment(7, 0);
    b.pager.apply_layout(&b.file(7), &layout(&[(0, 0), (1, 1)]), 1, 2 * PAGE);
    b.write(7, PAGE, b"has the new generation").unwrap();
    let blocked = a.kernel.block_invalidations();
    std::thread::scope(|threads| {
        let remote = threads.spawn(|| b.read(7, 0, 1).unwrap());
        eventually("the revocation starts", || file.kernel().is_revoking_inline());
        let local = threads.spawn(|| {
            a.pager.apply_layout(&file, &layout(&[(0, 1)]), 2, PAGE);
            a.kernel.shrink(7, 0);
            a.load(7, 0)
        });
        eventually("the truncation blocks", || {
            file.kernel().is_blocking_inline_revocations() || a.kernel.is_filling(7, 0)
        });
        drop(blocked);
        assert_eq!((remote.join().unwrap(), local.join().unwrap()), (vec![1], 0));
    });
}

#[test]
fn layout_stays_unchanged_if_an_inline_revocation_outlasts_the_timeout() {
    let cluster = Cluster::new(&ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    let node = &cluster.nodes[0];
    let file = node.file(7);
    let new = layout(&[(0, 1)]);
    let attempt = || {
        let result = truncate::apply_layout(node.pager.dispatcher(), &file, &new, 1, PAGE);
        (result, file.generations().has_layout(&new), file.size())
    };
    assert!(file.kernel().try_revoke_inline(|| assert_eq!(attempt(), (Err(LayoutBusy), false, 0))));
    assert_eq!(attempt(), (Ok(()), true, PAGE));
}

/// The truncating node's kernel suspends writeback until the other node has invalidated its pages. A READ
/// that kept waiting there for a truncated dirty page would deadlock both.
#[test]
fn fault_on_a_truncated_page_does_not_wait_for_its_owner() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let truncated = layout(&[(0, 0), (1, 1)]);
    a.open(7);
    b.open(7);
    a.increment(7, 3);
    assert!(a.file(7).kernel().prepare_resize());
    let blocked = a.kernel.block_invalidations();
    std::thread::scope(|threads| {
        let reader = threads.spawn(|| b.load(7, 3));
        let page = a.file(7).page(3);
        eventually("the revocation starts", || {
            a.with_shard(page, |shard| shard.revocations().is_invalidating(page))
        });
        for node in [a, b] {
            node.pager.apply_layout(&node.file(7), &truncated, 1, 100);
        }
        assert_eq!(reader.join().unwrap(), 0);
        drop(blocked);
    });
    assert_eq!(b.load(7, 3), 0);
}

/// A registrar must not accumulate the extents of every past generation.
#[test]
fn registrar_forgets_stale_segments_of_unopened_files() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let known = || {
        let mut extents = 0;
        for node in [a, b] {
            node.shards().for_each_engine(|engine| extents += engine.extents_known());
        }
        extents
    };
    let before = known();
    for generation in 1..100 {
        let layout = layout(&[(0, generation)]);
        a.pager.apply_layout(&a.file(7), &layout, u64::from(generation), PAGE);
        let older = 0..=generation - 1;
        b.pager.discard_generations(7, &[older]);
        a.write(7, 0, b"anew").unwrap();
    }
    assert!(known() < before + 10, "{} instead of {before}", known());
}

#[test]
fn cached_tail_page_is_truncated_without_revocation() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let truncate = |node: &super::cluster::Node| {
        let (sender, receiver) = crossbeam_channel::unbounded();
        node.pager.io().truncate_tail(&node.file(7), 100, move |result| sender.send(result).unwrap());
        receiver.recv_timeout(super::kernel::TIMEOUT).unwrap().unwrap();
    };
    a.write(7, 0, &[1; PAGE_BYTES]).unwrap();
    truncate(a);
    assert_eq!(b.read(7, 98, 4).unwrap(), [1, 1, 0, 0]);
    a.open(7);
    a.increment(7, 0);
    truncate(a);
    assert_eq!(a.kernel.cached(), 1, "the kernel keeps its copy");
    a.kernel.shrink(7, 0);
    assert_eq!(b.read(7, 98, 4).unwrap(), [1, 1, 0, 0], "writeback must not restore the tail");
}

#[test]
fn deleted_file_leaves_no_state_on_any_node() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let used = |node: &super::cluster::Node| node.pager.memory().status().segments_bytes;
    for inode in 100..200 {
        a.write(inode, 0, &[1; 4 * PAGE_BYTES]).unwrap();
        b.read(inode, 0, 4 * PAGE_BYTES).unwrap();
        a.pager.delete_file(inode);
        // Node b has not seen the deletion and sends a request to a home that has.
        let (sender, receiver) = crossbeam_channel::unbounded();
        let file = b.file(inode);
        b.pager.io().write(&file, 0, b"late".to_vec(), move |result| sender.send(result).unwrap());
        b.pager.delete_file(inode);
        let late = receiver.recv_timeout(super::kernel::TIMEOUT).expect("late write timed out");
        assert!(matches!(late, Ok(()) | Err(PagerError::Deleted)));
    }
    let few = 64 * PAGE;
    eventually("the memory is freed", || used(a) < few && used(b) < few);
    for node in [a, b] {
        let mut pages = 0;
        node.shards().for_each_engine(|engine| pages += engine.pages().count());
        assert!(pages < 10, "{pages} pages are still tracked");
    }
}

/// Replication may still hold a file when it is deleted. The other members would ignore its request, and
/// this node, as a registrar that has forgotten the extent, would give it a second home.
#[test]
fn request_that_starts_after_the_deletion_fails_without_reaching_the_engine() {
    let cluster = Cluster::new(&ClusterOptions::default());
    cluster.nodes[0].write(7, 0, b"data").unwrap();
    for node in &cluster.nodes {
        let file = node.file(7);
        node.pager.delete_file(7);

        let (sender, receiver) = crossbeam_channel::unbounded();
        node.pager.io().fetch_replicas(&file, 0..=0, move |result| sender.send(result).unwrap());
        let outcome = receiver.recv_timeout(super::kernel::TIMEOUT).expect("the request got no answer");
        assert_eq!(outcome, Err(PagerError::Deleted));
        node.shards().for_each_engine(|engine| assert!(engine.page(file.page(0)).is_none()));
    }
}

/// A fault that waits for memory as a write turns into a read if the file's last writer closes it meanwhile.
/// The engine must still learn that the page is cached, or it would never invalidate it.
#[test]
fn a_fault_that_loses_its_writer_during_the_hole_check_is_known_to_the_engine() {
    let cluster = Cluster::new(&ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    let node = &cluster.nodes[0];
    node.write(7, 0, b"data").unwrap();
    let file = node.file(7);
    let page = file.page(0);
    let (sender, receiver) = crossbeam_channel::unbounded();
    let done = Box::new(move |reply: Result<&[u8], PagerError>| sender.send(reply.is_ok()).unwrap());
    let fault = CacheFault { file, page: 0, started_at: node.pager.now(), local: true, permit: None, done };
    let request = PageRequest::Cache(fault);
    node.pager.dispatcher().with_shard(shard_of(page), |shard| shard.check_for_hole(page, request));
    assert_eq!(receiver.recv_timeout(TIMEOUT), Ok(true));
    assert!(node.with_shard(page, |shard| shard.pages().is_cached(page, Mode::Read)));
}
