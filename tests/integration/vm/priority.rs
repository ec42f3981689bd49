//! The real-time priority of the threads on the fault path.

use std::fs;
use std::process::Command;

use scifs_harness::{Cluster, wait_for};

/// Returns whether a thread of the first daemon whose name starts with `prefix` has the policy SCHED_RR.
fn is_real_time(cluster: &Cluster, prefix: &str) -> bool {
    let tasks = fs::read_dir(cluster.proc_dir(0).join("task")).unwrap().flatten();
    let mut lines = tasks.filter_map(|task| fs::read_to_string(task.path().join("stat")).ok());
    lines.any(|line| line.contains(&format!("({prefix}")) && line.split(' ').nth(40) == Some("2"))
}

#[test]
fn only_the_fault_path_gets_priority_and_status_says_why_it_has_none() {
    let cluster = Cluster::new(1);
    // Even root lacks the permission in some containers.
    if Command::new("chrt").args(["--rr", "1", "true"]).status().unwrap().success() {
        assert!(cluster.status(0)["no_priority"].is_null());
        for thread in ["vm-events", "scifs-tcp"] {
            wait_for(thread, || is_real_time(&cluster, thread).then_some(()));
        }
    } else {
        assert!(cluster.status(0)["no_priority"].as_str().unwrap().contains("rtprio"));
    }
    assert!(!is_real_time(&cluster, "fuser"));

    let cluster = Cluster::with_options(1, "realtime=off");
    assert_eq!(cluster.status(0)["no_priority"], "realtime=off");
    assert!(!is_real_time(&cluster, ""));
}
