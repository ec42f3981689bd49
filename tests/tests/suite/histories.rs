//! Runs `histories` on three real nodes, without faults and through outages.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use rustix::process::Signal;
use scifs_harness::{ChildGuard, Cluster, Daemon, Sandbox, run, try_wait_for, wait_for};
use scios::sample_size;

/// A node that is cut off keeps running, so only a real timeout can end its lease.
const PARTITION_OPTIONS: &str = "memory=128M,failure_timeout_ms=3000";

fn histories(nodes: &[Daemon], trials: usize, crossings: usize) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_histories"));
    command.arg("--dirs").args(nodes.iter().map(Daemon::mountpoint));
    command.args([format!("--trials={trials}"), format!("--crossings={crossings}")]);
    command
}

fn report_of(command: &mut Command) -> String {
    let output = command.stderr(Stdio::inherit()).output().unwrap();
    let report = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{report}");
    report
}

fn wait_until_settled(nodes: &[Daemon]) {
    for node in nodes {
        wait_for("all nodes to serve", || {
            let status = node.try_status().ok()?;
            let is_complete = status["members"].as_array()?.len() == nodes.len();
            (is_complete && status["standing"] == "serving" && status["voters_settled"] == true).then_some(())
        });
    }
}

/// Checks histories during which the last node is expelled and joins again. `begin` starts the outage, and
/// then calls its argument, which makes changes on the other nodes.
fn check_outage(nodes: &[Daemon], begin: impl FnOnce(&mut dyn FnMut()), end: impl FnOnce()) {
    let mut command = histories(nodes, 12, 0);
    command.args(["--outage", "--warm-passes=20"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = ChildGuard(command.spawn().unwrap());
    let mut input = child.0.stdin.take().unwrap();
    let mut lines = BufReader::new(child.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "warm");
    wait_for("leases", || (nodes[2].status()["mount"]["cache_leases"].as_u64()? > 0).then_some(()));

    let mut progress = String::new();
    begin(&mut || {
        writeln!(input).unwrap();
        progress = lines.next().unwrap_or_default();
    });
    let expulsion = try_wait_for("the expulsion", || (nodes[0].members().len() == 2).then_some(()));
    // The program cannot exit while it has files open on a stopped daemon, so no assertion may precede this.
    end();
    expulsion.unwrap();
    assert!(progress.starts_with("changed ") && progress != "changed 0", "{progress}");

    wait_until_settled(nodes);
    writeln!(input).unwrap();
    let report = lines.collect::<Vec<_>>().join("\n");
    assert_eq!(child.wait_for_exit(), Some(0), "{report}");
}

#[test]
fn cached_observations_are_linearizable() {
    let cluster = Cluster::new(3);
    let report = report_of(&mut histories(cluster.nodes(), sample_size(36, 3600), 0));
    let observations: u64 = report.split(' ').next().unwrap().parse().unwrap();
    // Most observations are by name, and count at least once here unless leases cover them.
    let requests: u64 = cluster.nodes().iter().map(Daemon::cache_misses).sum();
    assert!(requests < observations / 2, "{observations} observations made {requests} requests");
}

#[test]
fn crossed_mkdir_and_rename_do_not_deadlock() {
    let cluster = Cluster::new(3);
    report_of(&mut histories(cluster.nodes(), 0, sample_size(8, 400)));
}

#[test]
fn histories_are_linearizable_through_a_pause() {
    let cluster = Cluster::new(3);
    let pause = |changes: &mut dyn FnMut()| {
        cluster.signal(2, Signal::STOP);
        cluster.expel_during(2, changes);
    };
    check_outage(cluster.nodes(), pause, || cluster.signal(2, Signal::CONT));
}

#[test]
fn histories_are_linearizable_through_a_partition() {
    let sandbox = Sandbox::new("partition");
    let secret = sandbox.file("secret", b"0123456789abcdefghijklmnopqrstuv", 0o600);
    let start = |name: &str, options: &str, wrapper: &[&str]| {
        let options = format!("{PARTITION_OPTIONS},secret={secret},{options}");
        let wrapper: Vec<_> = wrapper.iter().map(|word| word.to_string()).collect();
        let mut node = Daemon::mount(&sandbox, name, &options, &wrapper).unwrap();
        node.wait_until_ready().unwrap();
        node
    };
    let start_isolated = |name: &str, options: &str, setup: &str| {
        let script = format!(r#"ip link set lo up && {setup} && exec "$@""#);
        start(name, options, &["unshare", "--net", "sh", "-c", &script, "sh"])
    };
    // Two nodes share a network namespace with a bridge, to which the third is connected by a veth pair.
    let setup = "ip link add bridge0 up type bridge && ip address add 10.0.0.1/24 dev bridge0";
    let first = start_isolated("n1", "listen=10.0.0.1:7000", setup);
    let network = format!("--net=/proc/{}/ns/net", first.pid());
    let second = start("n2", "listen=10.0.0.1:7100,join=10.0.0.1:7000", &["nsenter", &network]);
    let setup = format!(
        "nsenter {network} ip link add n3 up master bridge0 type veth peer eth0 netns $$ && \
         ip address add 10.0.0.3/24 dev eth0 && ip link set eth0 up"
    );
    let third = start_isolated("n3", "listen=10.0.0.3:7000,join=10.0.0.1:7000", &setup);
    let nodes = [first, second, third];
    wait_until_settled(&nodes);

    let set_port = |setting: &[&str]| {
        run(Command::new("nsenter").arg(&network).args(["ip", "link", "set", "n3"]).args(setting)).unwrap();
    };
    let partition = |changes: &mut dyn FnMut()| {
        set_port(&["nomaster"]);
        changes();
    };
    check_outage(&nodes, partition, || set_port(&["master", "bridge0"]));
}
