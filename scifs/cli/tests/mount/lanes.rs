//! The options `lanes=` and `encrypt=`.

use std::fs;

use scifs_harness::{Cluster, assert_success};

/// Enough extents that every lane gets some.
const FILE_BYTES: usize = 24 << 20;

/// Writes a file on one node, reads it on the other, and then overwrites it there.
fn assert_moves_data(cluster: &Cluster) {
    for (writer, reader) in [(0, 1), (1, 0)] {
        let words = (0..FILE_BYTES / 8).map(|word| (word + writer) as u64);
        let contents: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        std::io::Write::write_all(&mut cluster.open(writer, "file"), &contents).unwrap();
        assert!(fs::read(cluster.path(reader, "file")).unwrap() == contents);
        for node in [writer, reader] {
            assert!(cluster.counter(node, "scifs_pages_copied_unlocked_total") > 0, "node {node}");
        }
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
