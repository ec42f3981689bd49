//! Tests that a graceful leave loses no data.

use std::sync::atomic::{AtomicBool, Ordering};

use scios::limits::PAGE_BYTES;

use super::cluster::{Cluster, ClusterOptions};
use crate::pager::PagerError;

const PAGE: u64 = PAGE_BYTES as u64;

/// Returns inode and page pairs spread over several extents.
fn locations(count: u64) -> impl Iterator<Item = (u64, u64)> {
    (0..count).map(|n| (7 + n % 3, n * 5))
}

#[test]
fn leave_preserves_data_and_holes() {
    let mut cluster = Cluster::new(&ClusterOptions { nodes: 3, ..ClusterOptions::default() });
    for (n, (inode, page)) in locations(3_000).enumerate() {
        // The leaving node is the home of most pages, and only the owner or a sharer of the rest.
        let (first, last) = if n % 4 == 0 { (1, 2) } else { (2, 2 - n % 2) };
        cluster.nodes[first].write(inode, page * PAGE, b"first").unwrap();
        cluster.nodes[last].write(inode, page * PAGE, &page.to_le_bytes()).unwrap();
        if n % 3 == 0 {
            assert_eq!(cluster.nodes[2].read(inode, page * PAGE, 8).unwrap(), page.to_le_bytes());
        }
    }
    cluster.nodes[2].open(99);
    for page in 0..64 {
        cluster.nodes[2].increment(99, page);
    }
    assert!(cluster.leave(2));
    for node in &cluster.nodes {
        for (inode, page) in locations(3_000) {
            assert_eq!(node.read(inode, page * PAGE, 8).unwrap(), page.to_le_bytes(), "{inode} {page}");
            assert_eq!(node.read(inode, (page + 1) * PAGE, 8).unwrap(), [0; 8], "{inode} {page}");
        }
        for page in 0..64 {
            assert_eq!(node.load(99, page), 1);
        }
    }
    // After a second leave, the last node holds everything.
    assert!(cluster.leave(1));
    for (inode, page) in locations(3_000) {
        assert_eq!(cluster.nodes[0].read(inode, page * PAGE, 8).unwrap(), page.to_le_bytes());
        assert_eq!(cluster.nodes[0].read(inode, (page + 2) * PAGE, 8).unwrap(), [0; 8]);
    }
}

#[test]
fn leave_loses_no_concurrent_increments() {
    const PAGES: u32 = 16;
    let mut cluster = Cluster::new(&ClusterOptions { nodes: 3, ..ClusterOptions::default() });
    for node in &cluster.nodes {
        node.open(7);
    }
    for page in 0..PAGES {
        cluster.nodes[2].increment(7, page);
    }
    let leaver = cluster.nodes.remove(2);
    let stop = AtomicBool::new(false);
    let counted: u64 = std::thread::scope(|scope| {
        let count = |node: &super::cluster::Node| {
            let mut done = 0;
            while !stop.load(Ordering::Relaxed) {
                node.increment(7, done as u32 % PAGES);
                done += 1;
            }
            done
        };
        let others: Vec<_> = cluster.nodes.iter().map(|node| scope.spawn(move || count(node))).collect();
        let handed_over = leaver.hand_over(|| ());
        assert!(handed_over.is_some());
        assert!(cluster.remove_from_view(leaver, handed_over));
        let before = cluster.nodes[0].load(7, 0);
        super::cluster::eventually("the remaining nodes make progress", || {
            cluster.nodes[0].load(7, 0) > before + 20
        });
        stop.store(true, Ordering::Relaxed);
        others.into_iter().map(|other| other.join().unwrap()).sum()
    });
    let total: u64 = (0..PAGES).map(|page| cluster.nodes[1].load(7, page)).sum();
    assert_eq!(total, counted + u64::from(PAGES));
}

/// A file can be deleted after the leaving node has unmounted. Peers then ignore its pages, which must not be
/// mistaken for a lack of memory.
#[test]
fn concurrently_deleted_file_is_not_handed_over() {
    let cluster = Cluster::new(&ClusterOptions::default());
    let a = &cluster.nodes[0];
    let b = &cluster.nodes[1];
    b.write(7, 0, b"only here").unwrap();
    a.pager.file(7).unwrap();
    a.pager.delete_file(7);
    let mut polls = 0;
    let delete_after_the_offer = || {
        polls += 1;
        if polls == 2 {
            b.pager.delete_file(7);
        }
    };
    assert!(b.hand_over(delete_after_the_offer).is_some());
}

/// The remaining nodes are nearly full, partly with copies of the same pages.
#[test]
fn peers_evict_redundant_copies_to_accept_a_handover() {
    const PAGES: u64 = 896;
    let mut cluster =
        Cluster::new(&ClusterOptions { nodes: 3, memory_bytes: 6 << 20, ..ClusterOptions::default() });
    for (inode, node) in (7..).zip(&cluster.nodes) {
        for page in 0..PAGES {
            node.write(inode, page * PAGE, &page.to_le_bytes()).unwrap();
        }
    }
    let check = |cluster: &Cluster, inode, pages| {
        for (page, node) in (0..pages).flat_map(|page| cluster.nodes.iter().map(move |node| (page, node))) {
            assert_eq!(node.read(inode, page * PAGE, 8).unwrap(), page.to_le_bytes(), "{inode} {page}");
        }
    };
    check(&cluster, 9, 600);
    assert!(cluster.leave(2));
    for inode in 7..10 {
        check(&cluster, inode, PAGES);
    }
}

#[test]
fn stalled_handover_keeps_serving_and_resumes_when_a_node_joins() {
    let mut cluster = Cluster::new(&ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    cluster.add(&ClusterOptions { memory_bytes: 8 << 20, ..ClusterOptions::default() });
    for page in 0..2_200u64 {
        cluster.nodes[0].write(7, page * PAGE, &page.to_le_bytes()).unwrap();
    }
    let check = |node: &super::cluster::Node| {
        for page in 0..2_200u64 {
            assert_eq!(node.read(7, page * PAGE, 8).unwrap(), page.to_le_bytes());
        }
    };
    assert_eq!(cluster.nodes[0].hand_over(|| ()), None);
    cluster.nodes[0].pager.lifecycle().suspend_handover();
    assert!(cluster.nodes[0].read(7, 0, 8).is_err(), "local requests must fail rather than hang");
    check(&cluster.nodes[1]);
    cluster.add(&ClusterOptions::default());
    assert!(cluster.leave(0));
    check(&cluster.nodes[1]);
}

#[test]
fn handover_to_a_full_cluster_fails_and_lost_pages_return_errors() {
    let mut cluster =
        Cluster::new(&ClusterOptions { nodes: 1, memory_bytes: 16 << 20, ..ClusterOptions::default() });
    cluster.add(&ClusterOptions { memory_bytes: 4 << 20, ..ClusterOptions::default() });
    for page in 0..2_000u64 {
        cluster.nodes[0].write(7, page * PAGE, &(page + 1).to_le_bytes()).unwrap();
    }
    assert!(!cluster.leave(0));
    let mut kept = 0;
    for page in 0..2_000u64 {
        match cluster.nodes[0].read(7, page * PAGE, 8) {
            Ok(bytes) => {
                assert_eq!(bytes, (page + 1).to_le_bytes());
                kept += 1;
            }
            Err(fault) => assert_eq!(fault, PagerError::Lost),
        }
    }
    assert!((1..1_100).contains(&kept), "{kept} pages fit");
}
