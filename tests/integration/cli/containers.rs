//! Tests of processes that attach from other namespaces. These tests require root.

use std::process::Command;

use scifs_harness::{NODE_OPTIONS, Sandbox, assert_success};

use super::programs::{Driver, Linkage, PROT_READ_WRITE, Pair, assert_shared, command, compile, install};
use crate::mount::process::{EAGAIN, Process};

/// Binds an abstract name, and reports the first connection.
const IMPOSTOR: &str = "
import socket, sys
listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
listener.bind('\\0' + sys.argv[1])
listener.listen()
print('listening', flush=True)
sys.stdin.readline()
listener.setblocking(False)
try:
    print(listener.accept(), flush=True)
except BlockingIOError:
    print('no connection', flush=True)
";

/// Runs a command in new network, mount and PID namespaces. Its only SciFS mount is `directory`, bound
/// to `target`.
fn in_container(directory: &str, target: &str, line: &str) -> Command {
    let mut unshare = command("unshare --net --mount --pid --kill-child --mount-proc sh -ec");
    unshare.arg(format!(
        "mount --bind {directory} {target}
        findmnt -rn -t fuse.scifs -o TARGET | grep -vx {target} | xargs umount -lc 2>/dev/null || true
        exec {line}"
    ));
    unshare
}

/// Returns the command line of a driver under `scifs exec`.
fn preloaded(sandbox: &Sandbox) -> String {
    format!("{} exec {}", install(sandbox), compile(sandbox, Linkage::Plain).display())
}

#[test]
fn processes_in_containers_use_the_fast_path() {
    let pair = Pair::new("container");
    let directory = format!("{}/volume", pair.ant);
    let target = pair.sandbox.mkdir("target");
    std::fs::create_dir(&directory).unwrap();
    let outside = format!("{directory}/file");
    let inside = format!("{target}/file");
    pair.sandbox.ok(&["create", &outside, "--size", "64K"]);
    let plain = preloaded(&pair.sandbox);
    let linked = compile(&pair.sandbox, Linkage::Archive);
    let mut remote = Driver::start(command(&plain));
    let there = remote.mmap_fast(&format!("{}/volume/file", pair.bee));
    for (line, uses_libscifs) in [(plain.as_str(), false), (linked.to_str().unwrap(), true)] {
        for (container, file) in [
            (command(&format!("unshare --net {line}")), &outside),
            (in_container(&directory, &target, line), &inside),
            (in_container(&directory, &target, &format!("unshare --map-root-user --net {line}")), &inside),
        ] {
            let mut driver = Driver::start(container);
            // A child attaches again for a mapping of its own.
            for _generation in 0..2 {
                let here = match uses_libscifs {
                    true => driver.number(&format!("map_at {file} {PROT_READ_WRITE} 0 0 0")),
                    false => driver.mmap_fast(file),
                };
                assert_eq!(driver.call("descend"), "0");
                assert_eq!(driver.call(&format!("backing {here}")), "rw-s fast");
                assert_shared((&mut driver, here), (&mut remote, there));
            }
        }
    }
}

#[test]
fn msync_and_munmap_work_on_a_bind_mounted_file_and_keep_its_locks() {
    let pair = Pair::new("container-file");
    let line = preloaded(&pair.sandbox);
    let target = pair.sandbox.path("target");
    std::fs::write(&target, "").unwrap();
    for model in ["strict", "lazy"] {
        let file = format!("{}/{model}", pair.ant);
        pair.sandbox.ok(&["create", &file, "--size", "64K", "--consistency", model]);
        let mut remote = Process::start(pair.bee.as_ref());
        remote.open(model);
        let mut driver = Driver::start(in_container(&file, &target, &line));
        let here = driver.mmap_fast(&target);
        assert_eq!(driver.call(&format!("lockf {target}")), "0");
        let calls = [
            format!("msync {here} 65536 {}", libc::MS_SYNC),
            format!("msync {here} 65536 {}", libc::MS_ASYNC),
            format!("munmap {here} 65536"),
        ];
        for (value, call) in (1..).zip(calls) {
            driver.call(&format!("store {here} {value}"));
            assert_eq!(driver.call(&call), "0", "{model}: {call}");
            assert_eq!(remote.run(&format!("pread {model} 0")), value.to_string(), "{model}: {call}");
            assert_eq!(remote.try_run(&format!("lock {model} posix try write 0 1")), EAGAIN);
        }
    }
}

/// The daemon finds the new pages in `/proc`, for which it must translate the child's TID (Linux 6.11).
#[test]
fn a_forked_child_in_a_container_can_grow_a_mapping() {
    let pair = Pair::new("container-mremap");
    let line = preloaded(&pair.sandbox);
    let target = pair.sandbox.mkdir("target");
    let mut remote = Driver::start(command(&line));
    let there = remote.mmap_fast(&pair.files()[1]);
    let mut driver = Driver::start(in_container(&pair.ant, &target, &line));
    let small = driver.number(&format!("mmap {target}/file 2 3 1 4096 0 0"));
    assert_eq!(driver.call("descend"), "0");
    let here = driver.number(&format!("mremap {small} 4096 65536 0x10000000"));
    assert_eq!(driver.call(&format!("backing {here}")), "rw-s fast");
    assert_shared((&mut driver, here + 40960), (&mut remote, there + 40960));
}

#[test]
fn a_process_never_connects_to_the_daemons_name_in_another_namespace() {
    let sandbox = Sandbox::new("impostor");
    let linked = compile(&sandbox, Linkage::Shared);
    // Without CAP_SYS_PTRACE, the daemon cannot take a socket from a process that has it.
    for (name, privileges, expected) in [
        ("ant", "", "userfaultfd"),
        ("bee", "--bounding-set -sys_ptrace", "the kernel, since the daemon is in another network namespace"),
    ] {
        let mountpoint = sandbox.mkdir(name);
        let scifs = scifs_harness::scifs_program();
        let mut mount = command(&format!("setpriv {privileges}"));
        mount.args([scifs, &mountpoint, "-o", &format!("name={name},{NODE_OPTIONS}")]);
        assert_success(&mount.env("SCIFS_RUNTIME_DIR", sandbox.runtime()).output().unwrap(), "mount");
        let mut process = Process::start(mountpoint.as_ref());
        process.open("file");
        process.run("truncate file 4096");

        let mut impostor = command("unshare --net python3 -c");
        impostor.args([IMPOSTOR, &process.run("server file")]);
        let mut impostor = Driver::start(impostor);
        assert_eq!(impostor.recv(), "listening");
        let mut victim = command(&format!("nsenter --net --target {}", impostor.pid()));
        victim.arg(&linked);
        let mut victim = Driver::start(victim);
        let address = victim.number(&format!("map {mountpoint}/file {PROT_READ_WRITE}"));
        let how = victim.call(&format!("how {address}"));
        assert!(how.starts_with(expected), "{how}");
        assert_eq!(victim.call(&format!("fork {address} 3")), "0 3");
        assert_eq!(impostor.call("report"), "no connection");
    }
}
