//! Tests of the collector. Mutators race without locks, and verify every object that they reach.

use super::*;
use crate::allocator::Allocator;
use crate::region::LAZY_ZONES;
use crate::{AbandonedLock, Elements, Error, Handle, Mutator, Runtime, Space, Type, TypeLayout};

/// A node has two references and then a tag, which is derived from its address.
const TAG: usize = 16;

fn node_type(heap: &Heap, padding: u32) -> &Type {
    let layout = TypeLayout { size: 24 + padding, references: vec![0, 8], ..TypeLayout::default() };
    heap.define_type(&format!("node {padding}"), &layout).unwrap()
}

fn array_type(heap: &Heap, is_immutable: bool) -> &Type {
    let layout = TypeLayout { elements: Elements::Bytes(1), is_immutable, ..TypeLayout::default() };
    heap.define_type(&format!("bytes {is_immutable}"), &layout).unwrap()
}

/// An object with the random tag that it had when it was loaded. Reuse of its memory changes the tag.
struct Held<'m>(Handle<'m>, u64);

fn tag_of(heap: &Heap, object: &Handle<'_>) -> u64 {
    assert!(heap.region().object_at(object.address()).is_some(), "a live object was freed");
    object.load(if object.length() == 0 { TAG } else { 0 }).unwrap()
}

/// One thread that *moves* references between its register, a shared tree and a name. Most objects thus have
/// one reference, so missing it frees them.
struct Mover<'m> {
    heap: &'m Heap,
    mutator: &'m Mutator<'m>,
    register: Option<Held<'m>>,
}

impl<'m> Mover<'m> {
    fn create(&self, is_leaf_allowed: bool) -> Handle<'m> {
        let heap = self.heap;
        let mutator = self.mutator;
        let (object, offset) = match sim::random(if is_leaf_allowed { 24 } else { 1 }) {
            1..4 => return mutator.intern(array_type(heap, true), &sim::random(3).to_ne_bytes()).unwrap(),
            4 => (mutator.allocate(array_type(heap, false), pick(&[8, 20_000, 70_000])).unwrap(), 0),
            _ => (mutator.allocate(node_type(heap, pick(&[0, 8000])), 0).unwrap(), TAG),
        };
        object.store(offset, sim::random(u64::MAX)).unwrap();
        object
    }

    fn get(&self, node: &Handle<'m>, field: usize) -> Option<Handle<'m>> {
        node.get(field).unwrap().inspect(|object| _ = tag_of(self.heap, object))
    }

    /// Picks a field near the root.
    fn pick_field(&self, root: &Handle<'m>) -> (Handle<'m>, usize) {
        let mut node = root.duplicate().unwrap();
        let mut field = pick(&[0, 8]);
        for _ in 0..sim::random(5) {
            let Some(child) = self.get(&node, field).filter(|child| child.length() == 0) else { break };
            node = child;
            field = pick(&[0, 8]);
        }
        (node, field)
    }

    fn step(&mut self, root: &Handle<'m>) {
        let (node, field) = self.pick_field(root);
        let loaded = match (self.register.take(), sim::random(8)) {
            (None, 0) => Some(self.create(true)),
            (None, 1..3) => {
                self.mutator.lookup("spare").unwrap().inspect(|_| self.mutator.bind("spare", None).unwrap())
            }
            (None, _) => self.get(&node, field).inspect(|_| node.set(field, None).unwrap()),
            (Some(held), 0) => {
                let old = self.mutator.lookup("spare").unwrap();
                self.mutator.bind("spare", Some(&held.0)).unwrap();
                old
            }
            // Insert a new node, which is marked if this thread has reported its roots.
            (Some(held), 1) => {
                let parent = self.create(false);
                parent.set(0, Some(&held.0)).unwrap();
                let old = self.get(&node, field);
                node.compare_and_set(field, old.as_ref(), Some(&parent)).unwrap();
                old
            }
            (Some(held), _) => {
                let old = self.get(&node, field);
                node.set(field, Some(&held.0)).unwrap();
                old
            }
        };
        drop(node);
        self.register = loaded.map(|object| {
            let tag = tag_of(self.heap, &object);
            Held(object, tag)
        });
        sim::sleep(Duration::from_micros(pick(&[0, 0, 0, 100, 100, 300, 1000, 20_000])));
        if let Some(Held(object, tag)) = &self.register {
            assert_eq!(tag_of(self.heap, object), *tag, "a live object was overwritten");
        }
    }
}

