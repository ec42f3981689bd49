//! Tests of `state=`, `checkpoint_s=` and `scifs shutdown`.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use scifs_control::Client;
use scifs_control::reports::departure::Blocker;
use scifs_control::reports::shutdown::ShutdownStep;
use scifs_harness::files::{MIB, describe, pattern};
use scifs_harness::{
    ChildGuard, NODE_OPTIONS, Sandbox, assert_success, free_port, is_mounted, is_running, signal, wait_for,
};
use serde_json::Value;

use super::checkpoint::populate;

/// Returns the options of a node that saves its files in the sandbox's directory `name`.
fn state_in(sandbox: &Sandbox, name: &str) -> String {
    format!("state={},checkpoint_s=0", sandbox.path(name))
}

#[track_caller]
fn assert_mount_fails(sandbox: &Sandbox, options: &str, code: i32, message: &str) {
    sandbox.fails(&[&sandbox.mkdir("refused"), "-o", &format!("{NODE_OPTIONS},{options}")], code, message);
}

#[test]
fn a_shutdown_stops_all_nodes_and_each_state_directory_restarts_the_cluster() {
    let sandbox = Sandbox::new("restart-shutdown");
    let first = sandbox.mount("a", &state_in(&sandbox, "state-a"));
    let second = sandbox.join("b", "a", "");
    let options = format!("name=c,{NODE_OPTIONS},{}", state_in(&sandbox, "state-c"));
    let mut donor = sandbox.command(&["node", &sandbox.address("a"), "-o", &options]);
    let mut donor = ChildGuard(donor.spawn().unwrap());
    wait_for("the third node", || sandbox.scifs(&["status", "c"]).status.success().then_some(()));
    populate(&second);
    let before = describe(&first);
    let pids = ["a", "b", "c"].map(|name| sandbox.pid(name).unwrap());
    assert!(sandbox.ok(&["status", "a"]).contains("no checkpoint yet in"));
    let result: Value = serde_json::from_str(&sandbox.ok(&["shutdown", &second, "--json"])).unwrap();
    assert_eq!(result["members"], serde_json::json!(["a", "b", "c"]));
    assert_eq!(result["checkpoints"][1]["image"], sandbox.path("state-c/checkpoint.img"));
    assert!(!pids.into_iter().any(is_running) && !is_mounted(&first) && !is_mounted(&second));
    assert_eq!(donor.wait_for_exit(), Some(0));

    assert_eq!(describe(&sandbox.mount("c", &state_in(&sandbox, "state-c"))), before);
    assert!(sandbox.ok(&["status", "c"]).contains("17 inodes and 3.02 MiB of data"));
    sandbox.join("a", "c", &state_in(&sandbox, "state-a"));
    fs::write(format!("{first}/later"), "later").unwrap();
    let before = describe(&first);
    assert!(sandbox.ok(&["shutdown", "c"]).starts_with("stopped 2 nodes; the files are saved in"));
    assert_eq!(describe(&sandbox.mount("a", &state_in(&sandbox, "state-a"))), before);
}

#[test]
fn a_shutdown_keeps_every_write_that_succeeded() {
    let sandbox = Sandbox::new("restart-busy");
    let first = sandbox.mount("a", &state_in(&sandbox, "state"));
    let mut file = File::create(format!("{}/log", sandbox.join("b", "a", ""))).unwrap();
    let written = std::thread::scope(|scope| {
        let slow_write = move |_: &u64| {
            std::thread::sleep(std::time::Duration::from_millis(1));
            file.write_all(b"x").is_ok()
        };
        let writer = scope.spawn(|| (0..100_000).take_while(slow_write).count());
        sandbox.ok(&["shutdown", &first]);
        writer.join().unwrap()
    });
    sandbox.mount("a", &state_in(&sandbox, "state"));
    assert_eq!(fs::read_to_string(format!("{first}/log")).unwrap(), "x".repeat(written));
}

#[test]
fn a_periodic_checkpoint_survives_the_crash_of_all_nodes() {
    let sandbox = Sandbox::new("restart-crash");
    let options = format!("state={},checkpoint_s=1", sandbox.path("state"));
    let first = sandbox.mount("a", &options);
    let second = sandbox.join("b", "a", "");
    populate(&second);
    let before = describe(&first);
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let taken = |after| {
        wait_for("a checkpoint", || {
            sandbox.status("a")["state"]["last"]["time"].as_u64().filter(|time| *time > after)
        })
    };
    // The first of these may have started before the last change.
    taken(taken(now));
    for pid in ["a", "b"].map(|name| sandbox.pid(name).unwrap()) {
        signal(pid, Signal::KILL);
    }
    assert_eq!(describe(&sandbox.mount("c", &options)), before);
}

