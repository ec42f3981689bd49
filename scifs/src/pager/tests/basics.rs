//! Coherence between reads, writes and mappings, plus queries and readahead.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Instant;

use crossbeam_channel::unbounded;
use scios::limits::PAGE_BYTES;

use super::cluster::{Cluster, ClusterOptions, Node, eventually};
use super::kernel::TIMEOUT;
use crate::namespace::{Layout, Piece};

const PAGE: u64 = PAGE_BYTES as u64;

#[test]
fn writes_are_visible_remotely_across_page_and_extent_boundaries() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let data: Vec<u8> = (0..5 * PAGE_BYTES as u32 / 4).flat_map(u32::to_le_bytes).collect();
    for offset in [0, 100, 511 * PAGE - 7, (1 << 40) - 3] {
        a.write(7, offset, &data).unwrap();
        assert_eq!(b.read(7, offset, data.len()).unwrap(), data, "at {offset}");
        b.write(7, offset + 1, b"from b").unwrap();
        assert_eq!(&a.read(7, offset, 8).unwrap()[..], [&data[..1], b"from b", &data[7..8]].concat());
    }
    assert_eq!(b.read(7, 1 << 30, 10_000).unwrap(), vec![0; 10_000], "holes read as zeros");
    assert_eq!(a.read(8, 0, 1).unwrap(), [0]);
}

/// Other threads request the same pages meanwhile.
#[test]
fn long_grants_never_tear_a_page_or_bring_back_an_old_one() {
    const BYTES: usize = 96 * PAGE_BYTES;
    let cluster = Cluster::new(&ClusterOptions { nodes: 3, ..ClusterOptions::default() });
    let published = AtomicU8::new(0);
    let rounds = scios::sample_size(60, u8::MAX);
    std::thread::scope(|threads| {
        for node in &cluster.nodes {
            let published = &published;
            threads.spawn(move || {
                while let oldest = published.load(Ordering::SeqCst)
                    && oldest < rounds
                {
                    for page in node.read(7, 0, BYTES).unwrap().chunks(PAGE_BYTES) {
                        assert!(page[0] >= oldest && page == [page[0]; PAGE_BYTES], "round {oldest}");
                    }
                }
            });
        }
        for round in 1..=rounds {
            cluster.nodes[usize::from(round) % 3].write(7, 0, &vec![round; BYTES]).unwrap();
            published.store(round, Ordering::SeqCst);
        }
    });
}

