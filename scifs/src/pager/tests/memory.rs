//! Memory that is full, pages that leave, files that are cut and deleted.

use scios::limits::PAGE_BYTES;

use super::super::shard::number_of;
use super::super::{Layout, PageFault, Piece};
use super::cluster::{Cluster, Setting, eventually};

const PAGE: u64 = PAGE_BYTES as u64;

fn layout(pieces: &[(u32, u32)]) -> Layout {
    let piece =
        |(first_page, generation): &(u32, u32)| Piece { first_page: *first_page, generation: *generation };
    Layout::new(pieces.iter().map(piece).collect())
}

#[test]
fn a_full_node_refuses_and_loses_nothing() {
    let cluster = Cluster::new(&Setting { nodes: 1, memory_bytes: 4 << 20, ..Setting::default() });
    let node = &cluster.nodes[0];
    let full = (0..2_000).find(|page| {
        let written = node.write(7, page * PAGE, &page.to_le_bytes());
        assert!(matches!(written, Ok(()) | Err(PageFault::Full)));
        written.is_err()
    });
    let full = full.unwrap();
    assert!(full > 500, "only {full} pages fit");
    for page in 0..full {
        assert_eq!(node.read(7, page * PAGE, 8).unwrap(), page.to_le_bytes());
    }
    // Whoever still looks at the deleted file, as whoever makes room does now and then, keeps none of its memory.
    let looking = node.file(7);
    node.pages.forget(7);
    node.write(8, 0, b"room again").unwrap();
    assert_eq!(looking.memory().resident_pages(), 0);
}

/// A home that is full takes back what costs it nothing. It took the frames of pages that it had lent for that, which would have been
/// given back a moment later: so lent pages filled what is kept for readers, until it could read nothing any more.
#[test]
fn a_frame_that_is_only_kept_for_a_moment_is_no_room_for_its_page() {
    let cluster = Cluster::new(&Setting::default());
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
    a.write(7, 0, &[1; 2 * PAGE_BYTES]).unwrap();
    b.write(7, 0, b"lent").unwrap();
    let file = a.file(7);
    let look = |index| {
        let (page, _) = file.chunk(index, index);
        let shard = a.pages.shards[number_of(page.extent())].lock();
        let engine = shard.engine.as_ref().unwrap();
        (engine.page(page).is_some(), file.stays_anyway(engine, page))
    };
    eventually("the page has arrived", || !look(0).0);
    assert!(file.memory().is_resident(0), "its frame is kept");
    assert_eq!([look(0), look(1)], [(false, false), (true, true)]);
}