#[test]
fn unmounting_the_last_node_saves_the_files() {
    let sandbox = Sandbox::new("restart-umount");
    let first = sandbox.mount("a", &state_in(&sandbox, "state"));
    let second = sandbox.join("b", "a", "");
    fs::write(format!("{second}/file"), "first").unwrap();
    sandbox.ok(&["umount", &second]);
    assert_success(&Command::new("umount").arg(&first).output().unwrap(), "umount");
    sandbox.mount("a", &state_in(&sandbox, "state"));
    assert_eq!(fs::read_to_string(format!("{first}/file")).unwrap(), "first");

    // A node that is not the last saves the files as they are when it leaves.
    sandbox.join("b", "a", "");
    fs::write(format!("{second}/file"), "second").unwrap();
    sandbox.ok(&["umount", &first]);
    sandbox.ok(&["umount", &second, "--force"]);
    sandbox.mount("a", &state_in(&sandbox, "state"));
    assert_eq!(fs::read_to_string(format!("{first}/file")).unwrap(), "second");
}

/// Waits until the health of a node has a problem that contains `text`, or until it is ok.
#[track_caller]
fn wait_for_checkpoint_problem(sandbox: &Sandbox, mountpoint: &str, text: Option<&str>) {
    wait_for("the health", || {
        let report = sandbox.json(&["top", mountpoint, "--interval", "0.1"]);
        let is_expected = match text {
            Some(text) => report["health"] == "degraded" && report["problems"].to_string().contains(text),
            None => report["health"] == "ok",
        };
        is_expected.then_some(())
    });
    let status = sandbox.status(mountpoint);
    let mut families = status["metrics"]["families"].as_array().unwrap().iter();
    let failing = families.find(|family| family["name"] == "scifs_checkpoints_failing_count").unwrap();
    assert_eq!(failing["series"][0]["value"], u64::from(text.is_some()));
}

#[test]
fn the_last_node_stays_if_the_node_with_the_state_directory_has_stopped_first() {
    let sandbox = Sandbox::new("restart-order");
    let first = sandbox.mount("a", &state_in(&sandbox, "state"));
    let second = sandbox.join("b", "a", "");
    let output = sandbox.scifs(&["umount", &first]);
    assert_success(&output, "umount");
    assert!(String::from_utf8_lossy(&output.stderr).contains("later changes are not saved"));
    wait_for_checkpoint_problem(&sandbox, &second, Some("no member has state="));
    // This change leaves the node without any page.
    fs::create_dir(format!("{second}/late")).unwrap();
    sandbox.fails(&["umount", &second], 32, "start a node with state=");

    let pid = sandbox.pid("b").unwrap();
    assert_success(&Command::new("umount").arg(&second).output().unwrap(), "umount");
    wait_for("the blocker", || {
        (sandbox.status("b")["leaving"]["blocker"]["reason"] == "state_left").then_some(())
    });
    sandbox.mount("a", &state_in(&sandbox, "state"));
    wait_for("the node to exit", || (!is_running(pid)).then_some(()));
    sandbox.ok(&["umount", &first]);
    sandbox.mount("a", &state_in(&sandbox, "state"));
    assert!(fs::exists(format!("{first}/late")).unwrap());
}

#[test]
fn a_full_state_disk_degrades_every_node_and_keeps_its_own_from_leaving() {
    let sandbox = Sandbox::new("restart-health");
    let disk = sandbox.disk("size=1M");
    let first = sandbox.mount("a", &format!("state={disk},checkpoint_s=1"));
    let second = sandbox.join("b", "a", "");
    let file = format!("{second}/file");
    fs::write(&file, pattern(1, 2 * MIB)).unwrap();
    for node in [&first, &second] {
        wait_for_checkpoint_problem(&sandbox, node, Some("the checkpoint on a failed"));
    }
    sandbox.disk("remount,size=4M");
    wait_for_checkpoint_problem(&sandbox, &second, None);

    fs::write(&file, pattern(2, 5 * MIB)).unwrap();
    let pid = sandbox.pid("a").unwrap();
    sandbox.fails(&["umount", &first], 32, "No space left on device");
    sandbox.disk("remount,size=16M");
    wait_for("the node to exit", || (!is_running(pid)).then_some(()));
}

