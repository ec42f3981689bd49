//! Tests of `scifs checkpoint` and `scifs restore`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::{FallocateFlags, fallocate};
use scifs_harness::files::{MIB, describe, pattern};
use scifs_harness::{ChildGuard, NODE_OPTIONS, Sandbox, assert_success, wait_for};
use serde_json::Value;

use super::heap::build;
use super::programs::{Driver, install};

const PAGE: usize = 4096;

/// Creates an inode of every kind, with every property that a checkpoint keeps.
const POPULATE: &str = r#"
import os, socket, stat
os.makedirs("a/b/c"); os.mkdir("empty"); os.mkdir("inheriting")
open("a/b/text", "w").write("hello\n"); open("inheriting/older", "w").write("strict"); open(b"\xff\n", "w")
os.setxattr("inheriting", "user.scifs.consistency", b"lazy")
os.setxattr("inheriting", "user.scifs.replicas", b"2")
open("inheriting/newer", "w").write("lazy")
os.link("a/b/text", "link"); os.link("a/b/text", "a/b/c/link"); os.symlink("../nowhere", "a/symlink")
os.mkfifo("fifo"); os.mknod("char", stat.S_IFCHR | 0o600, os.makedev(1, 3))
socket.socket(socket.AF_UNIX).bind("socket")
os.mknod("block", stat.S_IFBLK | 0o640, os.makedev(259, 300))
with open("sparse", "wb") as sparse:
    for offset in [4096, 1 << 30, 1 << 40]:
        sparse.seek(offset); sparse.write(b"island")
    sparse.truncate((1 << 40) + (1 << 20) + 1)
for path in [".", "a", "link"]:
    os.setxattr(path, "user.note", path.encode() + b"\0"); os.setxattr(path, "trusted.empty", b"")
    os.chown(path, 1234, 5678); os.chmod(path, 0o6751); os.utime(path, ns=(1_000_000_001, 2_000_000_002))
os.lchown("a/symlink", 7, 8); os.chmod("empty", 0)
"#;

pub(super) fn populate(mountpoint: &str) {
    assert_success(
        &Command::new("python3").args(["-c", POPULATE]).current_dir(mountpoint).output().unwrap(),
        "python3",
    );
    fs::write(format!("{mountpoint}/data"), pattern(1, 3 * MIB)).unwrap();
}

/// Restores an image on a new cluster and describes it.
fn restored(sandbox: &Sandbox, name: &str, image: &str) -> BTreeMap<PathBuf, String> {
    let mountpoint = sandbox.mount(name, "");
    sandbox.ok(&["restore", image, &mountpoint]);
    describe(&mountpoint)
}

fn names(mountpoint: &str) -> Vec<std::ffi::OsString> {
    fs::read_dir(mountpoint).unwrap().map(|entry| entry.unwrap().file_name()).collect()
}

