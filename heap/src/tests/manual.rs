//! Tests of manual allocation and of the tables.

use std::collections::BTreeMap;
use std::ptr::NonNull;
use std::sync::Mutex;

use super::*;
use crate::{Elements, Error, Space, TypeLayout};

fn pointer(address: usize) -> NonNull<u8> {
    NonNull::new(address as *mut u8).unwrap()
}

fn fill(heap: &Heap, size: usize) -> Vec<NonNull<u8>> {
    let objects: Vec<_> = std::iter::from_fn(|| heap.alloc(size).ok()).collect();
    assert!(matches!(heap.alloc(size), Err(Error::Exhausted { .. })));
    objects
}

/// The allocations of all processes: the end and the node for each start.
#[derive(Default)]
struct Model(Mutex<BTreeMap<usize, (usize, u32)>>);

impl Model {
    fn add(&self, start: usize, size: usize, node: u32) {
        let mut objects = self.0.lock().unwrap();
        let first_page = start / PAGE_BYTES * PAGE_BYTES;
        let end_page = (start + size).next_multiple_of(PAGE_BYTES);
        for (other, (end, other_node)) in
            objects.range(..end_page).rev().take_while(|(_, (end, _))| *end > first_page)
        {
            assert!(*end <= start || *other >= start + size, "allocations overlap");
            assert_eq!(*other_node, node, "objects of two nodes share a page");
        }
        assert!(start.is_multiple_of(if size >= PAGE_BYTES { PAGE_BYTES } else { 16 }), "misaligned");
        objects.insert(start, (start + size, node));
    }

    fn remove_any(&self) -> Option<usize> {
        let mut objects = self.0.lock().unwrap();
        let start = *objects.keys().nth(sim::random(objects.len().max(1) as u64) as usize)?;
        objects.remove(&start).map(|_| start)
    }
}

