//! Heaps and other files that roll back consistently: after a crash, they are in a state that existed and is
//! no older than their last sync. A heap that is damaged all the same says so.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use rustix::fs::{FallocateFlags, XattrFlags, fallocate, setxattr};
use rustix::process::Signal;
use scifs_harness::files::pattern;
use scifs_harness::{Cluster, assert_success, wait_for};
use serde_json::Value;

use super::heap::build;
use super::programs::Driver;
use crate::mount::map::store_unflushed;

const MIB: usize = 1 << 20;
const OPTIONS: &str = "memory=128M,replicas=2";
const ON_SYNC_ONLY: &str = "rollback=consistent,replicate_ms=3600000";

/// Waits until the `live` nodes are the only members, and would survive another crash.
fn wait_until_repaired(cluster: &Cluster, live: &[usize]) {
    wait_for_members(cluster, live);
    wait_for("the replicas", || {
        let status = cluster.status(live[0]);
        (status["voters_settled"] == true && status["replication"]["under_replicated_files"] == 0)
            .then_some(())
    });
}

fn wait_for_members(cluster: &Cluster, live: &[usize]) {
    for &node in live {
        wait_for("the view", || {
            (cluster.status(node)["members"].as_array()?.len() == live.len()).then_some(())
        });
    }
}

fn stat(cluster: &Cluster, node: usize, name: &str) -> Value {
    let path = cluster.path(node, name);
    serde_json::from_str(&cluster.sandbox().ok(&["stat", path.to_str().unwrap(), "--json"])).unwrap()
}

#[track_caller]
fn assert_contents(cluster: &Cluster, node: usize, expected: &[u8]) {
    let found = fs::read(cluster.path(node, "file")).unwrap();
    assert!(
        found == expected,
        "the file has {} bytes and differs from the {} expected",
        found.len(),
        expected.len()
    );
}

/// One of the workloads of `crashes.c`, on three nodes.
struct Workload {
    name: &'static str,
    cluster: Cluster,
    options: String,
    program: PathBuf,
    live: Vec<usize>,
}

impl Workload {
    fn new(name: &'static str, options: &str) -> Self {
        let options = format!("{OPTIONS},replicate_ms=100,{options}");
        let cluster = Cluster::with_options(3, &options);
        let program = build(cluster.sandbox(), "gcc", "tests/integration/cli/crashes.c");
        let workload = Self { name, cluster, options, program, live: vec![0, 1, 2] };
        // This creates the file.
        workload.check();
        workload
    }

    fn command(&self, action: &str, node: usize) -> Command {
        let mut command = Command::new(&self.program);
        command.arg(format!("{}-{action}", self.name)).arg(self.cluster.path(node, "file"));
        command
    }

    /// Verifies the file, and returns the progress of each writer.
    fn check(&self) -> Vec<u64> {
        let output = self.command("check", self.live[0]).output().unwrap();
        assert_success(&output, "the check");
        String::from_utf8_lossy(&output.stdout).lines().map(|line| line.parse().unwrap()).collect()
    }

    /// Kills a node while all are writing, and returns the last step that each writer has synced.
    fn crash(&mut self, round: usize) -> Vec<u64> {
        let mut writers = Vec::new();
        for (number, &node) in self.live.iter().enumerate() {
            let mut command = self.command("write", node);
            command.arg(number.to_string());
            writers.push(Driver::start(command));
        }
        let mut synced: Vec<u64> = writers.iter_mut().map(|writer| writer.recv().parse().unwrap()).collect();
        // This only varies the step at which the node dies.
        std::thread::sleep(Duration::from_millis(200 + round as u64 * 37 % 300));
        // The victims include the oldest node, which restores files, and every kind of writer.
        let victim = self.live.remove(round % 3);
        self.cluster.crash(victim);
        wait_for_members(&self.cluster, &self.live);
        for (mut writer, synced) in writers.into_iter().zip(&mut synced) {
            // A writer survives if the victim happened to have no unsynced writes.
            scifs_harness::signal(writer.pid(), Signal::KILL);
            while let Some(line) = writer.recv_timeout(Duration::from_secs(60)) {
                *synced = line.parse().unwrap();
            }
        }
        synced
    }

    fn add_node(&mut self) {
        let address = &self.cluster.nodes()[self.live[0]].address;
        let options = format!("{},join={address}", self.options);
        self.cluster.set_options(&options);
        self.live.push(self.cluster.nodes().len());
        self.cluster.add();
        wait_until_repaired(&self.cluster, &self.live);
    }

