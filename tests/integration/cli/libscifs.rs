//! Tests of the C API (`scifs.h`) on a two-node cluster.

use std::process::Command;
use std::time::{Duration, Instant};

use scifs_harness::{NODE_OPTIONS, Sandbox, TIMEOUT, assert_success, libraries, wait_for};

use super::programs::{
    Driver, LOCK_READ, LOCK_WRITE, Linkage, NOWAIT, PROT_READ, PROT_READ_WRITE, Pair, compile,
};

/// The result of `scifs_how` for a fast-path mapping.
const FAST: &str = "userfaultfd";

/// Maps the test file read-write in both processes and returns its address.
fn map_on_both(pair: &Pair, programs: &mut [Driver; 2]) -> u64 {
    let [local, remote] = pair.files();
    let [ant, bee] = programs;
    let address = ant.number(&format!("map {local} {PROT_READ_WRITE}"));
    assert_eq!(address, bee.number(&format!("map {remote} {PROT_READ_WRITE}")), "addresses differ");
    address
}

#[test]
fn pointers_into_a_file_are_valid_on_every_node() {
    let pair = Pair::new("lib-address");
    let mut programs = pair.programs();
    let addr = map_on_both(&pair, &mut programs);
    let [ant, bee] = &mut programs;
    assert_eq!(ant.number(&format!("size {addr}")), 64 << 10);
    if rustix::process::geteuid().is_root() {
        assert_eq!(
            (ant.call(&format!("how {addr}")), bee.call(&format!("how {addr}"))),
            (FAST.into(), FAST.into())
        );
    }
    ant.call(&format!("store {} 77", addr + 8192));
    ant.call(&format!("store {addr} {}", addr + 8192));
    let pointer = bee.number(&format!("load {addr}"));
    assert_eq!(bee.number(&format!("load {pointer}")), 77);
    bee.call(&format!("store {pointer} 78"));
    assert_eq!(ant.number(&format!("load {pointer}")), 78);

    // Map part of the file read-only at another address.
    let file = &pair.files()[1];
    let part = bee.call(&format!("map_at {file} {PROT_READ} 0 8192 4096"));
    let (part, length) = part.split_once(' ').unwrap();
    assert_eq!((bee.number(&format!("load {part}")), length), (78, "4096"));
    for request in [format!("unmap {part}"), format!("unmap {addr}")] {
        assert_eq!(bee.call(&request), "0");
    }
    assert_eq!(bee.number(&format!("map {file} {PROT_READ}")), addr, "remapped");
}

#[test]
fn vectored_prefetch_covers_several_mappings() {
    let pair = Pair::new("lib-prefetchv");
    let [mut ant, _] = pair.programs();
    let [first, second] = ["first", "second"].map(|name| {
        std::fs::write(format!("{}/{name}", pair.bee), [1; 64 << 10]).unwrap();
        ant.number(&format!("map {}/{name} {PROT_READ_WRITE}", pair.ant))
    });
    let before = ant.number("received");
    assert_eq!(ant.call(&format!("prefetchv {first} {second} {LOCK_WRITE}")), "0");
    assert_eq!(ant.number("received") - before, 32);
}

#[test]
fn static_library_works_from_cxx() {
    let pair = Pair::new("lib-archive");
    let mut program = Driver::start(Command::new(compile(&pair.sandbox, Linkage::Archive)));
    let addr = program.number(&format!("map {} {PROT_READ_WRITE}", pair.files()[0]));
    assert_eq!(program.call(&format!("add {addr} 10 2")), "0");
    assert_eq!(program.number(&format!("load {addr}")), 20);
    assert_eq!(program.call("fences"), "0");
}