fn mutate(heap: &Heap, runtime: &Runtime, is_done: impl Fn() -> bool) {
    let mutator = runtime.mutator().unwrap();
    let mut mover = Mover { heap, mutator: &mutator, register: None };
    let _ = mutator.bind_new("root", &mover.create(false));
    let root = mutator.lookup("root").unwrap().unwrap();
    while !is_done() {
        mover.step(&root);
    }
}

/// Runs processes with two mutators each on two nodes. All but the first lead cycles and are killed in turn.
fn run_graph(kills: u64) {
    const CYCLES: u64 = 20;
    let cluster = Cluster::with_zones(8 << 20, pick(&[1, LAZY_ZONES]));
    let cycles = Arc::new(AtomicU64::new(0));
    let start = |process: u64| {
        let heap = cluster.open(1 + process as u32 % 2);
        let cycles = Arc::clone(&cycles);
        sim::spawn(process, move || {
            let runtime = Arc::new(Runtime::attach(&heap).unwrap());
            let mutators = [(); 2].map(|()| {
                let heap = heap.clone();
                let runtime = Arc::clone(&runtime);
                let cycles = Arc::clone(&cycles);
                sim::spawn(process, move || {
                    // Threads come and go during cycles.
                    while cycles.load(SeqCst) < CYCLES {
                        mutate(&heap, &runtime, || cycles.load(SeqCst) >= CYCLES || sim::random(100) == 0);
                    }
                })
            });
            while process > 1 && cycles.load(SeqCst) < CYCLES {
                runtime.collect().unwrap();
                cycles.fetch_add(1, SeqCst);
                sim::sleep(Duration::from_micros(sim::random(3000)));
            }
            mutators.into_iter().for_each(sim::JoinHandle::join);
        })
    };
    let survivors = [1, 2].map(start);
    for process in 3..=3 + kills {
        if process < 3 + kills {
            sim::kill_after(process, sim::random(20_000));
        }
        start(process).join();
    }
    survivors.into_iter().for_each(sim::JoinHandle::join);
    // This node has no chunks, so it collects those of the others.
    let heap = cluster.open(3);
    assert_consistent(&heap);
    let runtime = Runtime::attach(&heap).unwrap();
    let live = runtime.collect().unwrap().live_objects;
    let check = heap.check(|_, _| {}).unwrap();
    assert_eq!((check.problems, check.reachable_objects), (Vec::new(), live), "garbage was kept");
    for name in ["root", "spare"].iter() {
        heap.bind(name, None).unwrap();
    }
    assert_eq!(runtime.collect().unwrap().live_objects, 0);
    let stat = heap.stat().unwrap();
    assert_eq!((stat.total.reserved_bytes, stat.interned), (0, 0));
}

#[test]
fn no_live_object_is_freed_and_all_garbage_is() {
    sim::run(seeds(30), || run_graph(0));
}

#[test]
fn collections_survive_deaths_of_leaders_and_participants() {
    sim::run(seeds(30), || run_graph(10));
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
        let mutator = runtime.mutator().unwrap();
        let of = node_type(&heap, 4000);
        for _ in 0..1000 {
            drop(mutator.allocate(of, 0).unwrap());
        }
        let kept: Vec<_> = std::iter::from_fn(|| mutator.allocate(of, 0).ok()).collect();
        assert!(kept.len() > 180, "{}", kept.len());
        assert_eq!(mutator.allocate(of, 0), Err(Error::Exhausted { size: 4040 }));
        drop(kept);
        let before = cluster.punched_bytes.load(SeqCst);
        runtime.collect().unwrap();
        assert!(cluster.punched_bytes.load(SeqCst) - before > 700 << 10);
    });
}

