//! Tests of `scifs heap compact`. Those for Java's heaps are in `java.rs`.

use std::fs::{self, Permissions};
use std::ops::ControlFlow;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::io::Errno;
use scifs_harness::{Cluster, wait_for};
use scifs_heap::{Conventions, Elements, Error, Fixups, Heap, Runtime, Type, TypeLayout};

const HEAP_BYTES: u64 = 128 << 20;
/// The memory of any heap, because its node allocates pages ahead of the first writes to the metadata.
const EMPTY_HEAP_BYTES: u64 = 2 << 20;
const ENTRIES: u64 = 200_000;
// The offsets of an entry's fields.
const NEXT: usize = 0;
const NUMBER: usize = 8;

/// Fills a heap with a list of entries, and unlinks nine in ten.
fn fragment(heap: &Heap) {
    let layout = TypeLayout { size: 368, references: vec![NEXT as u32], ..TypeLayout::default() };
    let entry = heap.define_type("entry", &layout).unwrap();
    let text = TypeLayout { elements: Elements::Bytes(1), is_immutable: true, ..TypeLayout::default() };
    let text = heap.define_type("text", &text).unwrap();
    let numbers = TypeLayout { elements: Elements::Bytes(8), ..TypeLayout::default() };
    let numbers = heap.define_type("numbers", &numbers).unwrap();
    let runtime = Runtime::attach(heap).unwrap();
    let mutator = runtime.mutator().unwrap();
    let mut heads = [None, None];
    for number in 0..ENTRIES {
        let new = mutator.allocate(entry, 0).unwrap();
        let head = &mut heads[usize::from(number % 10 != 0)];
        new.set(NEXT, head.as_ref()).unwrap();
        new.store(NUMBER, number).unwrap();
        *head = Some(new);
    }
    mutator.bind("list", heads[0].as_ref()).unwrap();
    mutator.bind("text", Some(&mutator.intern(text, b"kept").unwrap())).unwrap();
    mutator.intern(text, b"dropped").unwrap();
    let array = mutator.allocate(numbers, 3).unwrap();
    array.write(16, &[7; 8]).unwrap();
    mutator.bind("numbers", Some(&array)).unwrap();
}

fn verify(heap: &Heap) {
    let runtime = Runtime::attach(heap).unwrap();
    let mutator = runtime.mutator().unwrap();
    let mut next = mutator.lookup("list").unwrap();
    for number in (0..ENTRIES / 10).rev() {
        let entry = next.unwrap();
        assert_eq!(entry.load(NUMBER), Ok(10 * number));
        next = entry.get(NEXT).unwrap();
    }
    assert!(next.is_none());
    let text = mutator.lookup("text").unwrap().unwrap();
    assert!(mutator.intern(text.type_of(), b"kept").unwrap() == text);
    assert_eq!(mutator.lookup("numbers").unwrap().unwrap().load(16), Ok(0x0707_0707_0707_0707));
    assert_eq!(heap.define_type("another", &TypeLayout::default()).unwrap().id, 4);
}

fn compact(cluster: &Cluster, path: &Path) -> std::process::Output {
    cluster.sandbox().scifs(&["heap", "compact", path.to_str().unwrap()])
}

/// The heaps are mapped in this process, so the cases must share a cluster to get different addresses.
#[test]
fn compaction_shrinks_a_typed_heap_and_leaves_others_alone() {
    let cluster = Cluster::with_options(2, "memory=256M");
    // Another test maps the first address of its cluster.
    cluster.sandbox().ok(&["create", cluster.path(0, "first").to_str().unwrap(), "--size", "64K"]);
    assert_objects_and_settings_are_kept_in_little_memory(&cluster);
    assert_heap_in_use_or_with_manual_objects_is_refused(&cluster);
    assert_interference_harms_no_file_and_leaves_no_copy(&cluster);
}

struct NoConventions;

impl Conventions for NoConventions {
    fn fixups(&self, _: &Type, _: &str) -> Fixups {
        Fixups::default()
    }

    fn is_leftover(&self, _: &[&Type], _: usize) -> bool {
        false
    }
}

fn assert_interference_harms_no_file_and_leaves_no_copy(cluster: &Cluster) {
    let path = cluster.path(0, "heap");
    let moved = cluster.path(0, "moved");
    let count_files = || fs::read_dir(cluster.mountpoint(0)).unwrap().count();
    let files = count_files();
    let interrupted = Heap::compact(&path, &NoConventions, |_, _| ControlFlow::Break(()));
    assert_eq!(interrupted.unwrap_err().errno(), Errno::INTR);
    assert_eq!(count_files(), files);

    let replace = |_, _| {
        if !moved.exists() {
            fs::rename(&path, &moved).unwrap();
            fs::write(&path, "another file").unwrap();
        }
        ControlFlow::Continue(())
    };
    assert!(matches!(Heap::compact(&path, &NoConventions, replace), Err(Error::Renamed { .. })));
    assert_eq!(fs::read_to_string(&path).unwrap(), "another file");
    assert_eq!(count_files(), files + 1);
    verify(&Heap::open(&moved, 0).unwrap());
}

fn assert_objects_and_settings_are_kept_in_little_memory(cluster: &Cluster) {
    let [here, there] = [0, 1].map(|node| cluster.path(node, "heap"));
    fragment(&Heap::open_lazy(&here, HEAP_BYTES).unwrap());
    fs::set_permissions(&here, Permissions::from_mode(0o640)).unwrap();
    rustix::fs::setxattr(&here, "user.note", b"mine", rustix::fs::XattrFlags::empty()).unwrap();

    let result = cluster.sandbox().json(&["heap", "compact", here.to_str().unwrap()]);
    assert_eq!(result["after"]["objects"], ENTRIES / 10 + 2, "{result}");
    let live = ENTRIES / 10 * 384;
    assert!(result["after"]["reserved_bytes"].as_u64().unwrap() <= live * 13 / 10, "{result}");
    let limit = live * 13 / 10 + EMPTY_HEAP_BYTES;
    let memory = |node| cluster.status(node)["memory"]["segments_bytes"].as_u64().unwrap();
    wait_for("the memory to be returned", || (memory(0) + memory(1) <= limit).then_some(()));

    assert_eq!(fs::read_dir(cluster.mountpoint(1)).unwrap().count(), 2);
    assert_eq!(fs::metadata(&there).unwrap().mode() & 0o777, 0o640);
    assert_eq!(rustix::fs::getxattr(&there, "user.note", &mut [0; 8]), Ok(4));
    let heap = Heap::open(&there, 0).unwrap();
    assert!(!heap.lazy_addresses().is_empty());
    assert_eq!(heap.check(|_, _| {}).unwrap().problems, [""; 0]);
    assert_eq!(heap.stat().unwrap().interned, 1);
    verify(&heap);
}

fn assert_heap_in_use_or_with_manual_objects_is_refused(cluster: &Cluster) {
    let [here, there] = [0, 1].map(|node| cluster.path(node, "manual"));
    let assert_refused = |text: &str| {
        let inode = fs::metadata(&there).unwrap().ino();
        let output = compact(cluster, &there);
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(text),
            "{output:?}"
        );
        assert_eq!(fs::metadata(&there).unwrap().ino(), inode);
    };
    let heap = Heap::open(&here, HEAP_BYTES).unwrap();
    assert_refused("is in use");
    let object = heap.alloc(4096).unwrap();
    drop(heap);
    assert_refused("1 manually allocated objects");
    Heap::open(&here, 0).unwrap().free(object).unwrap();
    assert!(compact(cluster, &there).status.success());
}