#[test]
fn a_shutdown_without_a_state_directory_says_that_it_discards_the_files() {
    let sandbox = Sandbox::new("restart-volatile");
    assert!(sandbox.ok(&["shutdown", &sandbox.mount("a", "")]).contains("discarded the files"));
}

#[test]
fn a_mount_waits_for_a_previous_node_that_has_not_noticed_its_unmount() {
    let sandbox = Sandbox::new("restart-remount");
    let mountpoint = sandbox.mount("a", &state_in(&sandbox, "state"));
    let mut file = File::create(format!("{mountpoint}/file")).unwrap();
    // The open file keeps the connection to the kernel alive.
    assert_success(&Command::new("umount").args(["-l", &mountpoint]).output().unwrap(), "umount");
    std::thread::scope(|scope| {
        scope.spawn(move || {
            std::thread::sleep(Duration::from_millis(500));
            file.write_all(b"late").unwrap();
        });
        sandbox.mount("a", &state_in(&sandbox, "state"));
    });
    assert_eq!(fs::read_to_string(format!("{mountpoint}/file")).unwrap(), "late");
}

#[test]
fn the_cluster_outlives_a_final_checkpoint_that_fails() {
    let sandbox = Sandbox::new("restart-full");
    sandbox.disk("size=1M");
    let first = sandbox.mount("a", &state_in(&sandbox, "disk"));
    let second = sandbox.join("b", "a", "");
    fs::write(format!("{second}/file"), pattern(1, 2 * MIB)).unwrap();
    sandbox.fails(&["shutdown", &second], 32, "keeps running: the checkpoint on a failed");
    assert!(sandbox.ok(&["status", &first]).contains("CHECKPOINT FAILED: cannot write"));
    let before = describe(&first);
    let pid = sandbox.pid("a").unwrap();
    sandbox.ok(&["umount", &second]);
    sandbox.fails(&["umount", &first], 32, "No space left on device");
    assert_eq!(sandbox.status("a")["leaving"]["blocker"]["reason"], "checkpoint");
    sandbox.disk("remount,size=4M");
    wait_for("the node to exit", || (!is_running(pid)).then_some(()));
    assert_eq!(describe(&sandbox.mount("a", &state_in(&sandbox, "disk"))), before);
}

#[test]
fn a_shutdown_discards_nothing_if_the_node_with_the_state_directory_dies() {
    let sandbox = Sandbox::new("restart-killed");
    let options = "replicas=2";
    let first = sandbox.mount("a", options);
    sandbox.join("b", "a", options);
    let saving = format!("{options},{}", state_in(&sandbox, "state"));
    sandbox.join("c", "a", &saving);
    wait_for("the voters", || (sandbox.status("a")["failures_tolerated"] == 1).then_some(()));
    let pid = sandbox.pid("c").unwrap();
    // Open files delay the departures.
    let [mut file, _on_b, _on_c] =
        ["a", "b", "c"].map(|name| File::create(sandbox.path(&format!("{name}/{name}"))).unwrap());
    let mut shutdown = ChildGuard(sandbox.command(&["shutdown", &first]).spawn().unwrap());
    wait_for("the unmount", || (!is_mounted(&first)).then_some(()));
    file.write_all(b"late").and_then(|()| file.sync_all()).unwrap();
    signal(pid, Signal::KILL);
    assert_eq!(sandbox.expel_during("c", || shutdown.wait_for_exit()), Some(32));
    assert_eq!(fs::read(format!("{}/a", sandbox.join("d", "a", &saving))).unwrap(), b"late");
}

#[test]
fn the_last_node_keeps_the_files_if_the_node_with_the_state_directory_has_died() {
    let sandbox = Sandbox::new("restart-unsaved");
    let first = sandbox.mount("a", "");
    let saving = state_in(&sandbox, "state");
    sandbox.join("b", "a", &saving);
    fs::write(format!("{first}/file"), "unsaved").unwrap();
    wait_for("the announcement", || (sandbox.status("a")["members"][1]["has_state"] == true).then_some(()));
    sandbox.crash("b");
    sandbox.fails(&["umount", &first], 32, "b has failed, and no other member has state=");
    assert_eq!(fs::read(format!("{}/file", sandbox.join("c", "a", &saving))).unwrap(), b"unsaved");
}

