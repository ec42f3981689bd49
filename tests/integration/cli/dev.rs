//! Tests of `scifs dev up` and `scifs dev down`.

use rustix::process::Signal;
use scifs_harness::{Sandbox, is_mounted, is_running, signal};

#[test]
fn dev_up_starts_a_cluster_and_dev_down_cleans_up() {
    let sandbox = Sandbox::new("dev");
    let dir = sandbox.path("cluster");
    let printed = sandbox.ok(&["dev", "up", "--nodes", "3", &dir, "-o", "memory=64M"]);
    let mountpoints: Vec<_> = printed.lines().collect();
    assert_eq!(mountpoints, ["n1", "n2", "n3"].map(|name| format!("{dir}/{name}")));
    for mountpoint in &mountpoints {
        assert!(is_mounted(mountpoint));
        assert_eq!(sandbox.members(mountpoint), 3, "dev up must wait for all nodes to join");
        assert_eq!(sandbox.status(mountpoint)["memory"]["budget_bytes"], 64 << 20);
    }
    let again = sandbox.scifs(&["dev", "up", &dir]);
    assert_eq!(again.status.code(), Some(1), "{}", String::from_utf8_lossy(&again.stderr));
    sandbox.ok(&["dev", "down", &dir]);
    assert!(!sandbox.dir.join("cluster").exists());
    assert_eq!(std::fs::read_dir(sandbox.runtime()).unwrap().count(), 0);
}

#[test]
fn dev_down_works_after_nodes_were_killed_stopped_or_unmounted() {
    let sandbox = Sandbox::new("dev-crash");
    let dir = sandbox.mkdir("cluster");
    sandbox.ok(&["dev", "up", "--nodes", "4", &dir, "-o", "memory=64M"]);
    let pid = |name: &str| {
        let status = sandbox.status(&format!("{dir}/{name}"));
        u32::try_from(status["pid"].as_u64().unwrap()).unwrap()
    };
    let killed = pid("n2");
    let stopped = pid("n3");
    sandbox.ok(&["umount", &format!("{dir}/n4")]);
    signal(killed, Signal::KILL);
    signal(stopped, Signal::STOP);
    sandbox.ok(&["dev", "down", &dir]);
    let left: Vec<_> = std::fs::read_dir(&dir).unwrap().collect();
    assert!(left.is_empty(), "the pre-existing directory must be left empty: {left:?}");
    assert!(!is_running(stopped));
    sandbox.ok(&["dev", "up", "--nodes", "1", &dir, "-o", "memory=64M"]);
    sandbox.ok(&["dev", "down", &dir]);
}

#[test]
fn failed_dev_up_rolls_back() {
    let sandbox = Sandbox::new("dev-fails");
    let dir = sandbox.path("cluster");
    for (options, exit, expected) in
        [("fabrik=tcp", 1, "did you mean fabric?"), ("metrics=192.0.2.1:1", 2, "192.0.2.1:1")]
    {
        let output = sandbox.scifs(&["dev", "up", "--nodes", "2", &dir, "-o", options]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(exit), "{stderr}");
        assert!(stderr.contains(expected) && stderr.contains("n1"), "{stderr}");
        assert!(!sandbox.dir.join("cluster").exists());
        assert_eq!(std::fs::read_dir(sandbox.runtime()).unwrap().count(), 0);
    }
}
