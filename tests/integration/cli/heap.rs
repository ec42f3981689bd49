//! Tests of the heap, the synchronization objects of `scifs.h` and `scifs heap`, on real mounts.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use scifs_harness::{Sandbox, assert_success, libraries, signal, wait_for};
use serde_json::Value;

use super::programs::{Driver, Pair};

const MIB: u64 = 1 << 20;
const MILLISECOND: u64 = 1_000_000;
const FOREVER: i64 = -1;

pub(super) fn build(sandbox: &Sandbox, compiler: &str, source: &str) -> PathBuf {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
    let program = sandbox.dir.join("program");
    let mut command = Command::new(compiler);
    command
        .args(["-Wall", "-Wextra", "-Werror", "-pthread", &format!("{root}/{source}"), "-o"])
        .arg(&program);
    command.arg(format!("-I{root}/bindings/c/include")).arg("-L").arg(libraries()).arg("-lscifs");
    assert_success(&command.arg(format!("-Wl,-rpath,{}", libraries().display())).output().unwrap(), source);
    program
}

/// Two nodes with a heap of 32 MiB.
struct Fixture {
    pair: Pair,
    program: PathBuf,
}

impl Fixture {
    fn new(test: &str) -> Self {
        let pair = Pair::new(test);
        Self { program: build(&pair.sandbox, "gcc", "tests/integration/cli/heap.c"), pair }
    }

    fn path(&self, node: usize) -> String {
        format!("{}/heap", [&self.pair.ant, &self.pair.bee][node])
    }

    fn start(&self) -> Driver {
        Driver::start(Command::new(&self.program))
    }

    fn open(&self, node: usize) -> Driver {
        let mut driver = self.start();
        driver.number(&format!("open {} {}", self.path(node), 32 * MIB));
        driver
    }

    /// Returns a process on each node, and the address of zeroed synchronization objects.
    fn with_objects(&self) -> (Driver, Driver, u64) {
        let mut ant = self.open(0);
        let bee = self.open(1);
        let shared = ant.number("alloc 256");
        (ant, bee, shared)
    }

    fn heap(&self, command: &str) -> Value {
        serde_json::from_str(&self.pair.sandbox.ok(&["heap", command, &self.path(1), "--json"])).unwrap()
    }

    fn page_bytes(&self) -> u64 {
        let used = |node| self.pair.sandbox.status(node)["memory"]["segments_bytes"].as_u64().unwrap();
        used(&self.pair.ant) + used(&self.pair.bee)
    }
}

#[track_caller]
fn ok(driver: &mut Driver, request: &str) {
    assert_eq!(driver.call(request), "0", "{request}");
}

#[track_caller]
pub(super) fn assert_error(response: &str, errno: i32, text: &str) {
    assert!(response.starts_with(&format!("error {errno} ")) && response.contains(text), "{response}");
}

#[test]
fn objects_outlive_their_process_and_are_freed_from_any_node() {
    let fixture = Fixture::new("heap-share");
    // The processes race to create the heap.
    let mut drivers = [0, 1, 0, 1].map(|node| {
        let mut driver = fixture.start();
        driver.send(&format!("open {} {}", fixture.path(node), 32 * MIB));
        driver
    });
    let address = drivers[0].recv();
    for driver in drivers[1..].iter_mut() {
        assert_eq!(driver.recv(), address);
    }
    let [mut ant, mut bee, others @ ..] = drivers;
    drop(others);
    assert_eq!(ant.call(&format!("open {} 0", fixture.path(0))), address);
    let list = ant.number("chain 20000 1000");
    ok(&mut ant, &format!("bind list {list}"));
    assert_error(&bee.call(&format!("bind_new list {list}")), libc::EEXIST, "already bound");
    ok(&mut ant, "close");
    ok(&mut ant, "close");
    assert_error(&ant.call("alloc 1"), libc::EINVAL, "not open in this process");

    let stat = fixture.heap("stat");
    assert_eq!((&stat["objects"], &stat["names"][0]), (&20_000.into(), &"list".into()), "{stat}");
    assert!(fixture.pair.sandbox.ok(&["heap", "stat", &fixture.path(0)]).contains("names: 1 \"list\""));
    assert!(fixture.page_bytes() > 18 * MIB);
    assert_eq!(bee.number("lookup list"), list);
    assert_eq!(bee.number(&format!("free_chain {list}")), 20_000);
    ok(&mut bee, "trim");
    // What was read ahead beyond the last object stays, up to the end of its huge folio.
    wait_for("the memory to be returned", || (fixture.page_bytes() < 5 * MIB).then_some(()));
    assert_eq!(fixture.heap("check")["ok"], true);
    // A process that has closed the heap does not keep the mount busy.
    wait_for("the unmount", || {
        fixture.pair.sandbox.scifs(&["umount", &fixture.pair.ant]).status.success().then_some(())
    });
}