#[test]
fn a_node_with_a_state_directory_stays_for_the_files_although_it_has_no_pages() {
    let sandbox = Sandbox::new("restart-empty");
    let options = "failure_timeout_ms=2000,replicas=2";
    let first = sandbox.mount("a", options);
    sandbox.join("b", "a", options);
    fs::write(format!("{first}/file"), "saved").unwrap();
    File::open(format!("{first}/file")).unwrap().sync_all().unwrap();
    sandbox.join("c", "a", options);
    sandbox.join("d", "a", &format!("{options},{}", state_in(&sandbox, "state")));
    wait_for("the voters", || (sandbox.status("a")["failures_tolerated"] == 1).then_some(()));
    let stopping = ["a", "b", "d"].map(|name| sandbox.pid(name).unwrap());
    signal(sandbox.pid("c").unwrap(), Signal::KILL);
    for pid in stopping {
        signal(pid, Signal::TERM);
    }
    // A node that is not needed gives up after three failure timeouts.
    std::thread::sleep(Duration::from_secs(9));
    assert!(is_running(stopping[2]));
    assert_eq!(fs::read(format!("{}/file", sandbox.join("e", "d", options))).unwrap(), b"saved");
}

#[test]
fn a_dead_node_with_a_state_directory_is_remembered_after_a_rolling_restart() {
    let sandbox = Sandbox::new("restart-rolling");
    let first = sandbox.mount("a", "");
    let saving = state_in(&sandbox, "state");
    sandbox.join("b", "a", &saving);
    fs::write(format!("{first}/file"), "unsaved").unwrap();
    wait_for("the announcement", || (sandbox.status("a")["members"][1]["has_state"] == true).then_some(()));
    sandbox.crash("b");
    // This node never saw b.
    let successor = sandbox.join("c", "a", "");
    sandbox.ok(&["umount", &first]);
    sandbox.fails(&["umount", &successor], 32, "b has failed, and no other member has state=");
    assert_eq!(fs::read(format!("{successor}/file")).unwrap(), b"unsaved");
}

#[test]
fn an_idle_node_that_leaves_does_not_make_the_others_forget_a_dead_one() {
    let sandbox = Sandbox::new("restart-idle");
    // The refusal comes after three failure timeouts.
    let options = "failure_timeout_ms=2000";
    let first = sandbox.mount("a", options);
    fs::write(format!("{first}/file"), "unsaved").unwrap();
    sandbox.join("b", "a", &format!("{options},{}", state_in(&sandbox, "state")));
    wait_for("the announcement", || (sandbox.status("a")["members"][1]["has_state"] == true).then_some(()));
    sandbox.crash("b");
    // Members that have joined after the oldest three know nothing about any page.
    for name in ["c", "d", "idle"] {
        sandbox.join(name, "a", options);
    }
    let idle = sandbox.pid("idle").unwrap();
    sandbox.fails(&["shutdown", &first], 32, "b has failed, and no other member has state=");
    wait_for("the idle node to exit", || (!is_running(idle)).then_some(()));
    let saving = sandbox.join("e", "a", &format!("{options},{}", state_in(&sandbox, "state")));
    assert_eq!(fs::read(format!("{saving}/file")).unwrap(), b"unsaved");
}

#[test]
fn a_shutdown_discards_nothing_if_the_node_with_the_state_directory_has_just_left() {
    let sandbox = Sandbox::new("restart-left");
    let first = sandbox.mount("a", "");
    let saving = sandbox.join("b", "a", &state_in(&sandbox, "state"));
    // These are the steps of `scifs shutdown`, with the departure between them.
    let client = Client::new(sandbox.socket("a"));
    let report = client.shutdown(ShutdownStep::Checkpoint).unwrap();
    sandbox.ok(&["umount", &saving]);
    fs::write(format!("{first}/file"), "late").unwrap();
    client.shutdown(report.stop_step()).unwrap();
    let blocker = wait_for("the blocker", || client.leave_progress().unwrap()?.blocker);
    assert_eq!(blocker, Blocker::StateLeft);
    let saving = sandbox.join("c", "a", &state_in(&sandbox, "state"));
    assert_eq!(fs::read(format!("{saving}/file")).unwrap(), b"late");
}

