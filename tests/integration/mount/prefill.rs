//! Sequential faults on a writable plain mapping move ranges of pages, and lose no store.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use scifs_harness::Cluster;

use super::map::{Map, PAGE};

const PAGES: usize = 4096;
const PREFILLED: &str = "scifs_pages_given_total";

fn create(cluster: &Cluster, name: &str) -> File {
    let file = cluster.open(0, name);
    file.set_len((PAGES * PAGE) as u64).unwrap();
    file
}

/// Reads the first word of every page without a mapping.
fn words(file: &File) -> Vec<u64> {
    let mut bytes = vec![0; PAGES * PAGE];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes.chunks(PAGE).map(|page| u64::from_ne_bytes(*page.first_chunk().unwrap())).collect()
}

#[test]
fn sweeps_need_far_fewer_reads_than_pages() {
    let cluster = Cluster::new(2);
    let first = create(&cluster, "file");
    let second = cluster.open(1, "file");
    for (node, file) in [&first, &second].into_iter().enumerate() {
        let map = Map::new(file, PAGES * PAGE);
        for page in 0..PAGES {
            assert_eq!(map.add(page * PAGE, page as u64), (node * page) as u64);
        }
        let prefilled = cluster.counter(node, PREFILLED);
        assert!(prefilled > PAGES as u64 / 2, "node {node} prefilled {prefilled} pages");
    }
    assert!(words(&first).into_iter().eq((0..PAGES as u64).map(|page| 2 * page)));
}

#[test]
fn a_prefill_never_overwrites_the_store_of_another_thread() {
    let cluster = Cluster::new(1);
    for round in 0..scios::sample_size(12, 500) {
        let file = create(&cluster, "file");
        let map = Map::new(&file, PAGES * PAGE);
        let position = AtomicUsize::new(0);
        let mut expected = vec![0; PAGES];
        thread::scope(|scope| {
            let sweep = scope.spawn(|| {
                for page in 0..PAGES {
                    position.store(page, Ordering::Relaxed);
                    map.load(page * PAGE, 1);
                }
            });
            // While the sweep waits at a page, the pages after it are being prefilled.
            for distance in (40..128).step_by(11).cycle().take_while(|_| !sweep.is_finished()) {
                let page = (position.load(Ordering::Relaxed) + distance) % PAGES;
                map.add(page * PAGE, 1);
                expected[page] += 1;
            }
        });
        let found = words(&file);
        let lost: Vec<_> = (0..PAGES).filter(|page| found[*page] != expected[*page]).collect();
        assert!(lost.is_empty(), "round {round} lost stores to the pages {lost:?}");
        std::fs::remove_file(cluster.path(0, "file")).unwrap();
    }
    assert!(cluster.counter(0, PREFILLED) > 0);
}

#[test]
fn sweeps_on_two_nodes_lose_no_increment_while_the_file_is_resized() {
    const SWEPT_PAGES: usize = 512;
    let cluster = Cluster::new(2);
    let files = [create(&cluster, "file"), cluster.open(1, "file")];
    let sweeps = scios::sample_size(4, 100);
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let resizer = scope.spawn(|| {
            for pages in [SWEPT_PAGES + 3, PAGES].into_iter().cycle() {
                files[0].set_len((pages * PAGE) as u64).unwrap();
                if pages == PAGES && is_done.load(Ordering::Relaxed) {
                    break;
                }
            }
        });
        let sweep = |file| {
            let map = Map::new(file, SWEPT_PAGES * PAGE);
            for _ in 0..sweeps {
                for page in 0..SWEPT_PAGES {
                    map.add(page * PAGE, 1);
                }
            }
        };
        let results =
            files.each_ref().map(|file| scope.spawn(move || sweep(file))).map(|thread| thread.join());
        is_done.store(true, Ordering::Relaxed);
        resizer.join().unwrap();
        assert!(results.iter().all(Result::is_ok));
    });
    let mut expected = vec![2 * sweeps as u64; SWEPT_PAGES];
    expected.resize(PAGES, 0);
    assert_eq!(words(&files[1]), expected);
}