#[test]
fn errors_set_errno_and_suggest_a_fix() {
    let pair = Pair::new("lib-errors");
    let [mut ant, _] = pair.programs();
    let file = &pair.files()[0];
    let dir = &pair.ant;
    std::fs::write(format!("{dir}/empty"), "").unwrap();
    let addr = ant.number(&format!("map {file} {PROT_READ}"));
    for (request, errno, expected) in [
        (format!("map {dir}/none 3"), 2, "scifs create"),
        (format!("map {dir} 3"), 21, "the path of a file"),
        (format!("map {dir}/empty 3"), 22, "set its size first"),
        (format!("map {file} 3"), 17, "unmap it first"),
        (format!("map {file} 4"), 22, "PROT_READ | PROT_WRITE"),
        ("map /etc/passwd 1".into(), 19, "findmnt -t fuse.scifs"),
        (format!("map_at {file} 1 0 100 0"), 22, "multiple of the page size"),
        (format!("map_at {file} 1 0 65536 0"), 6, "extend the file"),
        (format!("map_at {file} 1 {addr} 0 4096"), 17, "map at another address"),
        ("unmap 4096".into(), 22, "0x1000 is not the start of a mapping"),
        (format!("unmap {}", addr + 4096), 22, "is not the start of a mapping"),
        ("size 4096".into(), 22, "is not the start of a mapping"),
        (format!("lock {addr} 8 {LOCK_WRITE}"), 13, "map with PROT_READ | PROT_WRITE"),
        (format!("lock {addr} 0 {LOCK_READ}"), 22, "at least one byte"),
        (format!("lock {addr} 65537 {LOCK_READ}"), 14, "is not within a single mapping"),
        (format!("lock {addr} 8 9"), 22, "SCIFS_READ or SCIFS_WRITE"),
        (format!("unlock {addr} 8 {LOCK_READ}"), 1, "no such lock"),
        (format!("wait {addr} 0 3 0"), 22, "4 or 8 bytes"),
        (format!("prefetch {} 8 0", addr - 4096), 14, "is not within a single mapping"),
        (format!("prefetchv {addr} {} 0", addr + 1), 14, "is not within a single mapping"),
        (format!("prefetchv {addr} {addr} 2"), 22, "SCIFS_READ or SCIFS_WRITE"),
        ("barrier x 0".into(), 22, "at least one party"),
    ] {
        let response = ant.call(&request);
        assert!(response.starts_with(&format!("error {errno} ")), "{request}: {response}");
        assert!(response.contains(expected), "{request}: {response}");
    }
    assert!(ant.call("strerror 12").contains("vm.max_map_count"));
    assert!(ant.call("strerror -5").contains("-5"));
}

/// The daemon must release a file that was registered for a mapping which then failed.
#[test]
fn failed_second_mapping_does_not_leak_the_file() {
    let pair = Pair::new("lib-twice");
    let [mut ant, _] = pair.programs();
    let file = &pair.files()[0];
    let used = || pair.sandbox.status(&pair.ant)["memory"]["segments_bytes"].as_u64().unwrap();
    let before = used();
    let addr = ant.number(&format!("map {file} {PROT_READ_WRITE}"));
    for page in 0..16 {
        assert_eq!(ant.call(&format!("store {} 1", addr + page * 4096)), "0");
    }
    assert!(used() >= before + 16 * 4096);
    assert!(ant.call(&format!("map {file} {PROT_READ_WRITE}")).starts_with("error 17 "));
    assert_eq!(ant.call(&format!("unmap {addr}")), "0");
    std::fs::remove_file(file).unwrap();
    wait_for("the file's memory to be freed", || (used() <= before).then_some(()));
}

#[test]
fn lock_excludes_threads_processes_and_nodes_and_is_released_on_exit() {
    let pair = Pair::new("lib-locks");
    let mut programs = pair.programs();
    let addr = map_on_both(&pair, &mut programs);
    let [mut ant, mut bee] = programs;
    assert_eq!(ant.call(&format!("lock {addr} 8 {LOCK_WRITE}")), "0");
    assert_eq!(ant.number(&format!("thread_lock {addr} 8")), 11, "EAGAIN");
    assert_eq!(ant.number(&format!("thread_lock {} 8", addr + 8)), 0, "disjoint range");
    let refused = bee.call(&format!("lock {addr} 8 {NOWAIT}"));
    assert!(refused.starts_with("error 11 ") && refused.contains("leave SCIFS_NOWAIT out"), "{refused}");
    assert_eq!(ant.number(&format!("fork_unlock {addr} 8 {LOCK_WRITE}")), 1, "EPERM: held by the parent");
    bee.send(&format!("lock {addr} 8 {LOCK_WRITE}"));
    assert!(bee.is_silent(Duration::from_millis(100)));
    assert_eq!(ant.call(&format!("unlock {addr} 8 {LOCK_WRITE}")), "0");
    assert_eq!(bee.recv(), "0", "the waiter acquires the lock");

    assert!(ant.call(&format!("lock {addr} 1 {NOWAIT}")).starts_with("error 11 "));
    bee.kill();
    assert_eq!(ant.call(&format!("lock {addr} 1 {LOCK_READ}")), "0", "released on exit");
    assert_eq!(ant.number(&format!("thread_lock {addr} 8")), 11, "a reader blocks writers");
    assert_eq!(ant.call(&format!("lock {addr} 1 {LOCK_READ}")), "0", "readers share the lock");
}

