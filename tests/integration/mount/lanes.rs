//! The options `lanes=` and `encrypt=`, and lanes that cannot carry pages.

use std::fs;
use std::process::Command;

use scifs_harness::{Cluster, Daemon, Sandbox, assert_success, run, wait_for};

/// Enough extents that every lane gets some.
const FILE_BYTES: usize = 24 << 20;

/// Writes a file on one node, reads it on the other, and then overwrites it there.
fn assert_moves_data(cluster: &Cluster) {
    for (writer, reader) in [(0, 1), (1, 0)] {
        let words = (0..FILE_BYTES / 8).map(|word| (word + writer) as u64);
        let contents: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        std::io::Write::write_all(&mut cluster.open(writer, "file"), &contents).unwrap();
        assert!(fs::read(cluster.path(reader, "file")).unwrap() == contents);
    }
}

fn status_text(cluster: &Cluster, node: usize) -> String {
    assert_success(&cluster.command("status", node, &[]), "status")
}

#[test]
fn nodes_with_different_numbers_of_lanes_share_a_file() {
    let mut cluster = Cluster::with_options(1, "memory=128M,lanes=4");
    cluster.set_options("memory=128M,lanes=3");
    cluster.add();
    assert_moves_data(&cluster);
    assert_eq!(cluster.status(0)["lanes"], 4);
    assert_eq!(cluster.status(0)["encrypt"], true);
    assert!(status_text(&cluster, 1).contains("pages travel on 3 lanes, encrypted"));
}

#[test]
fn status_shows_that_pages_are_not_encrypted() {
    let cluster = Cluster::with_options(2, "memory=128M,lanes=2,encrypt=off");
    assert_moves_data(&cluster);
    assert_eq!(cluster.status(1)["encrypt"], false);
    assert!(status_text(&cluster, 1).contains("NOT ENCRYPTED (encrypt=off)"));
}

#[test]
fn a_link_that_drops_large_packets_fails_reads_and_is_named() {
    let sandbox = Sandbox::new("mtu");
    let start = |name, options: &str, wrapper: &[&str]| {
        let options = format!("memory=64M,listen=127.0.0.1:0,failure_timeout_ms=2000,{options}");
        let wrapper: Vec<_> = wrapper.iter().map(|word| word.to_string()).collect();
        let mut node = Daemon::mount(&sandbox, name, &options, &wrapper).unwrap();
        node.wait_until_ready().unwrap();
        node
    };
    let reader = start("a", "", &["unshare", "--net", "sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"]);
    let network = format!("--net=/proc/{}/ns/net", reader.pid());
    let writer = start("b", &format!("join={}", reader.address), &["nsenter", &network]);
    let nft = |rules| run(Command::new("nsenter").args([&network, "nft", rules])).unwrap();
    let data = vec![7; 65_536];
    fs::write(writer.mountpoint().join("file"), &data).unwrap();

    nft("add table ip t; add chain ip t c { type filter hook input priority 0; }");
    nft("add rule ip t c meta length > 1400 drop");
    let path = reader.mountpoint().join("file");
    assert_eq!(fs::read(&path).unwrap_err().raw_os_error(), Some(5));
    let problems = || sandbox.json(&["top", &sandbox.path("a"), "--interval", "0.1"])["problems"].to_string();
    wait_for("the diagnosis", || problems().contains("between a and b drops large packets").then_some(()));

    nft("delete table ip t");
    assert!(wait_for("the pages to return", || fs::read(&path).ok()) == data);
    wait_for("good health", || (problems() == "[]").then_some(()));
}