#[test]
fn the_zones_of_a_lazy_heap_share_its_capacity_and_its_memory() {
    sim::run(2, || {
        let cluster = Cluster::with_zones(1 << 20, LAZY_ZONES);
        let heap = cluster.open(1);
        let region = heap.region();
        let runtime = Runtime::attach(&heap).unwrap();
        let mutator = runtime.mutator().unwrap();
        let types = [array_type(&heap, false), array_type(&heap, true)];
        for (of, other) in [(types[0], types[1]), (types[1], types[0]), (types[0], types[1])] {
            let kept: Vec<_> = std::iter::from_fn(|| mutator.allocate(of, 4000).ok()).collect();
            assert!(kept.len() > 180, "{}", kept.len());
            let is_lazy = |array: &Handle<'_>| heap.lazy_addresses().contains(&array.address());
            assert!(kept.iter().all(|array| is_lazy(array) != of.layout.is_immutable));
            assert_eq!(mutator.allocate(other, 4000), Err(Error::Exhausted { size: 4016 }));
            assert_consistent(&heap);
            drop(kept);
            runtime.collect().unwrap();
        }
        // Free chunks keep their memory until the other zone needs it.
        let mut arrays = Allocator::new(Space::PointerFree, region.platform.thread().unwrap());
        let run = arrays.allocate(region, 640 << 10, false).unwrap();
        arrays.free(region, run).unwrap();
        let before = cluster.punched_bytes.load(SeqCst);
        heap.alloc(128 << 10).unwrap();
        assert_eq!(cluster.punched_bytes.load(SeqCst), before);
        heap.alloc(512 << 10).unwrap();
        assert!(cluster.punched_bytes.load(SeqCst) - before >= 640 << 10);
    });
}

#[test]
fn atomic_access_to_a_lazy_array_pins_its_page() {
    sim::run(1, || {
        let cluster = Cluster::with_zones(1 << 20, LAZY_ZONES);
        let heap = cluster.open(1);
        let runtime = Runtime::attach(&heap).unwrap();
        let mutator = runtime.mutator().unwrap();
        let array = mutator.allocate(array_type(&heap, false), 10_000).unwrap();
        array.write(0, b"plain").unwrap();
        assert_eq!(cluster.pinned_offset.load(SeqCst), 0);
        array.store(8192, 1).unwrap();
        let offset = array.address() + crate::HEADER_BYTES + 8192 - heap.address();
        assert_eq!(cluster.pinned_offset.load(SeqCst), offset as u64);
    });
}

#[test]
fn only_the_locks_of_dead_processes_are_listed_and_freed() {
    sim::run(seeds(10), || {
        let cluster = Cluster::new(1 << 20);
        let heap = cluster.open(1);
        let runtime = Runtime::attach(&heap).unwrap();
        let mutator = runtime.mutator().unwrap();
        let types = [0, 0, 0, 8].map(|padding| node_type(&heap, padding));
        let objects = types.map(|of| mutator.allocate(of, 0).unwrap());
        mutator.bind("first", Some(&objects[0])).unwrap();
        for pair in objects.windows(2) {
            pair[0].set(0, Some(&pair[1])).unwrap();
        }
        let [live, abandoned, _, foreign] = objects.each_ref().map(Handle::address);
        let mutex = |object: usize| heap.region().memory.mutex(object + 8);
        let me = cluster.thread().unwrap();
        let victim = ThreadId::new(ProcessId::new(77).unwrap(), 1);
        assert!(mutex(live).acquire_fast(me));
        assert!(mutex(abandoned).acquire_fast(victim) && mutex(foreign).acquire_fast(victim));
        sim::kill_after(77, 0);
        sim::spawn(77, || (0..3).for_each(|_| sim::step())).join();

        let has_lock = |of: &Type| of == types[0];
        let expected = [AbandonedLock { address: abandoned, of: types[0] }];
        assert_eq!(heap.abandoned_locks(has_lock).unwrap(), expected);
        assert_eq!(heap.free_abandoned_locks(has_lock).unwrap(), expected);
        assert_eq!(heap.abandoned_locks(has_lock).unwrap(), []);
        assert!(mutex(live).is_owned_by(me) && !mutex(abandoned).is_locked() && mutex(foreign).is_locked());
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
