//! Tests of nodes that share one `join=` list: who creates the cluster, when, and from which image.

use std::fs::{self, File};
use std::process::Stdio;

use rustix::process::Signal;
use scifs_harness::{ChildGuard, Sandbox, free_port, is_mounted, is_running, signal, wait_for};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

/// Three machines with one configuration, and a state directory each.
struct Machines {
    sandbox: Sandbox,
    addresses: [String; 3],
}

impl Machines {
    fn new(test: &str) -> Self {
        // Each test has its own loopback network, so that no other takes the port of a stopped node.
        let port = free_port().replace("127.0.0.1", "");
        let network =
            test.bytes().fold(std::process::id(), |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        let address = |host| format!("127.{}.{}.{host}{port}", 1 + network % 250, network / 250 % 250);
        Self { sandbox: Sandbox::new(test), addresses: [1, 2, 3].map(address) }
    }

    /// Runs the mount command of one machine, without waiting for it.
    fn spawn(&self, host: usize, options: &str) -> ChildGuard {
        let name = NAMES[host];
        let join = self.addresses.each_ref().map(|address| format!("join={address}")).join(",");
        let options = format!(
            "name={name},listen={},{join},memory=64M,state={},checkpoint_s=0,{options}",
            self.addresses[host],
            self.sandbox.path(&format!("state-{name}"))
        );
        let mut command = self.sandbox.command(&[&self.sandbox.mkdir(name), "-o", &options]);
        ChildGuard(command.stderr(Stdio::piped()).spawn().unwrap())
    }

    /// Starts machines in this order, each once the previous one is waiting.
    fn boot(&self, order: [usize; 3]) {
        let mut commands = Vec::new();
        for host in order {
            commands.push(self.spawn(host, ""));
            if commands.len() < order.len() {
                self.wait_until_it_says(host, "waiting for");
            }
        }
        for command in commands {
            expect_success(command);
        }
        assert_eq!(self.sandbox.members("n1"), 3);
    }

    fn wait_until_it_says(&self, host: usize, words: &str) -> String {
        wait_for(words, || {
            let status = self.sandbox.scifs(&["status", &self.sandbox.path(NAMES[host])]);
            Some(String::from_utf8_lossy(&status.stderr).into_owned()).filter(|text| text.contains(words))
        })
    }

    fn pid(&self, host: usize) -> u32 {
        self.sandbox.pid(NAMES[host]).unwrap()
    }

    fn file(&self, host: usize) -> String {
        self.sandbox.path(&format!("{}/file", NAMES[host]))
    }
}

#[track_caller]
fn expect_success(mut command: ChildGuard) {
    assert_eq!(command.wait_for_exit(), Some(0), "{}", command.stderr());
}

#[test]
fn a_restarted_first_node_waits_for_unreachable_members_and_rejoins_their_cluster() {
    let machines = Machines::new("founding-silent");
    let sandbox = &machines.sandbox;
    machines.boot([1, 0, 2]);
    fs::write(machines.file(1), "kept").unwrap();
    sandbox.ok(&["umount", &sandbox.path("n1")]);
    let cluster = sandbox.status("n2")["cluster"].clone();
    let others = [machines.pid(1), machines.pid(2)];
    for pid in others {
        signal(pid, Signal::STOP);
    }
    let mut command = machines.spawn(0, "");
    // By then the connection attempts have timed out.
    let message = machines.wait_until_it_says(0, "did not finish the handshake");
    assert!(message.contains(&format!("waiting for {}", machines.addresses[1..].join(", "))), "{message}");
    for pid in others {
        signal(pid, Signal::CONT);
    }
    assert_eq!(command.wait_for_exit(), Some(0));
    assert!(command.stderr().contains("found_without="));
    assert_eq!(sandbox.status("n1")["cluster"], cluster);
    assert_eq!(fs::read_to_string(machines.file(0)).unwrap(), "kept");
}

#[test]
fn machines_that_stopped_one_by_one_restart_from_the_newest_image() {
    let machines = Machines::new("founding-newest");
    machines.boot([2, 1, 0]);
    for (host, name) in NAMES.into_iter().enumerate() {
        fs::write(machines.file(host), name).unwrap();
        machines.sandbox.ok(&["umount", &machines.sandbox.path(name)]);
    }
    machines.boot([0, 1, 2]);
    assert_eq!(fs::read_to_string(machines.file(0)).unwrap(), "n3");
}

#[test]
fn a_cluster_is_created_without_a_machine_only_if_that_is_declared_dead() {
    let machines = Machines::new("founding-dead");
    let second = machines.spawn(1, "");
    let first = machines.spawn(0, "");
    machines.wait_until_it_says(0, &format!("waiting for {}, where", machines.addresses[2]));
    // Cancelling the command must not leave a daemon that mounts later.
    let pid = machines.pid(0);
    drop(first);
    wait_for("the daemon to exit", || (!is_running(pid)).then_some(()));
    expect_success(machines.spawn(0, &format!("found_without={}", machines.addresses[2])));
    expect_success(second);
    assert_eq!(machines.sandbox.members("n2"), 2);
}

#[test]
fn a_node_that_starts_during_a_shutdown_waits_for_the_next_cluster() {
    let machines = Machines::new("founding-stopping");
    let sandbox = &machines.sandbox;
    machines.boot([0, 1, 2]);
    fs::write(machines.file(1), "saved").unwrap();
    sandbox.ok(&["umount", &sandbox.path("n3")]);
    // An open file delays the shutdown.
    let file = File::open(machines.file(1)).unwrap();
    let shutdown = ChildGuard(sandbox.command(&["shutdown", "n1"]).stderr(Stdio::piped()).spawn().unwrap());
    wait_for("the unmount", || (!is_mounted(&sandbox.path("n2"))).then_some(()));
    let mut third = machines.spawn(2, "");
    machines.wait_until_it_says(2, "is shutting down");
    drop(file);
    expect_success(shutdown);
    assert!(third.0.try_wait().unwrap().is_none());
    for command in [machines.spawn(0, ""), machines.spawn(1, ""), third] {
        expect_success(command);
    }
    assert_eq!(fs::read_to_string(machines.file(2)).unwrap(), "saved");
}

#[test]
fn a_shutdown_returns_only_when_the_nodes_of_other_machines_have_stopped() {
    let local = Sandbox::new("founding-local");
    let remote = Sandbox::new("founding-remote");
    local.mount("a", "");
    let status = local.status("a");
    let [address, secret] = ["address", "secret_file"].map(|key| status[key].as_str().unwrap().to_owned());
    for name in ["b", "c", "d"] {
        remote.mount(name, &format!("join={address},secret={secret}"));
    }
    local.ok(&["shutdown", "a"]);
    for name in ["b", "c", "d"] {
        let output = remote.scifs(&["status", name, "--json"]);
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        // The process may still be exiting.
        assert!(status.is_null() || status["standing"] == "left", "{status}");
    }
}
