//! Tests that stopping a node loses no data unless it is forced.

use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};

use rustix::process::Signal;
use scifs_harness::{Sandbox, assert_success, is_mounted, is_running, signal, wait_for};

const MIB: usize = 1 << 20;

/// Short enough to wait until a node notices that it has no quorum, or gives up on a peer.
const SHORT_TIMEOUT: &str = "failure_timeout_ms=2000";

/// Two mounts: `ant`, the founder with 16 MiB, and `bee` with 64 MiB, which holds the file `data`.
struct Pair {
    sandbox: Sandbox,
    ant: String,
    bee: String,
    bee_pid: u32,
    join: String,
    data: Vec<u8>,
}

impl Pair {
    fn new(data_mib: usize, options: &str) -> Self {
        let sandbox = Sandbox::new("leaving");
        let ant = sandbox.mount("ant", &format!("memory=16M,{options}"));
        let join = format!("join={},{options}", sandbox.address("ant"));
        let bee = sandbox.mount("bee", &join);
        let data = Vec::from_iter(1..=251).repeat(data_mib * MIB / 251);
        std::fs::write(format!("{bee}/data"), &data).unwrap();
        Self { bee_pid: sandbox.pid("bee").unwrap(), sandbox, ant, bee, join, data }
    }

    fn assert_intact(&self, mountpoint: &str) {
        assert!(std::fs::read(format!("{mountpoint}/data")).unwrap() == self.data);
    }

    fn wait_until_blocked(&self, node: &str, reason: &str) {
        wait_for(reason, || {
            let status: serde_json::Value =
                serde_json::from_slice(&self.sandbox.scifs(&["status", node, "--json"]).stdout).ok()?;
            (status["leaving"]["blocker"]["reason"] == reason).then_some(())
        });
    }

    fn unmount_bee_without_room(&self) {
        umount(&self.bee);
        self.wait_until_blocked(&self.bee, "no_memory");
    }

    fn assert_output(&self, arguments: &[&str], code: i32, expected: &str) {
        let output = self.sandbox.scifs(arguments);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
    }
}

fn umount(mountpoint: &str) {
    // A lazy unmount tolerates descriptors that another test's child process has briefly inherited.
    assert_success(&Command::new("umount").args(["-l", mountpoint]).output().unwrap(), "umount");
}

fn wait_for_exit(pid: u32) {
    wait_for("the node to exit", || (!is_running(pid)).then_some(()));
}

fn refuses_unless_forced(command: &str) {
    let pair = Pair::new(20, "");
    pair.assert_output(&[command, &pair.bee], 32, "MiB of memory is missing");
    pair.assert_intact(&pair.bee);
    std::fs::write(format!("{}/new", pair.bee), "still writable").unwrap();
    pair.assert_output(&[command, "--force", &pair.bee], 0, "MiB of data was lost");
    assert!(!is_mounted(&pair.bee) && !is_running(pair.bee_pid));
    assert!(std::fs::read(format!("{}/data", pair.ant)).is_err());
    // The last node ends the cluster.
    pair.sandbox.ok(&[command, &pair.ant]);
}

#[test]
fn umount_refuses_to_lose_data_unless_forced() {
    refuses_unless_forced("umount");
}

#[test]
fn leave_refuses_to_lose_data_unless_forced() {
    refuses_unless_forced("leave");
}

#[test]
fn new_member_does_not_mistake_its_removal_for_an_expulsion() {
    let sandbox = Sandbox::new("brief");
    sandbox.mount("ant", "");
    let join = format!("join={}", sandbox.address("ant"));
    for number in 2..5 {
        let bee = sandbox.mount("bee", &join);
        assert_eq!(sandbox.status("bee")["number"], number, "its predecessor must not have rejoined");
        sandbox.ok(&["umount", &bee]);
    }
}

#[test]
fn redundant_copies_count_as_free_memory() {
    let pair = Pair::new(12, "");
    pair.assert_intact(&pair.ant);
    pair.sandbox.ok(&["umount", &pair.bee]);
    pair.assert_intact(&pair.ant);
}

#[test]
fn unmounted_node_serves_its_pages_until_a_file_is_deleted() {
    let pair = Pair::new(4, "");
    std::fs::write(format!("{}/ballast", pair.bee), vec![1; 16 * MIB]).unwrap();
    pair.unmount_bee_without_room();
    assert!(pair.sandbox.ok(&["status", &pair.bee]).contains("WAITING TO LEAVE"));
    pair.assert_intact(&pair.ant);
    std::fs::remove_file(format!("{}/ballast", pair.ant)).unwrap();
    wait_for_exit(pair.bee_pid);
    pair.assert_intact(&pair.ant);
}

#[test]
fn terminated_node_lets_others_leave_and_exits_when_a_node_joins() {
    let pair = Pair::new(32, "");
    let cat = pair.sandbox.mount("cat", &format!("memory=16M,{}", pair.join));
    signal(pair.bee_pid, Signal::TERM);
    pair.wait_until_blocked("bee", "no_memory");
    signal(pair.bee_pid, Signal::TERM);
    pair.sandbox.ok(&["umount", &cat]);
    let dog = pair.sandbox.mount("dog", &pair.join);
    wait_for_exit(pair.bee_pid);
    pair.assert_intact(&dog);
}