#[test]
fn the_last_member_keeps_the_files_while_an_expelled_node_may_still_run() {
    let sandbox = Sandbox::new("restart-away");
    // The refusal comes after three failure timeouts.
    let options = "failure_timeout_ms=2000";
    let first = sandbox.mount("a", options);
    let away = sandbox.join("b", "a", options);
    let pid = sandbox.pid("b").unwrap();
    signal(pid, Signal::STOP);
    sandbox.expel("b");
    fs::write(format!("{first}/file"), "kept").unwrap();
    sandbox.fails(&["umount", &first], 32, "there is no response from b");
    signal(pid, Signal::CONT);
    wait_for("the rejoin", || fs::read(format!("{away}/file")).ok());
    sandbox.ok(&["umount", &first]);
    assert_eq!(fs::read(format!("{away}/file")).unwrap(), b"kept");
}

#[test]
fn files_are_restored_even_if_their_replicas_do_not_fit() {
    let sandbox = Sandbox::new("restart-replicas");
    let first = sandbox.mount("a", "replicas=2");
    let image = sandbox.path("image");
    fs::write(format!("{first}/file"), pattern(1, 40 * MIB)).unwrap();
    sandbox.ok(&["checkpoint", &first, &image]);
    let other = sandbox.mount("b", "memory=32M");
    sandbox.join("c", "b", "memory=32M");
    sandbox.ok(&["restore", &image, &other]);
    assert!(fs::read(format!("{other}/file")).unwrap() == pattern(1, 40 * MIB));
    assert_eq!(sandbox.status("b")["replication"]["under_replicated_files"], 1);
}

#[test]
fn a_node_with_a_newer_image_than_the_founders_does_not_join() {
    let sandbox = Sandbox::new("restart-newer");
    let first = sandbox.mount("a", &state_in(&sandbox, "newer"));
    let second = sandbox.join("b", "a", &state_in(&sandbox, "older"));
    sandbox.ok(&["umount", &second]);
    fs::write(format!("{first}/file"), "only in the newer image").unwrap();
    sandbox.ok(&["shutdown", &first]);
    sandbox.mount("b", &state_in(&sandbox, "older"));
    assert_mount_fails(
        &sandbox,
        &format!("{},join={}", state_in(&sandbox, "newer"), sandbox.address("b")),
        32,
        "is newer than",
    );
    sandbox.ok(&["leave", "b", "--force"]);

    // An image that the running cluster wrote is no obstacle.
    sandbox.mount("a", &state_in(&sandbox, "newer"));
    for _ in 0..2 {
        sandbox.join("c", "a", &state_in(&sandbox, "third"));
        fs::write(format!("{first}/later"), "later").unwrap();
        sandbox.ok(&["umount", &sandbox.path("c")]);
    }
    assert_eq!(fs::read_to_string(format!("{first}/file")).unwrap(), "only in the newer image");
}

#[test]
fn an_image_that_has_diverged_is_kept_although_the_other_has_later_times() {
    let sandbox = Sandbox::new("restart-diverged");
    let first = sandbox.mount("a", &state_in(&sandbox, "state-a"));
    let second = sandbox.join("b", "a", &state_in(&sandbox, "state-b"));
    sandbox.ok(&["umount", &first]);
    fs::write(format!("{second}/file"), "only on b").unwrap();
    sandbox.ok(&["umount", &second]);
    let alone =
        sandbox.scifs(&[&first, "-o", &format!("name=a,{NODE_OPTIONS},{}", state_in(&sandbox, "state-a"))]);
    assert!(
        alone.status.success() && String::from_utf8_lossy(&alone.stderr).contains("may have a newer one")
    );
    fs::write(format!("{first}/touched"), "later").unwrap();
    sandbox.ok(&["umount", &first]);

    sandbox.mount("a", &state_in(&sandbox, "state-a"));
    let options = format!("{},join={}", state_in(&sandbox, "state-b"), sandbox.address("a"));
    assert_mount_fails(&sandbox, &options, 32, "has changes that this cluster lacks");
    sandbox.ok(&["restore", &sandbox.path("state-b/checkpoint.img"), &first]);
    assert_eq!(fs::read_to_string(format!("{first}/file")).unwrap(), "only on b");
}

#[test]
fn a_restarted_founder_without_join_finds_the_members_that_it_remembers() {
    let sandbox = Sandbox::new("restart-remembered");
    let first = sandbox.mount("a", &state_in(&sandbox, "state"));
    let second = sandbox.join("b", "a", "");
    sandbox.ok(&["umount", &first]);
    fs::write(format!("{second}/file"), "not in the image").unwrap();
    sandbox.mount("a", &state_in(&sandbox, "state"));
    assert_eq!(fs::read_to_string(format!("{first}/file")).unwrap(), "not in the image");
}