#[test]
fn pages_of_others_leave_a_full_node_and_come_back() {
    let cluster = Cluster::new(&Setting { memory_bytes: 8 << 20, ..Setting::default() });
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
    // More than b has, in files whose home is a and whose pages b wrote last.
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

/// Pages leave by messages, so room may come while it is looked for. Then there was nothing left to do, which was taken for nothing to be
/// hoped for: a write that waited, and that another one was quicker than, was refused though pages were leaving all the time.
#[test]
fn who_waits_while_room_comes_by_itself_may_hope() {
    let cluster = Cluster::new(&Setting { nodes: 1, ..Setting::default() });
    cluster.nodes[0].write(7, 0, b"a page that can't leave").unwrap();
    assert!(cluster.nodes[0].pages.make_room(None, false));
}

/// Fills a file until there is no room; gives the number of its pages.
fn fill(node: &super::cluster::Node, inode: u64) -> u64 {
    let full = (0..10_000).find(|page| {
        let written = node.write(inode, page * PAGE, &page.to_le_bytes());
        assert!(matches!(written, Ok(()) | Err(PageFault::Full)), "{written:?}");
        written.is_err()
    });
    full.expect("never full")
}

/// What it fetches to read leaves again, though it is its home, and what a node that is full gives back isn't taken.
#[test]
fn a_full_home_can_read_all_that_others_hold() {
    let cluster = Cluster::new(&Setting { memory_bytes: 8 << 20, ..Setting::default() });
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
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

/// Who was short of memory gave up what others had read of it. They were left with the only copies, in what they keep to read with, until
/// they could read nothing any more.
#[test]
fn who_reads_is_not_left_with_what_its_writer_had() {
    let cluster = Cluster::new(&Setting { nodes: 3, memory_bytes: 8 << 20, ..Setting::default() });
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

/// Pages that their full home doesn't take back were asked to leave again and again, which looked like room on its way: so what processes
/// had mapped stayed, until whoever waited for room was refused.
#[test]
fn what_is_mapped_leaves_where_nothing_else_can() {
    let cluster = Cluster::new(&Setting { memory_bytes: 8 << 20, ..Setting::default() });
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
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

/// Pages stayed with their home once that was full, whoever else had room.
#[test]
fn a_full_home_goes_on_with_the_memory_of_others() {
    let cluster = Cluster::new(&Setting { memory_bytes: 8 << 20, ..Setting::default() });
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
    let full = fill(a, 7);
    a.pages.free_memory().set(1, 8 << 20);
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
fn holes_that_were_read_leave_a_full_node() {
    let cluster = Cluster::new(&Setting { nodes: 1, memory_bytes: 4 << 20, ..Setting::default() });
    for page in 0..3_000 {
        assert_eq!(cluster.nodes[0].read(7, page * PAGE, 8).unwrap(), [0; 8], "page {page}");
    }
    cluster.nodes[0].write(7, 0, b"room").unwrap();
}

#[test]
fn a_file_that_was_cut_reads_as_zeros_everywhere_and_can_be_written_again() {
    let cluster = Cluster::new(&Setting::default());
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
    a.write(7, 0, &[7; 8 * PAGE_BYTES]).unwrap();
    b.write(7, 4 * PAGE, &[8; PAGE_BYTES]).unwrap();
    let now = layout(&[(0, 0), (3, 1)]);
    // One node hears of it before the other, and others' pages come meanwhile.
    a.pages.relayout(&a.file(7), &now, (1, 3 * PAGE));
    a.write(7, 4 * PAGE, b"new").unwrap();
    b.pages.relayout(&b.file(7), &now, (1, 3 * PAGE));
    assert_eq!(b.read(7, 4 * PAGE, 4).unwrap(), b"new\0");
    for node in [a, b] {
        assert_eq!(node.read(7, 3 * PAGE - 1, 2).unwrap(), [7, 0]);
        assert_eq!(node.read(7, 5 * PAGE, 3 * PAGE_BYTES).unwrap(), vec![0; 3 * PAGE_BYTES]);
    }
    // All of it, and again: the first segments are gone.
    for generation in 2..5 {
        for node in [b, a] {
            node.pages.relayout(&node.file(7), &layout(&[(0, generation)]), (0, 0));
        }
        assert_eq!(b.read(7, 0, 2 * PAGE_BYTES).unwrap(), vec![0; 2 * PAGE_BYTES]);
        a.write(7, 1, &[generation as u8]).unwrap();
        assert_eq!(b.read(7, 0, 2).unwrap(), [0, generation as u8]);
    }
}

/// The thread that reads another node's messages was taking a page from the kernel when the file was cut. The kernel waited for the page
/// that had taken its place, and that was to come from the other node.
#[test]
fn a_cut_waits_for_who_takes_pages_from_the_kernel() {
    let cluster = Cluster::new(&Setting::default());
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
    let file = a.file(7);
    a.open(7);
    a.increment(7, 0);
    b.pages.relayout(&b.file(7), &layout(&[(0, 0), (1, 1)]), (1, 2 * PAGE));
    b.write(7, PAGE, b"has the new generation").unwrap();
    let held_up = a.kernel.hold_up_drops();
    std::thread::scope(|threads| {
        let other = threads.spawn(|| b.read(7, 0, 1).unwrap());
        eventually("the page is being taken", || file.is_taken_from().0);
        let ours = threads.spawn(|| {
            a.pages.relayout(&file, &layout(&[(0, 1)]), (2, PAGE));
            a.kernel.shrink(7, 0);
            a.load(7, 0)
        });
        eventually("the cut waits", || file.is_taken_from().1 || a.kernel.is_filling(7, 0));
        drop(held_up);
        assert_eq!((other.join().unwrap(), ours.join().unwrap()), (vec![1], 0));
    });
}

/// A process truncates a file, so its kernel gives back nothing that was stored into it. The cut is over when the other kernel has dropped its
/// pages; and there a process waited for one of them.
#[test]
fn nobody_waits_for_a_page_that_was_cut_off_until_the_kernel_that_has_it_gives_it_back() {
    let cluster = Cluster::new(&Setting::default());
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
    let now = layout(&[(0, 0), (1, 1)]);
    a.open(7);
    b.open(7);
    a.increment(7, 3);
    assert!(a.file(7).is_resizable());
    let held_up = a.kernel.hold_up_drops();
    std::thread::scope(|threads| {
        let reader = threads.spawn(|| b.load(7, 3));
        let is_being_taken = |node: &super::cluster::Node| {
            node.pages.shards.iter().any(|shard| !shard.lock().dropping.is_empty())
        };
        eventually("the page is being taken", || is_being_taken(a));
        for node in [a, b] {
            node.pages.relayout(&node.file(7), &now, (1, 100));
        }
        assert_eq!(reader.join().unwrap(), 0);
        drop(held_up);
    });
    assert_eq!(b.load(7, 3), 0);
}

/// Each generation was known for ever to the nodes that are asked where its pages are.
#[test]
fn a_node_without_a_file_forgets_what_was_cut_off_from_it() {
    let cluster = Cluster::new(&Setting::default());
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
    let known = || {
        let known = |node: &super::cluster::Node| {
            let shards = node.pages.shards.iter();
            shards.map(|shard| shard.lock().engine.as_ref().unwrap().extents_known()).sum::<usize>()
        };
        known(a) + known(b)
    };
    let before = known();
    for generation in 1..100 {
        let layout = layout(&[(0, generation)]);
        a.pages.relayout(&a.file(7), &layout, (u64::from(generation), PAGE));
        b.pages.relayout_unseen(7, &layout);
        a.write(7, 0, b"anew").unwrap();
    }
    assert!(known() < before + 10, "{} instead of {before}", known());
}

#[test]
fn the_tail_of_a_page_that_the_kernel_has_is_cut_without_taking_it_back() {
    let cluster = Cluster::new(&Setting::default());
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
    let cut = |node: &super::cluster::Node| {
        let (tell, told) = std::sync::mpsc::channel();
        node.pages.cut_tail(&node.file(7), 100, move |result| tell.send(result).unwrap());
        told.recv_timeout(super::kernel::LONG).unwrap().unwrap();
    };
    a.write(7, 0, &[1; PAGE_BYTES]).unwrap();
    cut(a);
    assert_eq!(b.read(7, 98, 4).unwrap(), [1, 1, 0, 0]);
    a.open(7);
    a.increment(7, 0);
    cut(a);
    assert_eq!(a.kernel.cached(), 1, "the kernel keeps its copy");
    a.kernel.shrink(7, 0);
    assert_eq!(b.read(7, 98, 4).unwrap(), [1, 1, 0, 0], "the kernel had bytes behind the cut");
}

#[test]
fn a_cut_ends_when_the_kernel_gets_the_page_anew() {
    let cluster = Cluster::new(&Setting::default());
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
    a.open(7);
    a.increment(7, 0);
    // The kernel has dropped it, which nobody is told.
    a.kernel.shrink(7, 0);
    a.pages.cut_tail(&a.file(7), 100, |result| result.unwrap());
    a.kernel.with(7, 0, |bytes| (bytes[200] = 9, true)).unwrap();
    a.kernel.shrink(7, 0);
    assert_eq!(b.read(7, 199, 3).unwrap(), [0, 9, 0]);
}

#[test]
fn a_deleted_file_leaves_nothing_behind_on_any_node() {
    let cluster = Cluster::new(&Setting::default());
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
    let used = |node: &super::cluster::Node| node.pages.memory().status().segments_bytes;
    for inode in 100..200 {
        a.write(inode, 0, &[1; 4 * PAGE_BYTES]).unwrap();
        b.read(inode, 0, 4 * PAGE_BYTES).unwrap();
        a.pages.forget(inode);
        // Somebody who hasn't heard of it yet asks a home that has.
        let (tell, told) = std::sync::mpsc::channel();
        let file = b.file(inode);
        b.pages.write(&file, 0, b"late".to_vec(), move |result| tell.send(result).unwrap());
        b.pages.forget(inode);
        let late = told.recv_timeout(super::kernel::LONG).expect("a late write was never answered");
        assert!(matches!(late, Ok(()) | Err(PageFault::Gone)));
    }
    let few = 64 * PAGE;
    eventually("the memory comes back", || used(a) < few && used(b) < few);
    for node in [a, b] {
        let pages: usize =
            node.pages.shards.iter().map(|s| s.lock().engine.as_ref().unwrap().pages().count()).sum();
        assert!(pages < 10, "{pages} pages are still known");
    }
}
