//! Reading files into shared mappings under `scifs exec`.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use scifs_harness::{Cluster, Sandbox, assert_success, wait_for};

use super::programs::Driver;

/// The ways in which `loading.cpp` can read.
const WAYS: [&str; 17] = [
    "read",
    "__read_chk",
    "pread",
    "pread64",
    "__pread_chk",
    "__pread64_chk",
    "readv",
    "preadv",
    "preadv64",
    "preadv2",
    "preadv64v2",
    "fread",
    "fread_unlocked",
    "__fread_chk",
    "__fread_unlocked_chk",
    "small freads",
    "ifstream",
];

/// Where the loaded range starts, in the input and in the array. That is within a page.
const OFFSET: usize = 1000;

fn compile_loader(sandbox: &Sandbox) -> String {
    let program = sandbox.path("loading");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/cli/loading.cpp");
    let mut compile = Command::new("g++");
    compile.args(["-Wall", "-Wextra", "-Werror", "-std=c++23", "-o", &program, source]);
    assert_success(&compile.output().unwrap(), "g++");
    program
}

/// Creates an array on the first node, and starts a loader that is ready to read `bytes` into it.
fn start_loader(cluster: &Cluster, program: &str, way: &str, input: &Path, bytes: usize) -> Driver {
    cluster.open(0, way).set_len((OFFSET + bytes) as u64).unwrap();
    let mut command = cluster.sandbox().command(&["exec", program, way]);
    command.arg(input).arg(cluster.path(0, way)).args([OFFSET.to_string(), bytes.to_string()]);
    let mut loader = Driver::start(command);
    assert_eq!(loader.recv(), "ready");
    loader
}

/// Returns data without zeros, whose period divides no page.
fn pattern(bytes: usize) -> Vec<u8> {
    (1..=251).cycle().take(bytes).collect()
}

#[test]
fn read_loses_nothing_if_another_node_takes_its_destination_meanwhile() {
    const BYTES: usize = 100_000;
    let cluster = Cluster::new(2);
    // The input is in a cluster of its own. Stopping that holds up a read after the kernel has pinned its
    // pages.
    let source = Cluster::with_options(1, "memory=128M,failure_timeout_ms=60000");
    let input = pattern(OFFSET + BYTES);
    fs::write(source.path(0, "input"), &input).unwrap();
    let program = compile_loader(cluster.sandbox());
    let mut lossy_ways = Vec::new();
    for way in WAYS {
        let mut loader = start_loader(&cluster, &program, way, &source.path(0, "input"), BYTES);
        source.signal(0, Signal::STOP);
        loader.send("go");
        wait_for("the loader to wait for FUSE", || {
            let function = fs::read_to_string(format!("/proc/{}/wchan", loader.pid())).unwrap();
            (function.contains("request_wait_answer") || function.contains("fuse")).then_some(())
        });
        // Writing the same bytes again moves every page to the other node.
        let contents = fs::read(cluster.path(1, way)).unwrap();
        cluster.open(1, way).write_all_at(&contents, 0).unwrap();
        source.signal(0, Signal::CONT);
        assert_eq!(loader.recv(), BYTES.to_string(), "{way}");
        if fs::read(cluster.path(1, way)).unwrap()[OFFSET..] != input[OFFSET..] {
            lossy_ways.push(way);
        }
    }
    assert!(lossy_ways.is_empty(), "these have lost data: {lossy_ways:?}");
}

#[test]
fn read_that_exceeds_the_bounce_buffer_stops_exactly_at_the_end_of_the_file() {
    const BYTES: usize = (17 << 20) + 8;
    const MISSING: usize = 10_000;
    let cluster = Cluster::new(1);
    let input = pattern(OFFSET + BYTES);
    let path = cluster.sandbox().file("input", &input, 0o600);
    let expected = [&[0; OFFSET], &input[OFFSET..], &[0; MISSING]].concat();
    let program = compile_loader(cluster.sandbox());
    for way in ["read", "pread", "preadv", "preadv2", "fread"] {
        let mut loader = start_loader(&cluster, &program, way, path.as_ref(), BYTES + MISSING);
        assert_eq!(loader.call("go"), BYTES.to_string(), "{way}");
        assert!(fs::read(cluster.path(0, way)).unwrap() == expected, "{way}");
        fs::remove_file(cluster.path(0, way)).unwrap();
    }
}
