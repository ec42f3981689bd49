//! Tests of the collector. Mutators race without locks, and verify every object that they reach.

use super::*;
use crate::{Elements, Error, Handle, Layout, Mutator, Runtime, Space, Type};

/// A node has two references and then a tag, which is derived from its address.
const TAG: usize = 16;

fn node_type(heap: &Heap, padding: u32) -> &Type {
    let layout = Layout { size: 24 + padding, references: vec![0, 8], ..Layout::default() };
    heap.define_type(&format!("node {padding}"), &layout).unwrap()
}

fn array_type(heap: &Heap, is_immutable: bool) -> &Type {
    let layout = Layout { elements: Elements::Bytes(1), is_immutable, ..Layout::default() };
    heap.define_type(&format!("bytes {is_immutable}"), &layout).unwrap()
}

/// An object with the number that it had when it was created. Reuse of its memory changes the number.
struct Held<'m>(Handle<'m>, u64);

impl<'m> Held<'m> {
    fn new(heap: &Heap, handle: Handle<'m>) -> Self {
        let mut held = Self(handle, 0);
        held.1 = held.tag();
        held.verify(heap);
        held
    }

    fn tag(&self) -> u64 {
        self.0.load(if self.0.length() == 0 { TAG } else { 0 }).unwrap()
    }

    fn verify(&self, heap: &Heap) {
        assert!(heap.region().object_at(self.0.address()).is_some(), "a live object was freed");
        assert!(self.1 != 0 && self.tag() == self.1, "a live object was overwritten");
    }
}

fn create<'m>(heap: &'m Heap, mutator: &'m Mutator<'_>) -> Handle<'m> {
    let tag = 1 + sim::random(u64::MAX - 1);
    let (object, offset) = match sim::random(12) {
        0 => return mutator.intern(array_type(heap, true), &(1 + sim::random(3)).to_ne_bytes()).unwrap(),
        1 => (mutator.allocate(array_type(heap, false), pick(&[8, 20_000, 70_000])).unwrap(), 0),
        _ => (mutator.allocate(node_type(heap, pick(&[0, 0, 8000])), 0).unwrap(), TAG),
    };
    object.store(offset, tag).unwrap();
    object
}