#[test]
fn a_development_cluster_with_a_state_directory_keeps_its_files() {
    let sandbox = Sandbox::new("restart-dev");
    let dir = sandbox.mkdir("cluster");
    let state = state_in(&sandbox, "state");
    let up = ["dev", "up", "--nodes", "2", &dir, "-o", &state, "-o", "memory=64M"];
    // No node can hold this alone.
    let data = pattern(1, 70 * MIB);
    sandbox.ok(&up);
    fs::write(format!("{dir}/n2/file"), &data).unwrap();
    sandbox.ok(&["dev", "down", &dir]);
    sandbox.ok(&up);
    assert!(fs::read(format!("{dir}/n1/file")).unwrap() == data);
    sandbox.ok(&["dev", "down", &dir]);
}

#[test]
fn a_checkpoint_that_cannot_be_restored_is_never_replaced() {
    let sandbox = Sandbox::new("restart-refused");
    let (state, image) = (state_in(&sandbox, "state"), sandbox.path("state/checkpoint.img"));
    let mountpoint = sandbox.mount("a", &state);
    fs::write(format!("{mountpoint}/file"), pattern(1, 40 * MIB)).unwrap();
    assert_mount_fails(&sandbox, &state, 1, "in use by a running cluster");
    assert_mount_fails(&sandbox, &state_in(&sandbox, "a/state"), 1, "would end with its cluster");
    assert_mount_fails(&sandbox, &state_in(&sandbox, "refused/state"), 1, "would end with its cluster");
    assert_mount_fails(&sandbox, "checkpoint_s=5", 1, "needs state=");
    sandbox.ok(&["shutdown", &mountpoint]);
    let good = fs::read(&image).unwrap();
    assert_mount_fails(&sandbox, &format!("{state},memory=32M,failure_timeout_ms=500"), 32, "do not fit");
    sandbox.mount("other", "");
    assert_mount_fails(
        &sandbox,
        &format!("{state},join={}", sandbox.address("other")),
        32,
        "another file system",
    );
    assert_eq!(sandbox.members("other"), 1);
    let file = File::options().write(true).open(&image).unwrap();
    file.write_all_at(b"rot", MIB as u64).unwrap();
    assert_mount_fails(&sandbox, &state, 32, "has a wrong checksum");
    file.write_all_at(&good[MIB..][..3], MIB as u64).unwrap();
    assert!(fs::read(&image).unwrap() == good);
    file.set_len(MIB as u64).unwrap();
    assert_mount_fails(&sandbox, &state, 32, "is truncated");
}

#[test]
fn the_founder_waits_for_the_memory_of_members_that_wait_for_the_restore() {
    let sandbox = Sandbox::new("restart-large");
    let first = sandbox.mount("a", &format!("memory=128M,{}", state_in(&sandbox, "state")));
    fs::write(format!("{first}/file"), pattern(1, 70 * MIB)).unwrap();
    let before = describe(&first);
    sandbox.ok(&["shutdown", &first]);
    let address = free_port();
    std::thread::scope(|scope| {
        scope.spawn(|| sandbox.mount("a", &format!("listen={address},{}", state_in(&sandbox, "state"))));
        assert_eq!(describe(&sandbox.mount("b", &format!("join={address}"))), before);
    });
}

#[test]
fn a_new_mount_rescues_the_files_after_a_final_checkpoint_has_failed() {
    let sandbox = Sandbox::new("restart-rescue");
    sandbox.disk("size=1M");
    let options = format!("replicas=2,{}", state_in(&sandbox, "disk"));
    let mountpoint = sandbox.mount("a", &options);
    fs::write(format!("{mountpoint}/file"), pattern(1, 2 * MIB)).unwrap();
    let before = describe(&mountpoint);
    let pid = sandbox.pid("a").unwrap();
    sandbox.fails(&["umount", &mountpoint], 32, "No space left on device");
    sandbox.ok(&["checkpoint", "a", &sandbox.path("image")]);
    sandbox.mount("a", &options);
    wait_for("the first node to exit", || (!is_running(pid)).then_some(()));
    assert_eq!(describe(&mountpoint), before);
}
