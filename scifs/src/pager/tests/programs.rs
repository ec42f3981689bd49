//! Programs that map a page, and who takes it from them.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::channel;

use parking_lot::{Condvar, Mutex};
use scios::limits::PAGE_BYTES;

use super::super::layout::segments;
use super::super::shard::number_of;
use super::super::turn::{After, Turn};
use super::super::{PageFault, Programs, Touched};
use super::cluster::{Cluster, Node, Setting, eventually};
use super::kernel::LONG;
use crate::coherence::{Input, MapperId, Mode, PageState};

/// Programs whose page tables can be held up.
#[derive(Default)]
struct Slow {
    mapped: Mutex<HashSet<(u64, u32)>>,
    held_up: Mutex<bool>,
    changed: Condvar,
    /// Somebody has begun to take a page.
    taking: AtomicBool,
}

impl Slow {
    fn hold_up(&self, held_up: bool) {
        *self.held_up.lock() = held_up;
        self.changed.notify_all();
    }

    fn map(&self, node: &Node, inode: u64) -> Result<Mode, PageFault> {
        let mode = store(node, inode, 0);
        self.mapped.lock().insert((inode, 0));
        mode
    }
}

/// A program stores to a page that it has not mapped, or only for reading.
fn store(node: &Node, inode: u64, page: u32) -> Result<Mode, PageFault> {
    let (tell, told) = channel();
    let touched = Touched { page, pages_max: 1, shared_max: 1 };
    node.pages.map_for_program(&node.file(inode), touched, Mode::Write, move |granted| {
        tell.send(granted.map(|granted| granted.mode)).unwrap();
    });
    told.recv_timeout(LONG).expect("a program's fault was never answered")
}

impl Programs for Slow {
    fn protect(&self, _: u64, _: u32, _: u32) -> bool {
        self.taking.store(true, Ordering::SeqCst);
        let mut held_up = self.held_up.lock();
        while *held_up {
            self.changed.wait(&mut held_up);
        }
        true
    }

    fn end(&self, _: u64, _: u32) {}

    fn have(&self, inode: u64, page: u32) -> bool {
        self.mapped.lock().contains(&(inode, page))
    }

    fn forget(&self, inode: u64, page: u32) {
        self.mapped.lock().remove(&(inode, page));
    }
}

/// One took a page for a reader, another one to make room. The first to finish let programs have it anew; then the second said that they
/// had lost it, so what they stored from then on was lost.
#[test]
fn one_thread_at_a_time_takes_a_page_from_programs() {
    let programs = Arc::new(Slow::default());
    let cluster =
        Cluster::new(&Setting { nodes: 1, programs: Arc::clone(&programs) as _, ..Setting::default() });
    let node = &cluster.nodes[0];
    assert_eq!(programs.map(node, 7), Ok(Mode::Write));
    programs.hold_up(true);
    let looks = AtomicUsize::new(0);
    std::thread::scope(|threads| {
        threads.spawn(|| node.load(7, 0));
        eventually("the page is taken for the kernel", || programs.taking.load(Ordering::SeqCst));
        let second = threads.spawn(|| {
            node.pages.drop_mapped(segments(7), |mapper, _| {
                looks.fetch_add(1, Ordering::SeqCst);
                mapper == MapperId::VM
            });
        });
        eventually("the other one looks again", || looks.load(Ordering::SeqCst) > 1 || second.is_finished());
        if second.is_finished() {
            programs.map(node, 7).unwrap();
        }
        programs.hold_up(false);
    });
    if !programs.have(7, 0) {
        programs.map(node, 7).unwrap();
    }
    let (page, _) = node.file(7).chunk(0, 0);
    let mode =
        node.pages.turn(number_of(page.extent()), &mut After::default(), |turn| turn.program_mode(page));
    assert_eq!(mode, Some(Some(Mode::Write)), "the node knows that programs may write to it");
}

/// What a program that has ended had written was sent page by page.
#[test]
fn pages_that_nobody_has_to_be_asked_for_come_back_to_the_engine_together() {
    let cluster = Cluster::new(&Setting { nodes: 1, ..Setting::default() });
    let node = &cluster.nodes[0];
    let (first, _) = node.file(7).chunk(0, 0);
    let given_back = node.pages.turn(number_of(first.extent()), &mut After::default(), |turn| {
        for n in [0, 1, 2, 5, 6] {
            turn.give_back(first.ahead(n).unwrap(), MapperId::VM, None);
        }
        std::mem::take(&mut turn.next)
    });
    let run =
        |n, run| Input::Released { page: first.ahead(n).unwrap(), run, mapper: MapperId::VM, left: None };
    assert_eq!(given_back.map(Vec::from), Some(vec![run(0, 3), run(5, 2)]));
}

/// Each page was asked for when the program came to it: a round trip for each.
#[test]
fn who_writes_in_order_what_others_read_need_not_ask_for_each_page() {
    let cluster = Cluster::new(&Setting::default());
    let (a, b) = (&cluster.nodes[0], &cluster.nodes[1]);
    let data = vec![1; 64 * PAGE_BYTES];
    a.write(7, 0, &data).unwrap();
    assert_eq!(b.read(7, 0, data.len()).unwrap(), data);
    b.file(7).resize(1, data.len() as u64);
    assert!((0..8).all(|page| store(b, 7, page) == Ok(Mode::Write)));
    let (later, _) = b.file(7).chunk(12, 12);
    let state = |turn: &mut Turn<'_>| turn.engine().unwrap().page(later).map(|page| page.state);
    eventually("a page that it will come to is there to be written", || {
        let state = b.pages.turn(number_of(later.extent()), &mut After::default(), state);
        state == Some(Some(PageState::Exclusive))
    });
    assert_eq!(a.read(7, 12 * PAGE_BYTES as u64, 1).unwrap(), [1]);
}

#[test]
fn a_program_is_given_no_page_along_that_nobody_has_asked_for() {
    let cluster = Cluster::new(&Setting { nodes: 1, ..Setting::default() });
    let node = &cluster.nodes[0];
    let (tell, told) = channel();
    // The second time the first page is open, and the next one is not.
    for _ in 0..2 {
        let (tell, touched) = (tell.clone(), Touched { page: 0, pages_max: 8, shared_max: 8 });
        node.pages.map_for_program(&node.file(7), touched, Mode::Read, move |granted| {
            tell.send(granted.map(|granted| granted.pages)).unwrap();
        });
        assert_eq!(told.recv_timeout(LONG), Ok(Ok(1)));
    }
    let (next, _) = node.file(7).chunk(1, 1);
    let mode =
        node.pages.turn(number_of(next.extent()), &mut After::default(), |turn| turn.program_mode(next));
    assert_eq!(mode, Some(None));
}
