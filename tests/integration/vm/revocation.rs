//! Revocation when the kernel refuses or blocks it. A process must never keep access to a revoked page.

use scifs_harness::Cluster;

use crate::mount::process::{Process, Reply, Spawn, TIMEOUT, value};

/// Terminated by SIGKILL.
const KILLED: Reply = Reply::Killed(9);

fn attached_process(cluster: &Cluster, node: usize) -> Process {
    let mut process = cluster.spawn(node);
    process.open("file");
    process.run("truncate file 65536");
    process.run("share file 16");
    process
}

fn cluster_with_failpoints(failpoints: &str) -> Cluster {
    Cluster::in_environment(2, "memory=128M", &[("SCIFS_WITHHELD", failpoints)])
}

/// Makes revocation fail, and checks that only the process that has the page mapped is killed.
fn assert_holder_is_killed(failpoints: &str, remote_access: &str, expected: u32) {
    let cluster = cluster_with_failpoints(failpoints);
    let mut holder = attached_process(&cluster, 0);
    let mut bystander = attached_process(&cluster, 0);
    let mut remote = attached_process(&cluster, 1);
    bystander.run("store file 7 70");
    holder.run("store file 3 30");
    remote.run(remote_access);
    assert_eq!(holder.try_run("load file 3"), KILLED);
    assert_eq!(remote.try_run("load file 3"), value(expected));
    assert_eq!(bystander.try_run("load file 7"), value(70));
    assert_eq!(bystander.try_run("load file 3"), value(expected), "other processes must be unaffected");
}

#[test]
fn a_failed_downgrade_kills_the_writer() {
    assert_holder_is_killed("protect,punch", "load file 3", 30);
}

#[test]
fn a_failed_invalidation_kills_the_holder() {
    assert_holder_is_killed("punch", "store file 3 31", 31);
}

#[test]
fn a_page_stays_for_as_long_as_its_holder_cannot_be_killed() {
    assert_holder_is_killed("punch,kill:200", "store file 3 31", 31);
}

/// Write protection is unavailable during fork, which can take seconds for a large process.
#[test]
fn failed_write_protection_falls_back_to_unmapping() {
    let cluster = cluster_with_failpoints("protect");
    let mut a = attached_process(&cluster, 0);
    let mut b = attached_process(&cluster, 1);
    for number in 1..50 {
        a.run(&format!("store file 3 {number}"));
        assert_eq!(b.try_run("load file 3"), value(number));
        assert_eq!(a.try_run("load file 3"), value(number));
    }
}

/// A FUSE-path fault holds the mmap lock while it waits for the daemon. If the threads that deliver the page
/// waited for that lock, the node would stall until it was expelled.
#[test]
fn mixing_both_paths_with_mapping_changes_does_not_deadlock() {
    let cluster = Cluster::new(2);
    let rounds = scios::sample_size(800, 4000);
    let mut both = [attached_process(&cluster, 0), attached_process(&cluster, 1)];
    for (index, process) in both.iter_mut().enumerate() {
        process.send(&format!("mix file {index} {rounds}"));
    }
    for process in &mut both {
        assert_eq!(process.recv(TIMEOUT), value(rounds));
    }
}