    fn survive_crashes(mut self, quick: usize) {
        for round in 0..scios::sample_size(quick, 100) {
            if round > 0 {
                self.add_node();
            }
            let synced = self.crash(round);
            let found = self.check();
            let is_recent = found.iter().zip(&synced).all(|(found, synced)| found >= synced);
            assert!(is_recent, "round {round}: found {found:?} after syncing {synced:?}");
            if self.name == "file" {
                // The next writers take no locks, so the error of the rollback would end one of them.
                let file = self.cluster.open(self.live[0], "file");
                file.sync_all().or_else(|_| file.sync_all()).unwrap();
            } else {
                let path = self.cluster.path(self.live[1], "file");
                self.cluster.sandbox().ok(&["heap", "check", path.to_str().unwrap()]);
            }
        }
    }
}

#[test]
fn list_in_a_heap_survives_node_crashes_with_nothing_but_replicas() {
    Workload::new("list", "consistency=strict").survive_crashes(2);
}

#[test]
fn strict_file_survives_node_crashes_on_every_access_path() {
    Workload::new("file", "rollback=consistent").survive_crashes(3);
}

#[test]
fn lazy_file_survives_node_crashes_on_every_access_path() {
    Workload::new("file", "rollback=consistent,consistency=lazy").survive_crashes(3);
}

#[test]
fn rollback_undoes_the_writes_truncations_and_holes_of_all_nodes() {
    let mut cluster = Cluster::with_options(3, &format!("{OPTIONS},{ON_SYNC_ONLY}"));
    let files = [0, 1, 2].map(|node| cluster.open(node, "file"));
    let punch = |node: usize, offset: usize, bytes: usize| {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&files[node], flags, offset as u64, bytes as u64).unwrap();
    };
    let mut expected = pattern(1, 20 * MIB);
    files[2].write_all_at(&expected, 0).unwrap();
    files[2].sync_all().unwrap();
    punch(1, MIB, 4 * MIB);
    expected[MIB..5 * MIB].fill(0);
    files[0].set_len(9 * MIB as u64 + 5).unwrap();
    expected.truncate(9 * MIB + 5);
    files[1].write_all_at(b"synced", 11 * MIB as u64).unwrap();
    expected.resize(11 * MIB, 0);
    expected.extend(b"synced");
    files[0].sync_all().unwrap();

    files[0].write_all_at(b"survivor", 2 * MIB as u64).unwrap();
    punch(1, 6 * MIB, 2 * MIB);
    files[1].set_len(8 * MIB as u64).unwrap();
    files[2].write_all_at(b"victim", 30 * MIB as u64).unwrap();
    cluster.crash(2);
    wait_for_members(&cluster, &[0, 1]);
    assert_contents(&cluster, 1, &expected);
    assert!(
        files[0].read_at(&mut [0], 0).is_err() && files[0].sync_all().is_err(),
        "old descriptors are fenced"
    );
    assert_eq!(stat(&cluster, 0, "file")["torn"], false);

    drop(files);
    fs::remove_file(cluster.path(0, "file")).unwrap();
    wait_for("the file and its cut to be freed", || {
        [0, 1].iter().all(|node| cluster.status(*node)["memory"]["segments_bytes"] == 0).then_some(())
    });
}

#[test]
fn rollback_survives_the_crash_of_the_node_that_performs_it() {
    let mut cluster =
        Cluster::with_options(5, &format!("{OPTIONS},{ON_SYNC_ONLY},replicas=3,voters=5,memory=256M"));
    let expected = pattern(1, 48 * MIB);
    let file = cluster.open(4, "file");
    file.write_all_at(&expected, 0).unwrap();
    file.sync_all().unwrap();
    file.write_all_at(b"lost", 0).unwrap();
    cluster.crash(4);
    wait_for_members(&cluster, &[0, 1, 2, 3]);
    cluster.crash(0);
    wait_for_members(&cluster, &[1, 2, 3]);
    assert_contents(&cluster, 3, &expected);
}

#[test]
fn nothing_is_fenced_if_the_writers_have_left_or_had_synced() {
    let mut cluster = Cluster::with_options(4, &format!("{OPTIONS},replicate_ms=3600000"));
    let mut expected = pattern(1, 3 * MIB);
    fs::write(cluster.path(1, "file"), &expected).unwrap();
    setxattr(cluster.path(0, "file"), "user.scifs.rollback", b"consistent", XattrFlags::empty()).unwrap();
    let reader = cluster.open(0, "file");
    store_unflushed(&cluster.path(3, "file"), b"left");
    assert!(cluster.unmount(3));
    wait_until_repaired(&cluster, &[0, 1, 2]);
    let writer = cluster.open(2, "file");
    writer.write_all_at(b"synced", MIB as u64).unwrap();
    writer.sync_all().unwrap();
    cluster.crash(2);
    wait_for_members(&cluster, &[0, 1]);
    expected[..4].copy_from_slice(b"left");
    expected[MIB..][..6].copy_from_slice(b"synced");
    let mut found = vec![0; expected.len()];
    reader.read_exact_at(&mut found, 0).unwrap();
    assert!(found == expected);
}