#[test]
fn lock_protects_a_non_atomic_counter_across_nodes() {
    const ROUNDS: u64 = 50;
    let pair = Pair::new("lib-count");
    let mut programs = pair.programs();
    let addr = map_on_both(&pair, &mut programs);
    for program in &mut programs {
        program.send(&format!("add {addr} {ROUNDS} 2"));
    }
    for program in &mut programs {
        assert_eq!(program.recv(), "0");
    }
    assert_eq!(programs[0].number(&format!("load {addr}")), 4 * ROUNDS);
}

#[test]
fn forked_child_inherits_mappings_and_can_create_its_own() {
    let pair = Pair::new("lib-fork");
    let mut programs = pair.programs();
    let addr = map_on_both(&pair, &mut programs);
    pair.sandbox.ok(&["create", &format!("{}/other", pair.ant), "--size", "4K"]);
    let [ant, bee] = &mut programs;
    ant.call(&format!("store {addr} 5"));
    assert_eq!(ant.call(&format!("fork {addr} 6")), "0 11");
    assert_eq!(bee.number(&format!("load {addr}")), 11);
    assert_eq!(ant.call(&format!("fork_map {}/other 9", pair.ant)), "0");
    let other = bee.number(&format!("map {}/other {PROT_READ}", pair.bee));
    assert_eq!(bee.number(&format!("load {other}")), 9);
    assert_eq!(ant.call(&format!("fork {addr} 1")), "0 12", "second fork");
}

#[test]
fn node_queries_use_the_selected_mount() {
    let pair = Pair::new("lib-node");
    let [mut ant, mut bee] = pair.programs();
    let program = compile(&pair.sandbox, Linkage::Shared);
    let mut named = Command::new(&program);
    named.env("SCIFS_MOUNT", &pair.bee);
    let mut named = Driver::start(named);
    // SCIFS_MOUNT selects the mount, or else a mapped file does. With neither, the result depends on the
    // host's other mounts, so that case is not tested.
    for (program, file) in [(&mut ant, &pair.files()[0]), (&mut bee, &pair.files()[1])] {
        program.number(&format!("map {file} {PROT_READ}"));
        assert_eq!(program.number("nodes"), 2);
    }
    assert_ne!(ant.number("node"), bee.number("node"));
    assert_eq!(named.number("node"), bee.number("node"));
    assert!(ant.call("stats").ends_with(" 2 67108864"), "memory=64M");
    let mut nowhere = Command::new(&program);
    nowhere.env("SCIFS_MOUNT", "/nowhere");
    let message = Driver::start(nowhere).call("node");
    assert!(message.starts_with("error 2 cannot open /nowhere"), "{message}");
}

/// The header must be self-contained and safe to include twice.
#[test]
fn header_compiles_without_warnings_as_c_and_cxx() {
    let sandbox = Sandbox::new("lib-header");
    let include = concat!(env!("CARGO_MANIFEST_DIR"), "/../../bindings/c/include");
    for (compiler, standard, suffix) in
        [("gcc", "c99", "c"), ("gcc", "c23", "c"), ("g++", "c++17", "cc"), ("g++", "c++23", "cc")]
    {
        let source = sandbox.path(&format!("header.{suffix}"));
        std::fs::write(&source, "#include <scifs.h>\n#include <scifs.h>\nint main(void) { return 0; }\n")
            .unwrap();
        let mut compile = Command::new(compiler);
        compile.args(["-Wall", "-Wextra", "-pedantic", "-Werror", "-fsyntax-only", "-I", include]);
        assert_success(&compile.arg(format!("-std={standard}")).arg(&source).output().unwrap(), compiler);
    }
    // Linking libscifs must not interpose `mmap` or any other libc symbol but `msync`.
    let symbols =
        Command::new("nm").args(["-D", "--defined-only"]).arg(libraries().join("libscifs.so")).output();
    let symbols = assert_success(&symbols.unwrap(), "nm");
    let names: Vec<_> = symbols.lines().filter_map(|line| line.split(' ').next_back()).collect();
    assert!(
        names.contains(&"scifs_map")
            && names.iter().all(|name| name.starts_with("scifs_") || *name == "msync"),
        "{names:?}"
    );
}