/// Moves references between a few registers, the fields of the objects in them, and names.
fn mutate(heap: &Heap, runtime: &Runtime, is_done: impl Fn() -> bool) {
    let mutator = runtime.mutator().unwrap();
    let mut registers: [Option<Held<'_>>; 3] = Default::default();
    while !is_done() {
        let (from, to, field) = (sim::random(3) as usize, sim::random(3) as usize, pick(&[0, 8]));
        let name = pick(&["shared", "shared", "other"]);
        let target = registers[to].as_ref().map(|held| &held.0);
        let node = registers[from].as_ref().map(|held| &held.0).filter(|node| node.length() == 0);
        let loaded = match (sim::random(16), node) {
            (0..2, _) => Some(create(heap, &mutator)),
            (2..4, _) => mutator.lookup(name).unwrap(),
            (4..8, Some(node)) => node.get(field).unwrap(),
            (8..12, Some(node)) => node.set(field, target).map(|()| None).unwrap(),
            (12, Some(node)) => {
                let old = node.get(field).unwrap();
                node.compare_and_set(field, old.as_ref(), target).unwrap();
                old
            }
            (13, _) if name == "other" || target.is_some_and(|target| target.length() == 0) => {
                mutator.bind(name, target).map(|()| None).unwrap()
            }
            _ => {
                sim::sleep(Duration::from_micros(sim::random(500)));
                continue;
            }
        };
        registers[to] = loaded.map(|handle| Held::new(heap, handle));
        registers.iter().flatten().for_each(|held| held.verify(heap));
    }
}

/// Runs three processes with two mutators each until the last has led several cycles.
fn run_graph(kills: u64) {
    let (cluster, cycles) = (Cluster::new(4 << 20), Arc::new(AtomicU64::new(0)));
    (1..=kills).for_each(|process| sim::kill_after(process, sim::random(60_000)));
    let processes = [(1, 1), (2, 2), (3, 1)].map(|(process, node)| {
        let (heap, cycles) = (cluster.open(node), Arc::clone(&cycles));
        sim::spawn(process, move || {
            let runtime = Arc::new(Runtime::attach(&heap).unwrap());
            let mutators = [(); 2].map(|()| {
                let (heap, runtime, cycles) = (heap.clone(), Arc::clone(&runtime), Arc::clone(&cycles));
                sim::spawn(process, move || {
                    // Threads come and go during cycles.
                    while cycles.load(SeqCst) < 3 {
                        mutate(&heap, &runtime, || cycles.load(SeqCst) >= 3 || sim::random(300) == 0);
                    }
                })
            });
            while cycles.load(SeqCst) < 3 {
                sim::sleep(Duration::from_micros(sim::random(20_000)));
                runtime.collect().unwrap();
                cycles.fetch_add(u64::from(process == 3), SeqCst);
            }
            mutators.into_iter().for_each(sim::JoinHandle::join);
        })
    });
    processes.into_iter().for_each(sim::JoinHandle::join);
    // This node has no chunks, so it collects those of the others.
    let heap = cluster.open(3);
    let runtime = Runtime::attach(&heap).unwrap();
    let live = runtime.collect().unwrap().live_objects;
    let check = heap.check(|_, _| {}).unwrap();
    assert_eq!((check.problems, check.reachable_objects), (Vec::new(), live), "garbage was kept");
    ["shared", "other"].iter().for_each(|name| heap.bind(name, None).unwrap());
    assert_eq!(runtime.collect().unwrap().live_objects, 0);
    let stat = heap.stat().unwrap();
    assert_eq!((stat.total.reserved_bytes, stat.interned), (0, 0));
}

#[test]
fn no_live_object_is_freed_and_all_garbage_is() {
    sim::run(seeds(40), || run_graph(0));
}

#[test]
fn collections_survive_deaths_of_leaders_and_participants() {
    sim::run(seeds(40), || run_graph(2));
}

#[test]
fn a_list_that_alternates_between_nodes_takes_few_rounds() {
    sim::run(1, || {
        const LENGTH: u64 = 2000;
        let cluster = Cluster::new(1 << 20);
        let heaps = [cluster.open(1), cluster.open(2)];
        let runtimes = heaps.each_ref().map(|heap| Runtime::attach(heap).unwrap());
        let mutators = runtimes.each_ref().map(|runtime| runtime.mutator().unwrap());
        for index in (0..LENGTH).map(|index| index as usize % 2) {
            let node = mutators[index].allocate(node_type(&heaps[index], 0), 0).unwrap();
            node.set(0, mutators[index].lookup("list").unwrap().as_ref()).unwrap();
            mutators[index].bind("list", Some(&node)).unwrap();
        }
        let commands = || crate::gc::control::Control::new(heaps[0].region()).current().0 / 8;
        let before = commands();
        assert_eq!(runtimes[0].collect().unwrap().live_objects, LENGTH);
        assert!(commands() - before < 20, "{} commands", commands() - before);
    });
}

#[test]
fn a_full_heap_is_collected_and_its_memory_returned() {
    sim::run(2, || {
        let cluster = Cluster::new(1 << 20);
        let heap = cluster.open(1);
        let runtime = Runtime::attach(&heap).unwrap();
        let (mutator, of) = (runtime.mutator().unwrap(), node_type(&heap, 4000));
        (0..1000).for_each(|_| drop(mutator.allocate(of, 0).unwrap()));
        let kept: Vec<_> = std::iter::from_fn(|| mutator.allocate(of, 0).ok()).collect();
        assert!(kept.len() > 180, "{}", kept.len());
        assert_eq!(mutator.allocate(of, 0), Err(Error::Exhausted { size: 4096 }));
        drop(kept);
        let before = cluster.punched_bytes.load(SeqCst);
        runtime.collect().unwrap();
        assert!(cluster.punched_bytes.load(SeqCst) - before > 700 << 10);
    });
}

#[test]
fn objects_go_to_the_space_of_their_type_and_fields_are_checked() {
    sim::run(1, || {
        let heap = Cluster::new(1 << 20).open(1);
        let runtime = Runtime::attach(&heap).unwrap();
        let mutator = runtime.mutator().unwrap();
        let node = mutator.allocate(node_type(&heap, 0), 0).unwrap();
        let array = mutator.allocate(array_type(&heap, false), 5).unwrap();
        let text = mutator.intern(array_type(&heap, true), b"text").unwrap();
        let spaces =
            [&node, &array, &text].map(|object| heap.region().object_at(object.address()).unwrap().0);
        assert_eq!(spaces, [Space::Mutable, Space::PointerFree, Space::ReadOnly]);
        assert_eq!(mutator.intern(array_type(&heap, true), b"text").unwrap(), text);
        assert_ne!(mutator.intern(array_type(&heap, true), b"other").unwrap(), text);
        let mut bytes = [0; 4];
        text.read(0, &mut bytes).unwrap();
        assert_eq!(&bytes, b"text");
        for result in [
            node.store(8, 1),
            node.write(15, b"ab"),
            node.set(TAG, None),
            node.set(4, None),
            node.store(24, 1),
            array.write(2, b"four"),
            mutator.allocate(node_type(&heap, 0), 1).map(drop),
            mutator.intern(array_type(&heap, false), b"mutable").map(drop),
        ] {
            assert!(matches!(result, Err(Error::Layout { .. })), "{result:?}");
        }
        let address = node.address();
        assert_eq!(
            heap.free(std::ptr::NonNull::new(address as *mut u8).unwrap()),
            Err(Error::Foreign { address })
        );
    });
}