fn churn(heap: &Heap, model: &Model, node: u32) {
    let memory = &heap.region().memory;
    for _ in 0..40 {
        match sim::random(10) {
            0..5 => {
                let size = pick(&[8, 48, 48, 2000, 2000, 4096, 8192, 8192, 20_000, 60_000, 150_000]);
                match heap.alloc_zeroed(size).map(|object| object.as_ptr() as usize) {
                    Ok(start) => {
                        assert_eq!(memory.word(start + size - 8).get(), 0, "not zeroed");
                        for at in [start, start + size - 8].iter() {
                            memory.word(*at).set(start as u64);
                        }
                        model.add(start, size, node);
                    }
                    Err(error) => assert!(matches!(error, Error::Exhausted { .. }), "{error}"),
                }
            }
            5..8 => {
                if let Some(start) = model.remove_any() {
                    assert_eq!(memory.word(start).get(), start as u64, "an object was overwritten");
                    heap.free(pointer(start)).unwrap();
                }
            }
            8 => {
                let target = pointer(heap.region().chunk(0).start());
                match heap.bind(format!("name {}", sim::random(30)), (sim::random(4) > 0).then_some(target)) {
                    Ok(()) | Err(Error::Exhausted { .. } | Error::Foreign { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
            }
            _ => heap.trim().unwrap(),
        }
    }
    heap.trim().unwrap();
}

/// Runs four threads in three processes on two nodes. Returns the number of leaked objects.
fn run_churn(kills: u64) -> u64 {
    let cluster = Cluster::new(1 << 20);
    let model = Arc::<Model>::default();
    for process in 1..=kills {
        sim::kill_after(process, sim::random(8000));
    }
    let threads = [(1, 1), (2, 2), (3, 1), (3, 1)].map(|(process, node)| {
        let heap = cluster.open(node);
        let model = Arc::clone(&model);
        sim::spawn(process, move || churn(&heap, &model, node))
    });
    threads.into_iter().for_each(sim::JoinHandle::join);
    let heap = cluster.open(3);
    assert_consistent(&heap);
    for start in std::iter::from_fn(|| model.remove_any()) {
        heap.free(pointer(start)).unwrap();
    }
    heap.trim().unwrap();
    let total = heap.stat().unwrap().total;
    assert!(total.objects > 0 || total.reserved_bytes == 0, "an empty chunk was not released");
    total.objects
}

#[test]
fn allocations_never_overlap_and_nodes_share_no_page() {
    sim::run(seeds(100), || assert_eq!(run_churn(0), 0));
}

#[test]
fn a_death_at_any_step_leaks_at_most_the_object_in_hand() {
    sim::run(seeds(300), || assert!(run_churn(2) <= 2));
}

#[test]
fn freed_memory_serves_any_size_and_any_node() {
    sim::run(1, || {
        let cluster = Cluster::new(4 << 20);
        for (node, size) in [(1, 1000), (2, 4096), (1, 100_000), (3, 256), (2, 3 << 20)] {
            let heap = cluster.open(node);
            let objects = fill(&heap, size);
            assert!(objects.len() * size > (4 << 20) * 2 / 3, "{} objects of {size} bytes", objects.len());
            assert_consistent(&heap);
            for object in objects {
                heap.free(object).unwrap();
            }
            heap.trim().unwrap();
        }
    });
}

#[test]
fn each_node_fills_its_own_chunks() {
    sim::run(1, || {
        let cluster = Cluster::new(4 << 20);
        let heaps = [cluster.open(1), cluster.open(2)];
        for heap in heaps.iter().cycle().take(200) {
            let chunk = heap.region().chunk_of(heap.alloc(4096).unwrap().as_ptr() as usize).unwrap();
            assert_eq!(chunk.entry().node(), heap.region().node);
        }
    });
}

#[test]
fn a_full_heap_uses_the_unused_blocks_of_other_nodes() {
    sim::run(1, || {
        let cluster = Cluster::new(1 << 20);
        let first = cluster.open(1);
        let second = cluster.open(2);
        let objects = fill(&first, 16 << 10);
        for object in objects.iter().step_by(2) {
            first.free(*object).unwrap();
        }
        assert_eq!(fill(&second, 4096).len(), objects.len().div_ceil(2) * 4);
    });
}

#[test]
fn steady_churn_does_not_grow_the_heap() {
    sim::run(1, || {
        let heap = Cluster::new(32 << 20).open(1);
        let mut objects: Vec<_> = (0..2000).map(|_| heap.alloc(1024).unwrap()).collect();
        for _ in 0..40_000 {
            let slot = &mut objects[sim::random(2000) as usize];
            heap.free(std::mem::replace(slot, heap.alloc(1024).unwrap())).unwrap();
        }
        let total = heap.stat().unwrap().total;
        assert!(total.reserved_bytes < total.used_bytes * 3 / 2, "{total:?}");
    });
}

#[test]
fn invalid_frees_are_rejected_and_change_nothing() {
    sim::run(1, || {
        let cluster = Cluster::new(8 << 20);
        let heap = cluster.open(1);
        let other = cluster.open(2);
        heap.define_type("internal memory", &TypeLayout::default()).unwrap();
        let internal =
            heap.region().used_chunks(0).find(|(.., space)| *space == Space::Internal).unwrap().0.start();
        for size in [64, 5000, 50_000, 500_000] {
            let address = heap.alloc(size).unwrap().as_ptr() as usize;
            assert!(heap.usable_size(pointer(address)).unwrap() >= size);
            for address in [address + 1, address + 16, address + size - 16] {
                assert_eq!(other.free(pointer(address)), Err(Error::NotAllocated { address }));
            }
            assert_eq!(heap.free(pointer(address)), Ok(()));
            assert_eq!(heap.free(pointer(address)), Err(Error::NotAllocated { address }));
        }
        for address in [16, heap.address(), heap.address() + (8 << 20), internal, usize::MAX] {
            assert_eq!(heap.free(pointer(address)), Err(Error::Foreign { address }));
            assert_eq!(heap.bind("name", Some(pointer(address))), Err(Error::Foreign { address }));
        }
        assert_eq!(heap.alloc(usize::MAX), Err(Error::Exhausted { size: usize::MAX }));
        assert_consistent(&heap);
    });
}

#[test]
fn names_and_types_are_shared_between_processes() {
    sim::run(1, || {
        let cluster = Cluster::new(4 << 20);
        let first = cluster.open(1);
        let second = cluster.open(2);
        let objects: Vec<_> = (0..1000).map(|_| first.alloc(1).unwrap()).collect();
        for (index, object) in objects.iter().enumerate() {
            first.bind_new(index.to_string(), *object).unwrap();
            second.bind((index / 2 * 2).to_string(), None).unwrap();
        }
        for (index, object) in objects.iter().enumerate() {
            assert_eq!(second.lookup(index.to_string()), Ok((index % 2 == 1).then_some(*object)));
        }
        assert_eq!(second.bind_new("1", objects[0]), Err(Error::Bound { name: "1".into() }));
        assert_eq!((first.lookup(""), first.bind([b'x'; 4097], None)), (Err(Error::Name), Err(Error::Name)));

        let layout = TypeLayout {
            size: 24,
            references: vec![0, 16],
            elements: Elements::Bytes(2),
            is_immutable: true,
        };
        assert_eq!(first.define_type("pair", &layout).unwrap(), second.types().unwrap()[0]);
        assert_eq!(second.define_type("pair", &layout).unwrap().id, 1);
        assert_eq!(
            second.define_type("pair", &TypeLayout::default()),
            Err(Error::TypeConflict { name: "pair".into() })
        );
        for references in [vec![4], vec![24], vec![8, 8]] {
            let invalid = first.define_type("invalid", &TypeLayout { references, ..layout.clone() });
            assert!(matches!(invalid, Err(Error::Layout { .. })));
        }
    });
}

#[test]
fn check_finds_damaged_metadata_and_never_panics() {
    sim::run(seeds(100), || {
        let heap = Cluster::new(1 << 20).open(1);
        let region = heap.region();
        let objects = [48, 20_000, 200_000].map(|size| heap.alloc(size).unwrap());
        heap.bind("name", Some(objects[0])).unwrap();
        let [small, large, run] = objects.map(|object| object.as_ptr() as usize);
        let stripe = |address| region.chunk_of(address).unwrap().locate(address).unwrap().0;
        let garbage = sim::random(u64::MAX) | 6;
        match sim::random(5) {
            0 => stripe(small).freed().set(garbage),
            1 => stripe(large + (16 << 10)).allocated().set(garbage),
            2 => region.chunk_of(run + (64 << 10)).unwrap().set_entry(crate::region::Entry(garbage)),
            3 => region.chunk_of(small).unwrap().set_entry(crate::region::Entry::CLEAN),
            _ => region.fixed(crate::region::offset::TABLES + 8).set(garbage),
        }
        assert!(!heap.check(|_, _| {}).unwrap().problems.is_empty());
    });
}