#[test]
fn forked_child_allocates_separately_and_inherits_no_lock() {
    let fixture = Fixture::new("heap-fork");
    let (mut ant, _, shared) = fixture.with_objects();
    let before = ant.number("chain 10 64");
    ok(&mut ant, "child list");
    let after = ant.number("chain 100 64");
    let list = ant.number("lookup list");
    assert_eq!([before, list, after].map(|chain| ant.number(&format!("free_chain {chain}"))), [10, 100, 100]);
    ok(&mut ant, &format!("lock {shared}"));
    assert_eq!(ant.number(&format!("child unlock {shared}")), libc::EPERM as u64);
    ok(&mut ant, &format!("unlock {shared}"));
    ok(&mut ant, &format!("child lock {shared}"));
    assert_error(&ant.call(&format!("lock {shared}")), libc::EOWNERDEAD, "previous owner died");
}

#[test]
fn misuse_gets_clear_errors_and_damages_nothing() {
    let fixture = Fixture::new("heap-errors");
    let (mut ant, mut bee, object) = fixture.with_objects();
    ok(&mut ant, &format!("free {object}"));
    assert_error(&bee.call(&format!("free {object}")), libc::EINVAL, "double free");
    assert_error(&bee.call("free_local"), libc::EINVAL, "was not allocated from this heap");
    assert_error(&bee.call("lookup nothing"), libc::ENOENT, "\"nothing\" is not bound");
    assert_error(&bee.call("unmap"), libc::EINVAL, "scifs_heap_close");
    assert_error(&bee.call("bind"), libc::EINVAL, "1 to 4096 bytes");
    let all = bee.number("chain 1000 100000");
    assert_error(&bee.call("alloc 100000"), libc::ENOMEM, "no room for 100000 more bytes");
    assert!(ant.number(&format!("free_chain {all}")) > 200);
    bee.number(&format!("alloc {}", 20 * MIB));
    assert_eq!(fixture.heap("check")["ok"], true);

    let dir = &fixture.pair.ant;
    let mut other = fixture.start();
    let mut header = [0; 4096];
    std::fs::File::open(fixture.path(0)).unwrap().read_exact_at(&mut header, 0).unwrap();
    std::fs::write(format!("{dir}/short"), header).unwrap();
    let copy = std::fs::File::create(format!("{dir}/copy")).unwrap();
    copy.set_len(32 * MIB).and_then(|()| copy.write_all_at(&header, 0)).unwrap();
    header[8] = 99;
    std::fs::write(format!("{dir}/future"), header).unwrap();
    std::fs::write(format!("{dir}/text"), "precious").unwrap();
    let elsewhere = fixture.pair.sandbox.path("elsewhere");
    for (path, size, errno, text) in [
        (format!("{dir}/text"), MIB, libc::EINVAL, "is not a SciFS heap"),
        (format!("{dir}/file"), MIB, libc::EINVAL, "is not a SciFS heap"),
        (format!("{dir}/future"), MIB, libc::EPROTO, "format version 99"),
        (format!("{dir}/short"), MIB, libc::EUCLEAN, "truncated"),
        (format!("{dir}/copy"), MIB, libc::EUCLEAN, "a copy of a heap"),
        (format!("{dir}/new"), 100, libc::EINVAL, "choose a size from 1 MiB"),
        (format!("{dir}/new"), 0, libc::ENOENT, "there is no heap at"),
        (dir.clone(), MIB, libc::EISDIR, "is a directory"),
        (elsewhere.clone(), MIB, libc::ENODEV, "not on a SciFS mount"),
    ] {
        assert_error(&other.call(&format!("open {path} {size}")), errno, text);
        let output = fixture.pair.sandbox.scifs(&["heap", "check", &path]);
        assert!(!output.status.success() && output.stderr.starts_with(b"scifs: "), "{path}: {output:?}");
    }
    assert_eq!(std::fs::read_to_string(format!("{dir}/text")).unwrap(), "precious");
    assert!(![format!("{dir}/new"), elsewhere].iter().any(|path| std::fs::exists(path).unwrap()));
}

