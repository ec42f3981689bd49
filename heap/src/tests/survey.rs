//! Tests of [`Survey`], which reads a copy of the simulated heap from a file.

use std::fs::File;
use std::os::unix::fs::FileExt;

use rustix::fs::{MemfdFlags, memfd_create};

use super::*;
use crate::region::{LAZY_ZONES, MAGIC, VERSION, offset};
use crate::table::Kind;
use crate::{Content, Elements, Runtime, Survey, TypeLayout};

const SIZE: usize = 2 << 20;

fn file_of(heap: &Heap) -> File {
    let mut bytes = vec![0; LAZY_ZONES * SIZE];
    heap.region().memory.read(heap.address(), &mut bytes);
    let header = [MAGIC, VERSION.to_ne_bytes(), SIZE.to_ne_bytes(), heap.address().to_ne_bytes()];
    let file = File::from(memfd_create("heap", MemfdFlags::CLOEXEC).unwrap());
    file.write_all_at(&bytes, 0).unwrap();
    file.write_all_at(header.as_flattened(), 0).unwrap();
    file
}

#[test]
fn any_offset_of_an_object_finds_its_start_and_type() {
    sim::run(1, find_objects_of_all_sizes);
}

fn find_objects_of_all_sizes() {
    let heap = Cluster::with_zones(SIZE, LAZY_ZONES).open(1);
    let layout = TypeLayout { elements: Elements::Bytes(8), ..TypeLayout::default() };
    let array = heap.define_described_type("array", &layout, "long[]").unwrap();
    let runtime = Runtime::attach(&heap).unwrap();
    let mutator = runtime.mutator().unwrap();
    // These take slots, blocks and a run of chunks.
    let objects = [3, 3, 140, 3000, 3000, 30_000].map(|length| mutator.allocate(array, length).unwrap());
    let manual = heap.alloc(100).unwrap().addr().get() - heap.address();
    let file = file_of(&heap);

    let mut survey = Survey::open(file.try_clone().unwrap()).unwrap();
    for object in &objects {
        let start = object.address() - heap.address();
        for offset in [start, start + 15 + 8 * object.length() as usize] {
            let place = survey.find(offset).unwrap();
            let Content::Object { of, length } = place.content else { panic!("{place:?}") };
            assert_eq!((place.offsets.start, length), (start, object.length()));
            assert_eq!(of.description, "long[]");
        }
    }
    assert_eq!(survey.find(manual + 99).unwrap().content, Content::Manual);
    assert_eq!(survey.find(offset::COLLECTOR).unwrap().content, Content::Metadata("collector"));
    assert_eq!(survey.find(usize::MAX / 2).unwrap().content, Content::Unused);

    // A forged table costs only the names.
    let array = heap.region().fixed(Kind::Types.offset() + 8).get() - heap.address() as u64;
    for capacity in [1 << 20, 1 << 40, u64::MAX] {
        file.write_all_at(&capacity.to_ne_bytes(), array).unwrap();
        let mut survey = Survey::open(file.try_clone().unwrap()).unwrap();
        assert_eq!(survey.find(manual).unwrap().content, Content::Manual);
        survey.find(objects[0].address() - heap.address());
    }
    file.write_all_at(b"other", 0).unwrap();
    assert!(Survey::open(file).is_none());
}