/// The kernel may still have a dirty stale page, whose writeback would otherwise end up in its successor.
#[test]
fn no_page_is_prefilled_for_writing_until_the_stale_ones_are_invalidated() {
    let cluster = Cluster::new(&ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    let node = &cluster.nodes[0];
    let file = node.file(7);
    node.open(7);
    node.increment(7, 3);
    node.pager.apply_layout(&file, &Layout::new(&[Piece { first_page: 0, generation: 1 }]), 1, 8 * PAGE);
    node.write(7, 0, &[0; 8 * PAGE_BYTES]).unwrap();
    let run = file.generations().run(0, 7);
    let is_granted =
        || node.with_shard(run.first, |shard| shard.cache_requests().grant_prefill(&file, run)).is_some();

    assert!(!is_granted());
    let stale = file.generations().take_stale_ranges();
    assert!(!is_granted());
    node.kernel.shrink(7, 3);
    drop(stale);
    assert!(is_granted());
    assert_eq!(node.load(7, 3), 0);
}

#[test]
fn two_writers_of_one_page_both_make_progress() {
    let cluster = Cluster::new(&ClusterOptions::default());
    for node in &cluster.nodes {
        node.open(7);
    }
    // The ratio depends on the scheduler, but neither writer may starve while the other keeps running.
    const ENOUGH: u64 = 100;
    let counts = [AtomicU64::new(0), AtomicU64::new(0)];
    let deadline = Instant::now() + TIMEOUT;
    let get = |count: &AtomicU64| count.load(Ordering::SeqCst);
    std::thread::scope(|scope| {
        for (node, own) in cluster.nodes.iter().zip(&counts) {
            let all = &counts;
            scope.spawn(move || {
                while all.iter().any(|count| get(count) < ENOUGH) && Instant::now() < deadline {
                    node.increment(7, 0);
                    own.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
    });
    assert_eq!(cluster.nodes[0].load(7, 0), counts.iter().map(get).sum::<u64>());
    assert!(counts.iter().all(|count| get(count) >= ENOUGH), "a writer starved: {counts:?}");
}

#[test]
fn mappings_are_coherent_with_reads_and_writes() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    a.open(7);
    b.open(7);
    for round in 0..20 {
        assert_eq!(a.increment(7, 3), 4 * round);
        assert_eq!(b.load(7, 3), 4 * round + 1);
        assert_eq!(b.increment(7, 3), 4 * round + 1);
        assert_eq!(a.read(7, 3 * PAGE, 8).unwrap(), (4 * round + 2).to_le_bytes());
        b.write(7, 3 * PAGE, &(4 * round + 3).to_le_bytes()).unwrap();
        assert_eq!(a.load(7, 3), 4 * round + 3);
        assert_eq!(a.increment(7, 3), 4 * round + 3);
        assert_eq!(a.read(7, 3 * PAGE, 8).unwrap(), (4 * round + 4).to_le_bytes(), "on the same node");
    }
}

/// The invalidation may be waiting for the page lock of a READ that has been postponed.
#[test]
fn postponed_faults_start_while_an_invalidation_from_the_timer_thread_blocks() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    a.open(7);
    a.increment(7, 0);
    let blocked = a.kernel.block_invalidations();
    let file = a.file(7);
    let page = file.page(0);
    let pager = a.pager.clone();
    let write = move || pager.io().write(&file, 0, vec![9], |result| result.unwrap());
    a.pager.dispatcher().postpone(a.pager.now(), write);
    eventually("the invalidation starts", || {
        a.with_shard(page, |shard| shard.revocations().is_invalidating(page))
    });

    let (sender, started) = unbounded();
    a.pager.dispatcher().postpone(a.pager.now(), move || sender.send(()).unwrap());
    assert_eq!(started.recv_timeout(TIMEOUT), Ok(()));
    drop(blocked);
    eventually("the write completes", || a.load(7, 0) == 9);
}

#[test]
fn opening_for_write_revokes_read_only_cached_pages() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    a.write(7, 0, &5u64.to_le_bytes()).unwrap();
    assert_eq!((a.load(7, 0), b.load(7, 0)), (5, 5), "shared by readers");
    a.open(7);
    assert_eq!(a.increment(7, 0), 5);
    assert_eq!(b.load(7, 0), 6, "the store must not go to a read-only copy");
}

#[test]
fn page_reclaimed_by_the_kernel_can_be_reread() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    a.open(7);
    assert_eq!(a.increment(7, 0), 0);
    a.kernel.shrink(7, 0);
    assert_eq!((a.load(7, 0), a.increment(7, 0)), (1, 1));
    a.kernel.shrink(7, 0);
    assert_eq!(b.load(7, 0), 2);
    assert!(a.kernel.cached() <= 1);
}

#[test]
fn single_fuse_worker_does_not_deadlock() {
    let cluster = Cluster::new(&ClusterOptions { workers: 1, ..ClusterOptions::default() });
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    a.open(7);
    for round in 0..10 {
        assert_eq!(a.increment(7, 0), 2 * round);
        // This read revokes the dirty page from the node's own page cache.
        assert_eq!(a.read(7, 0, 8).unwrap(), (2 * round + 1).to_le_bytes());
        b.write(7, 0, &(2 * round + 2).to_le_bytes()).unwrap();
    }
}

#[test]
fn seek_and_stat_combine_all_homes() {
    let cluster = Cluster::new(&ClusterOptions { nodes: 3, ..ClusterOptions::default() });
    let [a, b, c] = &cluster.nodes[..] else { panic!("three nodes") };
    a.write(7, 3 * PAGE, b"a").unwrap();
    b.write(7, 4 * PAGE, b"b").unwrap();
    b.write(7, 600 * PAGE, b"another extent").unwrap();
    c.write(7, 5_000 * PAGE, b"c").unwrap();
    for node in [a, b, c] {
        let file = node.file(7);
        // Members connect on demand, so these queries also exercise dialing.
        let data = |page| node.pager.queries().next_data(&file, page, 10_000).unwrap();
        let hole = |page| node.pager.queries().next_hole(&file, page, 10_000).unwrap();
        assert_eq!(
            [data(0), data(4), data(5), data(601), data(5_001)],
            [Some(3), Some(4), Some(600), Some(5_000), None]
        );
        assert_eq!([hole(0), hole(3), hole(4), hole(600), hole(5_000)], [0, 5, 5, 601, 5_001]);
        assert_eq!(node.pager.queries().next_hole(&file, 5_000, 5_000).unwrap(), 5_001);
    }
    for node in [a, b, c] {
        let stats: Vec<_> =
            node.pager.queries().stat(&node.file(7)).into_iter().map(|(_, stat)| stat.unwrap()).collect();
        let homes: u64 = stats.iter().map(|stat| stat.pages_home).sum();
        let exclusive: u64 = stats.iter().map(|stat| stat.pages_exclusive).sum();
        assert_eq!((stats.len(), homes, exclusive), (3, 4, 4), "{stats:?}");
    }
}

#[test]
fn sequential_loads_prefill_the_cache_with_revocable_pages() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let number = |page: u32| u64::from(page).to_le_bytes();
    for page in 0..64 {
        a.write(7, u64::from(page) * PAGE, &number(page)).unwrap();
    }
    b.file(7).cached_size().update(1, 64 * PAGE);
    b.read(7, 0, 64 * PAGE_BYTES).unwrap();
    assert_eq!((b.load(7, 0), b.load(7, 1)), (0, 1));
    assert!(b.kernel.cached() > 2, "no page was prefilled");
    a.write(7, 5 * PAGE, &1000u64.to_le_bytes()).unwrap();
    for page in 0..64 {
        assert_eq!(b.load(7, page), if page == 5 { 1000 } else { page.into() });
    }
    b.open(7);
    assert_eq!((b.increment(7, 9), a.read(7, 9 * PAGE, 1).unwrap()), (9, vec![10]));
}