#[test]
fn mounting_again_with_the_same_name_and_address_takes_over_the_pages() {
    let pair = Pair::new(20, "");
    pair.unmount_bee_without_room();
    pair.sandbox.mount("bee", &format!("listen={}", pair.sandbox.address("bee")));
    wait_for_exit(pair.bee_pid);
    pair.assert_intact(&pair.bee);
}

#[test]
fn waiting_node_can_be_forced_through_its_mountpoint() {
    let pair = Pair::new(20, "");
    pair.unmount_bee_without_room();
    pair.assert_output(&["umount", "--force", &pair.bee], 0, "data was lost");
    assert_eq!(pair.sandbox.members("ant"), 1);
}

#[test]
fn stopping_the_last_mount_also_stops_waiting_nodes() {
    let pair = Pair::new(20, "");
    pair.unmount_bee_without_room();
    pair.sandbox.ok(&["umount", &pair.ant]);
    wait_for_exit(pair.bee_pid);
}

#[test]
fn unmounting_all_nodes_of_a_full_cluster_ends_it() {
    let pair = Pair::new(44, "");
    let cat = pair.sandbox.mount("cat", &pair.join);
    std::fs::write(format!("{cat}/more"), &pair.data).unwrap();
    let pids = ["ant", "bee", "cat"].map(|name| pair.sandbox.pid(name).unwrap());
    [&*pair.bee, &cat, &pair.ant].into_iter().for_each(umount);
    pids.into_iter().for_each(wait_for_exit);
}

#[test]
fn node_without_a_quorum_keeps_its_pages_until_the_quorum_returns() {
    let pair = Pair::new(4, SHORT_TIMEOUT);
    let ant_pid = pair.sandbox.pid("ant").unwrap();
    signal(ant_pid, Signal::STOP);
    pair.assert_output(&["leave", "bee"], 32, "quorum");
    signal(pair.bee_pid, Signal::TERM);
    pair.wait_until_blocked("bee", "no_quorum");
    signal(ant_pid, Signal::CONT);
    wait_for_exit(pair.bee_pid);
    pair.assert_intact(&pair.ant);
}

#[test]
fn leaving_node_waits_for_its_only_peer_to_rejoin() {
    let pair = Pair::new(0, SHORT_TIMEOUT);
    std::fs::write(format!("{}/file", pair.ant), "content").unwrap();
    let ant_pid = pair.sandbox.pid("ant").unwrap();
    signal(pair.bee_pid, Signal::STOP);
    signal(ant_pid, Signal::TERM);
    wait_for("the expulsion", || (pair.sandbox.members("ant") == 1).then_some(()));
    pair.wait_until_blocked("ant", "unreachable");
    signal(pair.bee_pid, Signal::CONT);
    wait_for_exit(ant_pid);
    assert_eq!(wait_for("the file", || std::fs::read(format!("{}/file", pair.bee)).ok()), b"content");
}

#[test]
fn drain_empties_a_busy_node_while_others_keep_writing() {
    let pair = Pair::new(20, "");
    let cat = pair.sandbox.mount("cat", &pair.join);
    let busy = std::fs::File::create(format!("{}/busy", pair.bee)).unwrap();
    busy.write_all_at(b"still open", 0).unwrap();
    let counter = std::fs::File::create(format!("{cat}/counter")).unwrap();
    let mut drain = pair.sandbox.command(&["drain", &pair.ant, "bee", "--json"]);
    let mut drain = drain.stdout(Stdio::piped()).spawn().unwrap();
    wait_for("the drain", || {
        counter.write_all_at(b"written", 0).unwrap();
        assert_eq!(std::fs::read(format!("{}/counter", pair.ant)).unwrap(), b"written");
        drain.try_wait().unwrap()
    });
    let result: serde_json::Value =
        serde_json::from_str(&assert_success(&drain.wait_with_output().unwrap(), "drain")).unwrap();
    assert!(result["number"] == 2 && result["handed_over_bytes"].as_u64() >= Some(20 << 20), "{result}");
    wait_for_exit(pair.bee_pid);
    assert!(!is_mounted(&pair.bee));
    pair.assert_intact(&cat);
    assert_eq!(std::fs::read(format!("{cat}/busy")).unwrap(), b"still open");
}

#[test]
fn drain_refuses_to_lose_data() {
    let pair = Pair::new(20, "");
    pair.assert_output(&["drain", &pair.ant, "wasp"], 1, "its members are: ant (1), bee (2)");
    pair.assert_output(&["drain", &pair.ant, "2"], 32, "MiB of memory is missing");
    pair.assert_intact(&pair.bee);
    assert!(pair.sandbox.ok(&["drain", &pair.ant, "ant"]).contains("can be switched off"));
    pair.assert_output(&["drain", &pair.bee, "bee"], 32, "no member would remain");
    pair.assert_intact(&pair.bee);
}