#[test]
fn futex_waits_and_barriers_work_across_nodes() {
    let pair = Pair::new("lib-wait");
    let mut programs = pair.programs();
    let addr = map_on_both(&pair, &mut programs);
    let [ant, bee] = &mut programs;
    assert!(ant.call(&format!("wait {addr} 5 8 -1")).starts_with("error 11 "), "EAGAIN: value differs");
    assert!(ant.call(&format!("wait {addr} 0 8 1000000")).starts_with("error 110 "), "ETIMEDOUT");
    assert_eq!(bee.call(&format!("notify {addr} 1")), "0", "no waiters");
    for width in [4, 8] {
        ant.send(&format!("wait {addr} 0 {width} -1"));
        assert!(ant.is_silent(Duration::from_millis(50)));
        // Retry until the waiter has been enqueued.
        while bee.number(&format!("notify {addr} 1")) == 0 {}
        assert_eq!(ant.recv(), "0");
    }
    // No lost wakeup: a wait that starts after the store and the notification returns EAGAIN.
    bee.call(&format!("store {} 1", addr + 8));
    bee.call(&format!("notify {} 1", addr + 8));
    assert!(ant.call(&format!("wait {} 0 8 -1", addr + 8)).starts_with("error 11 "));

    for _ in 0..3 {
        ant.send("barrier phase 2");
        assert!(ant.is_silent(Duration::from_millis(50)));
        let one = bee.number("barrier phase 2");
        let other = ant.recv();
        assert_eq!(one + other.parse::<u64>().unwrap(), 1, "exactly one party must get 1");
    }
    let deadline = Instant::now() + TIMEOUT;
    ant.send("barrier disagreed 2");
    assert!(ant.is_silent(Duration::from_millis(50)));
    bee.send("barrier disagreed 3");
    // The second arrival is rejected. On a loaded host that may be ant, which leaves bee waiting for a
    // barrier of three.
    let step = Duration::from_millis(20);
    let (refused, bee_rejected) = loop {
        match (bee.recv_timeout(step), ant.recv_timeout(step)) {
            (Some(message), _) => break (message, true),
            (None, Some(message)) => break (message, false),
            (None, None) => assert!(Instant::now() < deadline, "neither party was rejected"),
        }
    };
    assert!(refused.starts_with("error 22 "), "{refused}");
    if bee_rejected {
        assert_eq!(bee.number("barrier disagreed 2") + ant.recv().parse::<u64>().unwrap(), 1);
    }
}

#[test]
fn other_users_fall_back_to_fuse_with_a_hint() {
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::process::CommandExt;
    const NOBODY: u32 = 65534;
    let pair = Pair::new("lib-user");
    let [local, remote] = pair.files();
    std::fs::set_permissions(&local, std::fs::Permissions::from_mode(0o666)).unwrap();
    // Link libscifs statically, because the other user may be unable to read the build directory.
    let program = compile(&pair.sandbox, Linkage::Archive);
    let mut user = Command::new(&program);
    if rustix::process::geteuid().is_root() {
        user.uid(NOBODY).gid(NOBODY);
    }
    let mut user = Driver::start(user);
    let mut other = Driver::start(Command::new(&program));
    let addr = user.number(&format!("map {local} {PROT_READ_WRITE}"));
    other.number(&format!("map {remote} {PROT_READ_WRITE}"));
    let how = user.call(&format!("how {addr}"));
    assert!(how.contains("group scifs") && how.contains("fast_path_users=@GROUP"), "{how}");
    for round in 1..10 {
        user.call(&format!("store {addr} {round}"));
        assert_eq!(other.number(&format!("load {addr}")), round);
        assert_eq!(user.call(&format!("fork {addr} 100")), format!("0 {}", round + 100));
    }
    std::fs::set_permissions(&local, std::fs::Permissions::from_mode(0o644)).unwrap();
    if rustix::process::geteuid().is_root() {
        user.call(&format!("unmap {addr}"));
        assert!(user.call(&format!("map {local} {PROT_READ_WRITE}")).starts_with("error 13 "));
        assert_eq!(user.number(&format!("map {local} {PROT_READ}")), addr);
        assert!(user.call(&format!("how {addr}")).contains("requires write permission"));
        other.call(&format!("store {addr} 5"));
        assert_eq!(user.number(&format!("load {addr}")), 5);
    }
}