/// The kernel splits a 1 MiB read with an unaligned buffer in the middle of a page. The second part starts in
/// the page where the first ended, which must not count as a seek.
#[test]
fn unaligned_sequential_reads_trigger_readahead() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let data: Vec<u8> = (0..64 * PAGE_BYTES as u32 / 4).flat_map(u32::to_le_bytes).collect();
    a.write(7, 0, &data).unwrap();
    b.file(7).cached_size().update(1, 64 * PAGE);
    for (n, part) in data.chunks(6_000).enumerate() {
        assert_eq!(b.read(7, n as u64 * 6_000, part.len()).unwrap(), part);
    }
    eventually("readahead starts", || b.pager.metrics().readahead_pages.get() > 0);
}

/// Without readahead, each write would cost a round trip.
#[test]
fn sequential_partial_writes_prefetch_remote_pages_but_not_holes() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    let write = |node: &Node, pages: u64| {
        node.file(7).cached_size().update(1, 64 * PAGE);
        for half in 0..2 * pages {
            node.write(7, half * PAGE / 2, &[1; PAGE_BYTES / 2]).unwrap();
        }
    };
    write(a, 32);
    assert_eq!(a.pager.metrics().readahead_pages.get(), 0);
    write(b, 8);
    eventually("readahead starts", || b.pager.metrics().readahead_pages.get() > 0);
    assert_eq!(a.read(7, 0, 32 * PAGE_BYTES).unwrap(), vec![1; 32 * PAGE_BYTES]);
}