#[test]
fn file_that_exceeds_the_memory_of_its_writer_is_saved_and_restored() {
    let mut cluster = Cluster::with_options(2, &format!("{OPTIONS},memory=256M"));
    cluster.set_options(&format!("{OPTIONS},{ON_SYNC_ONLY},memory=32M"));
    cluster.add();
    let expected = pattern(1, 40 * MIB);
    let file = cluster.open(2, "file");
    file.write_all_at(&expected, 0).unwrap();
    file.sync_all().unwrap();
    file.write_all_at(b"lost", 0).unwrap();
    cluster.crash(2);
    wait_for_members(&cluster, &[0, 1]);
    assert_contents(&cluster, 1, &expected);
}

#[test]
fn file_from_a_checkpoint_has_a_cut_to_return_to() {
    let mut cluster = Cluster::with_options(3, &format!("{OPTIONS},replicate_ms=3600000"));
    let sandbox = cluster.sandbox();
    let image = sandbox.path("image");
    let path = cluster.path(0, "file");
    let expected = pattern(1, MIB);
    sandbox.ok(&["create", path.to_str().unwrap(), "--size", "1M", "--rollback", "consistent"]);
    cluster.open(0, "file").write_all_at(&expected, 0).unwrap();
    assert_success(&cluster.command("checkpoint", 0, &[&image]), "checkpoint");
    fs::remove_file(&path).unwrap();
    sandbox.ok(&["restore", &image, cluster.mountpoint(1).to_str().unwrap()]);
    assert_eq!(stat(&cluster, 0, "file")["rollback"], "consistent");
    let files = [0, 2].map(|node| cluster.open(node, "file"));
    for (file, offset) in files.iter().zip([0, 8192]) {
        file.write_all_at(b"unsynced", offset).unwrap();
    }
    cluster.crash(2);
    wait_for_members(&cluster, &[0, 1]);
    assert_contents(&cluster, 0, &expected);
}

#[test]
fn heap_that_is_torn_or_has_lost_pages_says_so() {
    let mut cluster = Cluster::with_options(3, &format!("{OPTIONS},replicate_ms=3600000"));
    let program = build(cluster.sandbox(), "gcc", "tests/integration/cli/heap.c");
    let start = || Driver::start(Command::new(&program));
    let damages = [
        ("torn", "user.scifs.rollback", "pages", libc::EUCLEAN, "a mixture of older and newer pages"),
        ("lost", "user.scifs.replicas", "1", libc::EIO, "are unavailable"),
    ];
    // A file that has been written with replicas would roll back although it has none any more.
    cluster.open(2, "lost");
    setxattr(cluster.path(2, "lost"), "user.scifs.replicas", b"1", XattrFlags::empty()).unwrap();
    let mut writers = Vec::new();
    for (name, attribute, value, ..) in damages {
        let mut writer = start();
        writer.number(&format!("open {} {}", cluster.path(2, name).display(), 8 * MIB));
        setxattr(cluster.path(2, name), attribute, value.as_bytes(), XattrFlags::empty()).unwrap();
        writer.number("chain 100 1000");
        writers.push(writer);
    }
    for (name, is_warned) in [("torn", true), ("lost", false)] {
        let output =
            cluster.sandbox().command(&["heap", "stat"]).arg(cluster.path(2, name)).output().unwrap();
        let warning = String::from_utf8_lossy(&output.stderr);
        assert_eq!(warning.contains("user.scifs.rollback -v consistent"), is_warned, "{output:?}");
    }
    // The command has closed the heap, which has flushed it.
    writers[0].number("chain 100 1000");
    cluster.crash(2);
    wait_for_members(&cluster, &[0, 1]);
    for (name, _, _, errno, text) in damages {
        let path = cluster.path(0, name);
        let response = start().call(&format!("open {} 0", path.display()));
        assert!(response.starts_with(&format!("error {errno} ")) && response.contains(text), "{response}");
        let output = cluster.sandbox().command(&["heap", "check"]).arg(&path).output().unwrap();
        assert!(
            output.status.code() == Some(32) && String::from_utf8_lossy(&output.stderr).contains(text),
            "{output:?}"
        );
    }
}