/// userfaultfd fork events require CAP_SYS_PTRACE, which a non-root daemon lacks.
#[test]
fn forked_children_share_mappings_without_fork_events() {
    let sandbox = Sandbox::new("lib-no-ptrace");
    let mountpoint = sandbox.mkdir("ant");
    let mut mount = Command::new("setpriv");
    mount.args([
        "--bounding-set",
        "-sys_ptrace",
        "--inh-caps",
        "-sys_ptrace",
        scifs_harness::scifs_program(),
        &mountpoint,
    ]);
    mount.args(["-o", &format!("name=ant,{NODE_OPTIONS}")]).env("SCIFS_RUNTIME_DIR", sandbox.runtime());
    assert_success(&mount.output().unwrap(), "mount without CAP_SYS_PTRACE");
    let file = format!("{mountpoint}/file");
    sandbox.ok(&["create", &file, "--size", "64K"]);
    let program = compile(&sandbox, Linkage::Shared);
    let mut one = Driver::start(Command::new(&program));
    let mut other = Driver::start(Command::new(&program));
    let addr = one.number(&format!("map {file} {PROT_READ_WRITE}"));
    assert_eq!(one.call(&format!("how {addr}")), FAST);
    other.number(&format!("map {file} {PROT_READ_WRITE}"));
    other.call(&format!("store {addr} 5"));
    assert_eq!(one.call(&format!("fork {addr} 6")), "0 11");
    assert_eq!(other.number(&format!("load {addr}")), 11);

    // Unlike libscifs, the preload library falls back to the FUSE path in this case, unless the user opts in.
    let plain = compile(&sandbox, Linkage::Plain);
    let mut exec = sandbox.command(&["exec", "-v", plain.to_str().unwrap()]);
    let log = sandbox.path("log");
    let mut driver = Driver::start({
        exec.stderr(std::fs::File::create(&log).unwrap());
        exec
    });
    let remote = driver.number(&format!("mmap {file} 2 3 1 65536 0 0"));
    assert_eq!(driver.call(&format!("fork {remote} 1")), "0 12");
    let message = std::fs::read_to_string(&log).unwrap();
    assert!(message.contains("by the kernel, since the daemon lacks CAP_SYS_PTRACE"), "{message}");

    // The runtime of a static program sees all of its forks, and so needs no consent.
    let program = compile(&sandbox, Linkage::Static);
    let mut driver = Driver::start(sandbox.command(&["exec", program.to_str().unwrap()]));
    let address = driver.mmap_fast(&file);
    assert_eq!(driver.call(&format!("fork {address} 1")), "0 13");
    assert_eq!(other.number(&format!("load {addr}")), 13);
}

#[test]
fn board_examples_in_three_languages_lock_and_wait_for_each_other() {
    let pair = Pair::new("board");
    let c = Command::new(super::heap::build(&pair.sandbox, "gcc", "examples/libscifs/board.c"));
    let mut python = Command::new("python3");
    python.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/libscifs/board.py"));
    python.env("LIBSCIFS", libraries().join("libscifs.so"));
    let rust = Command::new(libraries().join("examples/board"));
    std::thread::scope(|scope| {
        for (rank, mut player) in [c, python, rust].into_iter().enumerate() {
            player.args([&pair.files()[rank % 2], &rank.to_string(), "3", "player"]);
            scope.spawn(move || {
                let output = assert_success(&player.output().unwrap(), "board");
                assert!(output.contains("3 entries") && output.contains("add up to 523776"), "{output}");
            });
        }
    });
}
