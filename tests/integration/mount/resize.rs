//! `scifs resize` on nodes that hold data.

use scifs_harness::{Cluster, assert_success, wait_for};
use serde_json::{Value, json};

use super::map::PAGE;
use super::process::{Spawn, TIMEOUT, value};

const MIB: usize = 1 << 20;

fn resize(cluster: &Cluster, node: usize, size: &str) -> Value {
    let output = cluster.command("resize", node, &[size, "--json"]);
    serde_json::from_str(&assert_success(&output, size)).unwrap()
}

fn wait_for_total(cluster: &Cluster, node: usize, mib: usize) {
    let total = || rustix::fs::statvfs(cluster.mountpoint(node)).map(|fs| fs.f_blocks * fs.f_frsize).unwrap();
    wait_for("df to show the new size", || (total() == (mib * MIB) as u64).then_some(()));
}

#[test]
fn node_shrinks_while_a_program_writes_and_grows_beyond_its_initial_size() {
    let cluster = Cluster::with_options(2, "memory=64M");
    let pages = 40 * MIB / PAGE;
    let mut writer = cluster.spawn(0);
    writer.open("file");
    writer.run(&format!("truncate file {}", 4 * pages * PAGE));
    assert_eq!(writer.try_run(&format!("fill file 0 {pages} 1")), value(pages));
    writer.send(&format!("fill file {} {} 2", pages / 2, pages / 2));
    let result = resize(&cluster, 0, "16M");
    assert_eq!((&result["previous_bytes"], &result["memory_bytes"]), (&json!(64 * MIB), &json!(16 * MIB)));
    assert_eq!(writer.recv(TIMEOUT), value(pages / 2));
    let memory = &cluster.status(0)["memory"];
    assert!(
        memory["budget_bytes"] == 16 * MIB && memory["segments_bytes"].as_u64() < Some(16 << 20),
        "{memory}"
    );
    wait_for_total(&cluster, 1, 80);
    assert_eq!(writer.try_run(&format!("check file 0 {} 1", pages / 2)), value(pages / 2));
    assert_eq!(writer.try_run(&format!("check file {} {} 2", pages / 2, pages / 2)), value(pages / 2));

    resize(&cluster, 0, "160M");
    wait_for_total(&cluster, 1, 224);
    assert_eq!(writer.try_run(&format!("fill file 0 {} 3", 4 * pages)), value(4 * pages));
    assert_eq!(writer.try_run(&format!("check file 0 {} 3", 4 * pages)), value(4 * pages));
}

#[test]
fn bad_sizes_are_refused_and_change_nothing() {
    let cluster = Cluster::with_options(1, "memory=64M");
    let data = vec![7; 32 * MIB];
    std::fs::write(cluster.path(0, "file"), &data).unwrap();
    for (size, reason) in
        [("24M", "would lack"), ("1K", "out of range"), ("9P", "out of range"), ("big", "not a size")]
    {
        cluster.assert_fails("resize", &[size], reason);
    }
    assert_eq!(cluster.status(0)["memory"]["budget_bytes"], 64 * MIB);
    resize(&cluster, 0, "40M");
    assert!(std::fs::read(cluster.path(0, "file")).unwrap() == data);
}
