//! Nodes whose `memory=` is more than their host has left. A control group stands in for the host.

use std::fs;
use std::io::Read;
use std::process::{Command, Stdio};

use scifs_harness::{ChildGuard, Daemon, MemoryGroup, NODE_OPTIONS, Sandbox, assert_success, wait_for};

const MIB: u64 = 1 << 20;
/// Numbers of 15 digits fill 600 MiB with lines that all differ.
const DATA: &str = "seq 100000000000000 100000039321599";
const STORE: &str = "dd of=file bs=1M iflag=fullblock";

/// A node that may use all of a host with 256 MiB.
struct SmallHost {
    node: Daemon,
    sandbox: Sandbox,
    group: MemoryGroup,
}

impl SmallHost {
    fn start(test: &str, options: &str) -> Self {
        let sandbox = Sandbox::new(test);
        let group = MemoryGroup::new(256 * MIB);
        let options = format!("{NODE_OPTIONS},memory=100%,{options}");
        let mut node = Daemon::mount(&sandbox, "small", &options, &group.wrapper()).unwrap();
        node.wait_until_ready().unwrap();
        Self { node, sandbox, group }
    }

    fn add_large_node(&self) -> Daemon {
        self.sandbox.node("large", &format!("{NODE_OPTIONS},memory=1G,join={}", self.node.address))
    }

    /// Prepares a script that runs on the host, in the mount.
    fn shell(&self, script: &str) -> Command {
        let mut shell = self.sandbox.external("bash");
        self.group.confine(shell.args(["-ec", script]).current_dir(self.node.mountpoint()))
    }

    fn run(&self, script: &str) {
        assert_success(&self.shell(script).output().unwrap(), script);
    }

    /// Starts a process that holds some private memory until it is dropped.
    fn occupy(&self, mib: u64) -> ChildGuard {
        let script = format!("exec dd if=/dev/zero bs={mib}M count=1 iflag=fullblock");
        let mut process = ChildGuard(self.shell(&script).stdout(Stdio::piped()).spawn().unwrap());
        // dd writes only once it has filled its buffer, and then blocks on the pipe.
        process.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        process
    }

    /// Returns the anonymous and shared memory of the host's processes.
    fn taken_bytes(&self) -> u64 {
        let statistics = fs::read_to_string(self.group.directory().join("memory.stat")).unwrap();
        let lines = statistics.lines().filter_map(|line| line.split_once(' '));
        let taken = lines.filter(|(name, _)| ["rss", "anon", "shmem"].contains(name));
        taken.map(|(_, bytes)| bytes.parse::<u64>().unwrap()).sum()
    }

    fn memory(&self, field: &str) -> u64 {
        self.node.status()["memory"][field].as_u64().unwrap()
    }
}

#[test]
fn a_file_of_more_than_twice_the_host_moves_to_another_node() {
    let host = SmallHost::start("small-host-moves", "");
    let _large = host.add_large_node();
    let _other = host.occupy(64);
    host.run(&format!("{DATA} | {STORE}; {DATA} | cmp - file"));
    assert_eq!(host.group.oom_kills(), 0);
    assert_eq!(host.memory("budget_bytes"), 256 * MIB);
}

#[test]
fn the_spill_file_keeps_its_size_while_the_host_withholds_most_of_the_memory() {
    let host = SmallHost::start("small-host-spills", &format!("spill={}", env!("CARGO_TARGET_TMPDIR")));
    let _other = host.occupy(170);
    wait_for("the node to notice", || (host.memory("withheld_bytes") > 196 * MIB).then_some(()));
    host.run(&format!("{DATA} | {STORE}; {DATA} | cmp - file"));
    assert_eq!(host.group.oom_kills(), 0);
}

#[test]
fn a_lone_node_reports_a_full_host_as_enospc_and_recovers() {
    let host = SmallHost::start("small-host-full", "");
    let other = host.occupy(100);
    let errors = host.shell(&format!("{DATA} | {STORE}")).output().unwrap().stderr;
    let errors = String::from_utf8_lossy(&errors);
    assert!(errors.contains("No space left"), "{errors}");
    host.run("touch new; head -1 file | grep -qx 100000000000000");
    assert!(host.sandbox.ok(&["status", "small"]).contains("for which the host has no room"));

    drop(other);
    fs::remove_file(host.node.mountpoint().join("file")).unwrap();
    let free_bytes = || rustix::fs::statvfs(host.node.mountpoint()).map(|fs| fs.f_bfree * fs.f_frsize);
    wait_for("df to show the memory", || (free_bytes().unwrap() > 160 * MIB).then_some(()));
    host.run("head -c 140M /dev/zero >file");
    assert_eq!(host.group.oom_kills(), 0);
}

#[test]
fn an_idle_node_gives_way_to_growing_processes_and_still_works_without_any_room() {
    let host = SmallHost::start("small-host-yields", "");
    let _large = host.add_large_node();
    host.run(&format!("seq 20000000 | {STORE}"));
    let is_at_minimum = || host.memory("segments_bytes") <= 8 * MIB;
    let mut others = Vec::new();
    // Each step fits the host's reserve of 24 MiB, which the node must then restore.
    while !is_at_minimum() {
        others.push(host.occupy(6));
        wait_for("the node to give way", || {
            (host.taken_bytes() <= 232 * MIB || is_at_minimum()).then_some(())
        });
    }
    others.push(host.occupy(4));
    host.run("seq 1000000 >new; seq 1000000 | cmp - new; seq 20000000 | cmp - file");
    assert_eq!(host.group.oom_kills(), 0);
}