#[test]
fn a_tree_is_restored_exactly_on_a_cluster_of_another_size() {
    let sandbox = Sandbox::new("checkpoint-tree");
    let ([first, second], image) = (sandbox.cluster("old", ""), sandbox.path("image"));
    populate(&second);
    fs::write(format!("{first}/zeros"), vec![0; 4 * MIB]).unwrap();
    let before = describe(&first);
    assert!(
        before[Path::new("inheriting/newer")].contains(r#""lazy", "user.scifs.replicas": "2""#),
        "{before:#?}"
    );
    assert!(before[Path::new("data")].contains(r#""user.scifs.address": "0x"#));
    assert!(sandbox.ok(&["checkpoint", &first, &image]).starts_with("saved 18 inodes and 3.02 MiB of data"));
    let metadata = fs::metadata(&image).unwrap();
    assert!(metadata.mode() & 0o7777 == 0o600 && metadata.len() < 4 * MIB as u64);

    let [_, target, other] = sandbox.cluster("new", "consistency=lazy");
    assert_eq!(sandbox.json(&["restore", &image, &target])["inodes"], 18);
    assert_eq!(sandbox.status(&target)["replication"]["unflushed_files"], 0);
    assert_eq!(describe(&other), before);
    sandbox.fails(&["restore", &image, &other], 32, "already exists");
    assert_eq!(describe(&target), before);
}

#[test]
fn reservations_are_restored_and_hold_in_a_full_cluster() {
    let sandbox = Sandbox::new("checkpoint-reserved");
    let [first, second] = sandbox.cluster("old", "");
    let image = sandbox.path("image");
    let create = |name| File::create_new(format!("{second}/{name}")).unwrap();
    let bytes = 4 * MIB as u64;
    fallocate(create("past-eof"), FallocateFlags::KEEP_SIZE, 0, bytes).unwrap();
    let reserved = create("reserved");
    reserved.write_all_at(b"data", MIB as u64).unwrap();
    sandbox.ok(&["checkpoint", &first, &image]);
    fallocate(&reserved, FallocateFlags::empty(), 0, 2 * bytes).unwrap();
    fallocate(&reserved, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, bytes, bytes).unwrap();
    // Holes that were only read are not reserved.
    create("sparse").set_len(bytes).unwrap();
    fs::read(format!("{first}/sparse")).unwrap();
    assert_eq!(sandbox.json(&["checkpoint", &first, &image])["incremental"], true);

    let target = sandbox.mount("new", "memory=32M");
    sandbox.ok(&["restore", &image, &target]);
    let allocated = |name| fs::metadata(format!("{target}/{name}")).unwrap().blocks() as usize * 512 / PAGE;
    assert_eq!(["reserved", "sparse"].map(allocated), [4 * MIB / PAGE, 0]);
    fs::write(format!("{target}/filler"), pattern(1, 32 * MIB)).unwrap_err();
    for name in ["reserved", "past-eof"] {
        let file = File::options().write(true).open(format!("{target}/{name}")).unwrap();
        file.write_all_at(&pattern(2, 4 * MIB), 0).unwrap();
    }
}

#[test]
fn reservations_that_do_not_fit_are_reported_and_the_data_is_restored() {
    let sandbox = Sandbox::new("checkpoint-unreserved");
    let source = sandbox.mount("old", "");
    let image = sandbox.path("image");
    let file = File::create_new(format!("{source}/file")).unwrap();
    file.write_all_at(b"data", 0).unwrap();
    fallocate(&file, FallocateFlags::KEEP_SIZE, 0, 32 * MIB as u64).unwrap();
    sandbox.ok(&["checkpoint", &source, &image]);
    let target = sandbox.mount("new", "memory=16M");
    sandbox.fails(&["restore", &image, &target], 0, r#"reserved pages of 1 file(s), such as "file""#);
    assert_eq!(fs::read(format!("{target}/file")).unwrap(), b"data");
}

#[test]
fn a_repeated_checkpoint_writes_only_what_changed() {
    let sandbox = Sandbox::new("checkpoint-again");
    let ([first, second], image) = (sandbox.cluster("n", ""), sandbox.path("image"));
    for (seed, name) in (0..).zip(["edited", "truncated", "deleted", "kept"]) {
        fs::write(format!("{second}/{name}"), pattern(seed, 2 * MIB)).unwrap();
    }
    assert_eq!(sandbox.json(&["checkpoint", &first, &image])["incremental"], false);
    let open = |name| File::options().write(true).open(format!("{second}/{name}")).unwrap();
    open("edited").write_all_at(b"changed", MIB as u64).unwrap();
    for size in [100, 2 * MIB as u64] {
        open("truncated").set_len(size).unwrap();
    }
    fs::remove_file(format!("{first}/deleted")).unwrap();
    fs::write(format!("{first}/new"), "new").unwrap();
    let expected = describe(&first);
    let summary = sandbox.json(&["checkpoint", &first, &image]);
    assert!(summary["incremental"] == true && summary["read_bytes"].as_u64() < Some(MIB as u64), "{summary}");
    let catalog_pages = 3;
    let written_pages = |summary: &Value| summary["written_bytes"].as_u64().unwrap() / PAGE as u64;
    assert_eq!(written_pages(&summary), 3 + catalog_pages, "{summary}");
    assert!(fs::metadata(&image).unwrap().blocks() * 512 < 5 * MIB as u64);
    assert_eq!(restored(&sandbox, "copy", &image), expected);
    let summary = sandbox.json(&["checkpoint", "copy", &image]);
    assert!(summary["incremental"] == false && written_pages(&summary) <= catalog_pages, "{summary}");
}

#[test]
fn data_spreads_over_the_cluster_or_is_refused_if_it_does_not_fit() {
    let sandbox = Sandbox::new("checkpoint-spread");
    let source = sandbox.mount("source", "memory=128M");
    let image = format!("{}/image", sandbox.disk("size=128M"));
    fs::write(format!("{source}/large"), pattern(1, 62 * MIB)).unwrap();
    let expected = describe(&source);
    sandbox.ok(&["checkpoint", &source, &image]);
    // The second node has enough free bytes, but must keep some in reserve.
    let [small, tight] = ["32M", "63M"].map(|memory| sandbox.mount(memory, &format!("memory={memory}")));
    std::thread::scope(|scope| {
        for mountpoint in [&small, &tight] {
            scope.spawn(|| {
                sandbox.fails(&["restore", &image, mountpoint], 32, "62.00 MiB of data do not fit");
                assert!(names(mountpoint).is_empty());
            });
        }
    });
    let [_, other] = ["b", "c"].map(|name| sandbox.join(name, &small, "memory=32M"));
    sandbox.ok(&["restore", &image, &small]);
    assert_eq!(describe(&other), expected);
}

#[test]
fn a_restore_that_meets_an_occupied_address_leaves_nothing_behind() {
    let sandbox = Sandbox::new("checkpoint-address");
    let mountpoint = sandbox.mount("n", "");
    let image = sandbox.path("image");
    fs::create_dir_all(format!("{mountpoint}/dir/inner")).unwrap();
    fs::write(format!("{mountpoint}/dir/inner/file"), "data").unwrap();
    let before = describe(&mountpoint);
    sandbox.ok(&["checkpoint", &mountpoint, &image]);
    fs::rename(format!("{mountpoint}/dir"), format!("{mountpoint}/moved")).unwrap();
    sandbox.fails(&["restore", &image, &mountpoint], 32, "\"dir/inner/file\" needs the address 0x3000");
    assert_eq!(names(&mountpoint), ["moved"]);
    fs::remove_dir_all(format!("{mountpoint}/moved")).unwrap();
    sandbox.ok(&["restore", &image, &mountpoint]);
    assert_eq!(describe(&mountpoint), before);
}

#[test]
fn many_files_are_restored() {
    let sandbox = Sandbox::new("checkpoint-many");
    let source = sandbox.mount("source", "memory=1G");
    let image = sandbox.path("image");
    let path = |root: &str, number: usize| format!("{root}/{}/{number}", number % 10);
    let files = 0..scios::sample_size(1000, 100_000);
    for dir in 0..10 {
        fs::create_dir(format!("{source}/{dir}")).unwrap();
    }
    for number in files.clone() {
        fs::write(path(&source, number), number.to_string()).unwrap();
    }
    println!("{}", sandbox.ok(&["checkpoint", &source, &image]));
    let [target, other] = sandbox.cluster("n", "memory=1G");
    println!("{}", sandbox.ok(&["restore", &image, &target]));
    assert_eq!((0..10).map(|dir| names(&format!("{other}/{dir}")).len()).sum::<usize>(), files.len());
    for number in files.step_by(7) {
        assert_eq!(fs::read_to_string(path(&other, number)).unwrap(), number.to_string());
    }
}

#[test]
fn a_full_disk_leaves_the_previous_checkpoint() {
    let sandbox = Sandbox::new("checkpoint-full");
    let mountpoint = sandbox.mount("n", "");
    let image = format!("{}/image", sandbox.disk("size=3M"));
    fs::write(format!("{mountpoint}/file"), pattern(1, 2 * MIB)).unwrap();
    let before = describe(&mountpoint);
    sandbox.ok(&["checkpoint", &mountpoint, &image]);
    File::options()
        .write(true)
        .open(format!("{mountpoint}/file"))
        .unwrap()
        .write_all_at(&pattern(2, 2 * MIB), 0)
        .unwrap();
    sandbox.fails(&["checkpoint", &mountpoint, &image], 32, "No space left on device");
    assert!(fs::metadata(&image).unwrap().len() < (2 * MIB + 8 * PAGE) as u64, "the space must be released");
    assert_eq!(restored(&sandbox, "before", &image), before);
    sandbox.disk("remount,size=5M");
    sandbox.ok(&["checkpoint", &mountpoint, &image]);
    assert_eq!(restored(&sandbox, "after", &image), describe(&mountpoint));
}

#[test]
fn damaged_images_and_wrong_paths_are_refused_before_anything_changes() {
    let sandbox = Sandbox::new("checkpoint-damage");
    let source = sandbox.mount("source", "");
    let target = sandbox.mount("target", "");
    let image = sandbox.path("image");
    let bad = sandbox.path("bad");
    fs::write(format!("{source}/file"), pattern(1, MIB)).unwrap();
    sandbox.ok(&["checkpoint", &source, &image]);
    let good = fs::read(&image).unwrap();
    let untouched = describe(&target);
    let flipped = |offsets: &[usize]| {
        let mut bytes = good.clone();
        for offset in offsets.iter() {
            bytes[*offset] ^= 1;
        }
        bytes
    };
    for (bytes, code, message) in [
        (good[..MIB / 2].to_vec(), 32, "is truncated"),
        (flipped(&[20, PAGE + 20]), 32, "its header has a wrong checksum"),
        (flipped(&[MIB + 2 * PAGE]), 32, "its catalog has a wrong checksum"),
        (b"a thesis".to_vec(), 1, "is not a SciFS image"),
    ] {
        fs::write(&bad, &bytes).unwrap();
        sandbox.fails(&["restore", &bad, &target], code, message);
        sandbox.fails(&["checkpoint", &source, &bad], code, message);
        assert!(fs::read(&bad).unwrap() == bytes);
    }
    fs::write(&bad, flipped(&[MIB])).unwrap();
    sandbox.fails(&["restore", &bad, &target], 32, "block 256 has a wrong checksum");
    sandbox.fails(&["restore", "--verify", &bad], 32, "block 256 has a wrong checksum");
    sandbox.ok(&["checkpoint", "--full", &source, &bad]);
    assert!(sandbox.ok(&["restore", "--verify", &bad]).starts_with("verified 2 inodes and 1.00 MiB"));
    sandbox.fails(&["restore", &sandbox.path("absent"), &target], 32, "No such file");
    sandbox.fails(&["restore", &image, &sandbox.mkdir("plain")], 1, "is not on a SciFS mount");
    sandbox.fails(&["restore", &image, &sandbox.mount("read-only", "ro")], 1, "read-only");
    sandbox.fails(&["checkpoint", &source, &format!("{target}/image")], 1, "would end with its cluster");
    sandbox.fails(&["checkpoint", &format!("{source}/file"), &image], 1, "covers the whole file system");
    assert_eq!(describe(&target), untouched);
}

#[test]
fn a_user_can_neither_save_nor_create_the_files_of_others() {
    let sandbox = Sandbox::new("checkpoint-user");
    let mountpoint = sandbox.mount("root", "");
    let home = sandbox.mkdir("home");
    let scifs = install(&sandbox);
    let secret = format!("{home}/secret");
    let image = format!("{home}/image");
    let socket = format!("{home}/run/user.sock");
    fs::write(format!("{mountpoint}/private"), "secret").unwrap();
    rustix::fs::chmod(format!("{mountpoint}/private"), 0o600.into()).unwrap();
    sandbox.ok(&["checkpoint", &mountpoint, &image]);
    fs::copy(sandbox.status("root")["secret_file"].as_str().unwrap(), &secret).unwrap();
    for path in [&home, &secret, &image] {
        std::os::unix::fs::chown(path, Some(65534), None).unwrap();
    }
    sandbox.fails(&["checkpoint", &mountpoint, &image], 1, "belongs to another user");
    let as_nobody = |arguments: &[&str]| {
        let mut command = Command::new("setpriv");
        command.args(["--reuid=65534", "--regid=65534", "--clear-groups", &scifs]).args(arguments);
        command.env("SCIFS_RUNTIME_DIR", format!("{home}/run")).stdin(Stdio::null());
        command
    };
    let options = format!("name=user,{},secret={secret}", NODE_OPTIONS);
    let _node = ChildGuard(as_nobody(&["node", &sandbox.address("root"), "-o", &options]).spawn().unwrap());
    wait_for("the node", || sandbox.scifs(&["status", &socket]).status.success().then_some(()));
    let root_socket = sandbox.socket("root").display().to_string();
    for (arguments, message) in [
        (&["checkpoint", "user", &image][..], "permission denied to read"),
        (&["restore", &image, "user"], "\"private\" belongs to another user"),
        (&["shutdown", &root_socket], "Permission denied"),
    ] {
        let output = as_nobody(arguments).output().unwrap();
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(message),
            "{output:?}"
        );
    }
}

#[test]
fn a_heap_is_usable_after_its_processes_and_nodes_are_gone() {
    let sandbox = Sandbox::new("checkpoint-heap");
    let program = build(&sandbox, "gcc", "tests/integration/cli/heap.c");
    let image = sandbox.path("image");
    let open = |mountpoint: &str| {
        let mut driver = Driver::start(Command::new(&program));
        driver.number(&format!("open {mountpoint}/heap {}", 32 * MIB));
        driver
    };
    let [first, second] = sandbox.cluster("old", "");
    let mut owner = open(&second);
    let list = owner.number("chain 20000 1000");
    let mutex = owner.number("alloc 256");
    assert_eq!([owner.call(&format!("bind list {list}")), owner.call(&format!("lock {mutex}"))], ["0", "0"]);
    sandbox.ok(&["checkpoint", &first, &image]);

    let target = sandbox.mount("new", "");
    sandbox.ok(&["restore", &image, &target]);
    let mut heir = open(&target);
    let locked = heir.call(&format!("lock {mutex}"));
    assert!(locked.starts_with(&format!("error {} ", libc::EOWNERDEAD)), "{locked}");
    assert_eq!((heir.number("lookup list"), heir.number(&format!("free_chain {list}"))), (list, 20_000));
    // This fits only if the memory of the former node is reused.
    heir.number("chain 20000 1000");
    sandbox.ok(&["heap", "check", &format!("{target}/heap")]);
}