#[test]
fn check_reports_overwritten_metadata() {
    let fixture = Fixture::new("heap-damage");
    let (mut ant, _, object) = fixture.with_objects();
    ok(&mut ant, &format!("bind name {object}"));
    let base = ant.number(&format!("open {} 0", fixture.path(0)));
    // The address of the array of names.
    ant.number(&format!("smash {} 8", base + 0x2008));
    let output = fixture.pair.sandbox.scifs(&["heap", "check", &fixture.path(1), "--json"]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((output.status.code(), &report["ok"]), (Some(32), &false.into()), "{report}");
    assert_error(&ant.call("lookup name"), libc::EUCLEAN, "the heap is corrupt");
}

#[test]
fn standard_containers_are_shared_between_nodes() {
    let pair = Pair::new("heap-cxx");
    let program = build(&pair.sandbox, "g++", "examples/heap/index.cpp");
    let run = |dir: &str, arguments: &[&str]| {
        assert_success(
            &Command::new(&program).arg(format!("{dir}/heap")).args(arguments).output().unwrap(),
            "index",
        )
    };
    let [first, second] = ["first", "second"].map(|name| pair.sandbox.path(name));
    std::fs::write(&first, "coherent distributed shared memory\n".repeat(500)).unwrap();
    std::fs::write(&second, "a word-that-is-too-long-for-the-string-itself\nshared\n").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| run(&pair.ant, &["add", &first]));
        run(&pair.bee, &["add", &second]);
    });
    assert_eq!(run(&pair.bee, &["find", "shared"]).lines().count(), 501);
    assert_eq!(
        run(&pair.ant, &["find", "word-that-is-too-long-for-the-string-itself"]),
        format!("{second}:1\n")
    );
}

#[test]
fn typed_objects_outlive_their_process_until_they_are_unreachable() {
    let pair = Pair::new("heap-journal");
    let run = |dir: &str, arguments: &[&str]| {
        let mut journal = Command::new(libraries().join("examples/journal"));
        assert_success(&journal.arg(format!("{dir}/heap")).args(arguments).output().unwrap(), "journal")
    };
    run(&pair.ant, &["one", "two"]);
    assert_eq!(run(&pair.bee, &["three"]), "three\ntwo\none\n");
    // Three entries, and the unused list head that each of the last two runs allocated.
    assert_eq!(run(&pair.ant, &["--clear"]), "freed 5 objects\n");
}

#[test]
fn locks_exclude_threads_on_both_nodes_and_conditions_wake_them() {
    let fixture = Fixture::new("sync-count");
    let (mut ant, mut bee, shared) = fixture.with_objects();
    for requests in [["count", "count"], ["produce", "consume"]] {
        ant.send(&format!("{} {shared} 400", requests[0]));
        ok(&mut bee, &format!("{} {shared} 400", requests[1]));
        assert_eq!(ant.recv(), "0");
    }
    assert_eq!(bee.call(&format!("counters {shared}")), "1600 400");
}

#[test]
fn uncontended_locking_and_allocation_make_no_system_call() {
    let fixture = Fixture::new("sync-strict");
    let (mut ant, _, shared) = fixture.with_objects();
    ok(&mut ant, &format!("child strict {shared}"));
}

#[test]
fn a_node_that_relocks_at_once_does_not_starve_the_other() {
    let fixture = Fixture::new("sync-starve");
    let (mut ant, mut bee, shared) = fixture.with_objects();
    ok(&mut ant, &format!("hog {shared} 20"));
    for _ in 0..20 {
        ok(&mut bee, &format!("visit {shared}"));
    }
    assert_eq!(ant.recv(), "0");
}

#[test]
fn try_and_timed_forms_and_misuse_return_error_numbers() {
    let fixture = Fixture::new("sync-errors");
    let (mut ant, mut bee, shared) = fixture.with_objects();
    ok(&mut ant, &format!("lock {shared}"));
    // Closing all descriptors must not make the owner look dead.
    ok(&mut ant, "close_all");
    assert_error(&bee.call(&format!("trylock {shared}")), libc::EBUSY, "the lock is held");
    assert_error(
        &bee.call(&format!("timedlock {shared} {}", 200 * MILLISECOND)),
        libc::ETIMEDOUT,
        "timed out",
    );
    assert_error(&bee.call(&format!("unlock {shared}")), libc::EPERM, "does not hold");
    assert_error(&ant.call(&format!("lock {shared}")), libc::EDEADLK, "already holds");
    assert_error(&ant.call(&format!("timedwait {shared} {MILLISECOND}")), libc::ETIMEDOUT, "timed out");
    ok(&mut ant, &format!("unlock {shared}"));
    assert_error(&ant.call("lock_local"), libc::EFAULT, "not within a single mapping");
    assert_error(&ant.call("lock 0"), libc::EINVAL, "null or not aligned");
    assert_error(&ant.call(&format!("lock {}", shared + 4)), libc::EINVAL, "null or not aligned");
}

