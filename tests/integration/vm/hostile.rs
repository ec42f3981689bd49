//! Misbehaving clients must not affect other processes.

use rustix::process::Signal;
use scifs_harness::{Cluster, wait_for};

use crate::mount::process::{Process, Reply, Spawn, value};

const CLOSED: &str = "closed";
const EINVAL: &str = "1600000000000000";
const ENOENT: &str = "0200000000000000";
const ESTALE: &str = "7400000000000000";

fn attached_process(cluster: &Cluster) -> Process {
    let mut process = cluster.spawn(0);
    process.open("file");
    process.run("truncate file 65536");
    process.run("share file 16");
    process
}

#[test]
fn malformed_packets_are_rejected_and_existing_mappings_keep_working() {
    let cluster = Cluster::new(1);
    let mut good = attached_process(&cluster);
    for (number, (packet, answer)) in [
        ("9 1 2", CLOSED),
        // HELLO without a descriptor, a truncated ticket, and an unknown ticket.
        ("1", CLOSED),
        ("2 1", CLOSED),
        ("2 0 0", ESTALE),
        // Empty, unaligned and overflowing ranges.
        ("3 1 0x500000000000 0 0", EINVAL),
        ("3 1 0x500000000000 2048 0", EINVAL),
        ("3 1 0xfffffffffffff000 8192 0", EINVAL),
        // Truncated fork keys, an unknown one, and INHERIT with trailing bytes and without a parent.
        ("4 1 2", CLOSED),
        ("5 1", CLOSED),
        ("5 0 0", &format!("{ESTALE}{:032}", 0)),
        ("6 1", CLOSED),
        ("6", &format!("{ENOENT}{:016}", 0)),
    ]
    .into_iter()
    .enumerate()
    {
        let mut bad = attached_process(&cluster);
        assert_eq!(bad.try_run(&format!("raw {packet}")), value(answer), "{packet}");
        bad.run(&format!("store file 0 {number}"));
        assert_eq!(good.try_run("load file 0"), value(number));
    }
}

#[test]
fn clients_cannot_truncate_the_memfd() {
    let cluster = Cluster::new(1);
    let mut good = attached_process(&cluster);
    let mut bad = attached_process(&cluster);
    good.run("store file 0 3");
    assert_eq!(bad.try_run("shrink file"), Reply::Errno(13));
    assert_eq!(good.try_run("load file 0"), value(3));
}

#[test]
fn a_user_without_a_ticket_can_neither_attach_nor_block_the_socket() {
    let cluster = Cluster::new(1);
    let mut good = attached_process(&cluster);
    let mut bad = cluster.spawn(0);
    let server = good.run("server file");
    bad.run("become 65534");
    assert_eq!(bad.try_run(&format!("fill_slots {server} 10")), value(0));
    // Make sure that the daemon holds the last reference to the lingering socket.
    cluster.signal(0, Signal::STOP);
    bad.run(&format!("send_lingering {server}"));
    cluster.signal(0, Signal::CONT);
    attached_process(&cluster).run("store file 0 3");
    assert_eq!(good.try_run("load file 0"), value(3));
}

#[test]
fn process_that_is_stuck_on_one_file_delays_no_other() {
    let cluster = Cluster::with_options(3, "memory=64M,failure_timeout_ms=600000");
    std::fs::write(cluster.path(2, "far"), "data").unwrap();
    let [mut stuck, mut good, mut mortal] = [(); 3].map(|()| attached_process(&cluster));
    good.run("store file 0 3");
    stuck.open_as("far", "r");
    let status = format!("/proc/{}/status", stuck.run("pid"));
    cluster.signal(2, Signal::STOP);
    stuck.send("jam far");
    let is_jammed = || std::fs::read_to_string(&status).unwrap().contains("State:\tD");
    wait_for("the mmap lock to jam", || is_jammed().then_some(()));

    // The search for this process also visits the stuck one.
    assert!(mortal.kill());
    wait_for("the exit to be noticed", || good.run("info file").contains("attached=2").then_some(()));
    good.run("dontneed file 0 1");
    assert_eq!(good.try_run("load file 0"), value(3));
}