#[test]
fn the_next_locker_is_told_when_a_thread_or_process_dies() {
    let fixture = Fixture::new("sync-death");
    let (mut ant, mut bee, shared) = fixture.with_objects();
    let recover = |driver: &mut Driver| {
        assert_error(&driver.recv(), libc::EOWNERDEAD, "previous owner died");
        for verb in ["unlock", "lock", "unlock"].iter() {
            ok(driver, &format!("{verb} {shared}"));
        }
    };
    ok(&mut ant, &format!("thread_lock {shared}"));
    bee.send(&format!("trylock {shared}"));
    recover(&mut bee);
    ok(&mut ant, &format!("lock {shared}"));
    bee.send(&format!("lock {shared}"));
    assert!(bee.is_silent(Duration::from_millis(200)));
    ant.kill();
    recover(&mut bee);
}

#[test]
fn the_next_locker_is_told_when_a_node_dies() {
    let mut fixture = Fixture::new("sync-node");
    let sandbox = &fixture.pair.sandbox;
    // The other two nodes keep a majority.
    fixture.pair.bee = sandbox.join("cat", "ant", "");
    let (mut ant, mut cat, shared) = fixture.with_objects();
    ok(&mut cat, &format!("lock {shared}"));
    assert_error(&ant.call(&format!("trylock {shared}")), libc::EBUSY, "the lock is held");
    ant.send(&format!("lock {shared}"));
    signal(fixture.pair.sandbox.pid("cat").unwrap(), Signal::KILL);
    let locked = fixture.pair.sandbox.expel_during("cat", || ant.recv());
    assert_error(&locked, libc::EOWNERDEAD, "previous owner died");
}

#[test]
fn a_process_on_an_expelled_node_loses_its_lock_and_can_reopen_the_heap() {
    let mut fixture = Fixture::new("sync-expelled");
    let sandbox = &fixture.pair.sandbox;
    fixture.pair.bee = sandbox.join("cat", "ant", "");
    let (mut ant, mut cat, shared) = fixture.with_objects();
    cat.number("alloc 1");
    ok(&mut cat, &format!("lock {shared}"));
    assert_error(&ant.call(&format!("trylock {shared}")), libc::EBUSY, "the lock is held");
    let daemon = fixture.pair.sandbox.pid("cat").unwrap();
    signal(daemon, Signal::STOP);
    let lock = format!("timedlock {shared} {}", 50_000 * MILLISECOND);
    let locked = fixture.pair.sandbox.expel_during("cat", || ant.call(&lock));
    signal(daemon, Signal::CONT);
    assert_error(&locked, libc::EOWNERDEAD, "previous owner died");
    let has_rejoined =
        || fixture.pair.sandbox.members("ant") == 3 && std::fs::metadata(fixture.path(1)).is_ok();
    wait_for("the node to rejoin", || has_rejoined().then_some(()));
    ok(&mut cat, "close");
    cat.number(&format!("open {} 0", fixture.path(1)));
    assert_error(&cat.call(&format!("unlock {shared}")), libc::EPERM, "does not hold");
    ok(&mut ant, &format!("unlock {shared}"));
    ok(&mut cat, &format!("lock {shared}"));
    assert_error(&ant.call(&format!("trylock {shared}")), libc::EBUSY, "the lock is held");
}

#[test]
fn rwlock_admits_any_number_of_readers_and_survives_their_death() {
    let fixture = Fixture::new("sync-readers");
    let (mut ant, mut bee, shared) = fixture.with_objects();
    let mut readers: Vec<_> = (0..16).map(|index| fixture.open(index % 2)).collect();
    for reader in &mut readers {
        for verb in ["rdlock", "rdlock", "rwunlock"].iter() {
            ok(reader, &format!("{verb} {shared} {FOREVER}"));
        }
    }
    // The last reader found no free slot.
    readers.drain(..15).for_each(Driver::kill);
    assert_error(&ant.call(&format!("wrlock {shared} {}", 2000 * MILLISECOND)), libc::ETIMEDOUT, "timed out");
    drop(readers);
    ok(&mut ant, &format!("wrlock {shared} {FOREVER}"));
    ant.kill();
    for verb in ["rdlock", "wrlock"] {
        assert_error(
            &bee.call(&format!("{verb} {shared} {FOREVER}")),
            libc::EOWNERDEAD,
            "previous owner died",
        );
        ok(&mut bee, &format!("rwunlock {shared}"));
    }
    ok(&mut bee, &format!("rdlock {shared} {FOREVER}"));
}
