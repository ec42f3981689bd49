//! Tests of barrier timeouts and broken barriers, through the C API.

use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;
use scifs_harness::{Sandbox, signal, wait_for};

use super::programs::{Driver, Linkage, PROT_READ_WRITE, compile};

struct Nodes {
    sandbox: Sandbox,
    mounts: Vec<String>,
    program: PathBuf,
}

impl Nodes {
    fn new(test: &str, count: usize, options: &str) -> Self {
        let sandbox = Sandbox::new(test);
        let mounts = sandbox.mount_nodes("n", count, options);
        for mount in &mounts {
            wait_for("a stable voter set", || {
                (sandbox.status(mount)["voters_settled"] == true && sandbox.members(mount) == count)
                    .then_some(())
            });
        }
        let program = compile(&sandbox, Linkage::Shared);
        Self { sandbox, mounts, program }
    }

    fn start(&self, node: usize) -> Driver {
        let mut command = Command::new(&self.program);
        command.env("SCIFS_MOUNT", &self.mounts[node]);
        Driver::start(command)
    }

    /// Returns how many parents and children a node has in barrier trees.
    fn tree_links(&self, node: usize) -> u64 {
        let status = self.sandbox.status(&self.mounts[node]);
        let mut families = status["metrics"]["families"].as_array().unwrap().iter();
        let family = families.find(|family| family["name"] == "scifs_barrier_tree_links_count").unwrap();
        family["series"][0]["value"].as_u64().unwrap()
    }

    /// Makes a process on `node` arrive at a barrier, and returns once it is in the queue.
    fn block(&self, node: usize, process: &mut Driver, name: &str, parties: usize) {
        let waiting = || self.sandbox.status(&self.mounts[node]).to_string().contains(r#""waiting":0"#);
        assert!(waiting(), "another process is waiting on node {node}");
        process.send(&format!("barrier {name} {parties}"));
        wait_for("the arrival", || (!waiting()).then_some(()));
        // This follows the arrival on the same connection, and is refused because of its party count.
        let refused = self.start(node).call(&format!("barrier_timed {name} {} 0", parties + 1));
        assert!(refused.starts_with("error "), "{refused}");
    }
}

/// Runs one round and checks that it has one leader.
fn meet<const N: usize>(name: &str, mut parties: [&mut Driver; N]) {
    for party in parties.iter_mut() {
        party.send(&format!("barrier {name} {N}"));
    }
    let mut results = parties.map(Driver::recv);
    results.sort();
    assert!(results[N - 1] == "1" && results[..N - 1].iter().all(|result| result == "0"), "{results:?}");
}

#[track_caller]
fn assert_broken(response: &str) {
    assert!(response.starts_with("error 130 ") && response.contains("has died"), "{response}");
}

#[test]
fn barrier_breaks_when_a_process_dies() {
    let nodes = Nodes::new("barrier-process", 2, "");
    let [mut early, mut late] = [0, 1].map(|node| nodes.start(node));

    let mut victim = nodes.start(1);
    nodes.block(0, &mut early, "first", 3);
    nodes.block(1, &mut victim, "first", 3);
    victim.kill();
    assert_broken(&early.recv());
    meet("first", [&mut early, &mut late]);

    for death in ["kill", "exit 1", "fork"] {
        let mut victim = nodes.start(1);
        meet("phase", [&mut early, &mut late, &mut victim]);
        nodes.block(0, &mut early, "phase", 3);
        // A forked child must not keep its parent alive.
        let child = (death == "fork").then(|| victim.number("fork_pause"));
        if death == "exit 1" {
            victim.send(death)
        } else {
            victim.kill()
        }
        let responses = [early.recv(), late.call("barrier phase 3")];
        if let Some(child) = child {
            signal(child as u32, Signal::KILL);
        }
        for response in responses.iter() {
            assert_broken(response);
        }
        meet("phase", [&mut early, &mut late]);
    }
}

#[test]
fn barrier_survives_timeouts_clean_exits_and_unrelated_deaths() {
    let nodes = Nodes::new("barrier-intact", 3, "");
    let file = format!("{}/file", nodes.mounts[2]);
    nodes.sandbox.ok(&["create", &file, "--size", "4K"]);
    let [mut coordinator, mut worker] = [0, 1].map(|node| nodes.start(node));
    meet("phase", [&mut coordinator, &mut worker]);
    for process in [&mut coordinator, &mut worker] {
        assert!(process.call("barrier_timed phase 2 1000000").starts_with("error 110 "), "ETIMEDOUT");
    }
    meet("phase", [&mut coordinator, &mut worker]);

    // A new group reuses the name while the old one dies.
    let [mut old, mut coordinator] = [coordinator, nodes.start(0)];
    nodes.block(0, &mut coordinator, "phase", 2);
    worker.kill();
    wait_for("the break", || old.call("barrier_timed phase 3 0").starts_with("error 130 ").then_some(()));
    let mut worker = nodes.start(2);
    assert_eq!([worker.call("barrier phase 2"), coordinator.recv()], ["1", "0"]);

    // Workers leave by exiting and by unmapping, and then their node leaves.
    worker.send("exit 0");
    worker.wait();
    let mut worker = nodes.start(2);
    let address = worker.number(&format!("map {file} {PROT_READ_WRITE}"));
    meet("phase", [&mut coordinator, &mut worker]);
    assert_eq!(worker.call(&format!("unmap {address}")), "0");
    nodes.sandbox.ok(&["umount", &nodes.mounts[2]]);
    wait_for("the node to leave", || (nodes.sandbox.members("n0") == 2).then_some(()));
    worker.kill();
    meet("phase", [&mut coordinator, &mut nodes.start(1)]);
}

#[test]
fn barrier_breaks_when_a_node_is_killed_or_expelled() {
    // There are enough names for the failing node to own some of the queues.
    const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let nodes = Nodes::new("barrier-node", 3, "");
    let daemon = nodes.sandbox.pid("n2").unwrap();
    let mut bystanders = [0, 1].map(|node| nodes.start(node));
    for failure in [Signal::STOP, Signal::KILL] {
        let [mut early, mut late, mut victim] = [0, 1, 2].map(|node| nodes.start(node));
        for name in NAMES {
            meet(name, [&mut early, &mut late, &mut victim]);
        }
        meet("intact", bystanders.each_mut());
        nodes.block(0, &mut early, NAMES[0], 3);
        let mut first_rounds = NAMES.map(|name| {
            let mut pair = [1, 2].map(|node| nodes.start(node));
            for party in pair.iter_mut() {
                party.send(&format!("barrier first-{name} 3"));
            }
            pair
        });
        for mount in &nodes.mounts[1..] {
            let all_waiting = format!(r#""waiting":{}"#, NAMES.len());
            wait_for("the arrivals", || {
                nodes.sandbox.status(mount).to_string().contains(&all_waiting).then_some(())
            });
        }
        // These round trips follow the arrivals to each queue owner, and the owner's messages to node 1.
        for (process, name) in [2, 1].into_iter().flat_map(|node| NAMES.map(|name| (node, name))) {
            assert!(
                nodes.start(process).call(&format!("barrier_timed first-{name} 4 0")).starts_with("error ")
            );
        }

        signal(daemon, failure);
        nodes.sandbox.expel("n2");
        assert_broken(&early.recv());
        for [survivor, _] in first_rounds.iter_mut() {
            assert_broken(&survivor.recv());
        }
        for name in NAMES {
            assert_broken(&late.call(&format!("barrier {name} 3")));
        }
        meet(NAMES[0], [&mut early, &mut late]);
        meet("intact", bystanders.each_mut());
        if failure == Signal::STOP {
            signal(daemon, Signal::CONT);
            for [_, expelled] in first_rounds.iter_mut() {
                assert!(expelled.recv().starts_with("error 5 "));
            }
            wait_for("the rejoin", || (victim.call("nodes") == "3").then_some(()));
            assert_broken(&victim.call("barrier a 3"));
            meet("a", [&mut early, &mut late, &mut victim]);
            wait_for("a stable voter set", || {
                (nodes.sandbox.status("n0")["voters_settled"] == true).then_some(())
            });
        }
    }
}

#[test]
fn barrier_tree_survives_timeouts_and_breaks_when_an_inner_node_is_killed() {
    let nodes = Nodes::new("barrier-tree", 5, "");
    let mut parties = [0, 1, 2, 3, 4].map(|node| nodes.start(node));
    for _ in 0..4 {
        meet("phase", parties.each_mut());
    }
    assert!(parties[4].call("barrier_timed phase 5 1000000").starts_with("error 110 "), "ETIMEDOUT");
    for _ in 0..4 {
        meet("phase", parties.each_mut());
    }

    // In a tree of five nodes, one has a parent and two children.
    let inner = (0..5).find(|node| nodes.tree_links(*node) == 3).expect("the barrier has a tree");
    let mut survivors = Vec::from(parties);
    let _victim = survivors.remove(inner);
    for party in &mut survivors {
        party.send("barrier phase 5");
    }
    nodes.sandbox.crash(&format!("n{inner}"));
    for party in &mut survivors {
        assert_broken(&party.recv());
    }

    let survivors: &mut [Driver; 4] = survivors.as_mut_slice().try_into().unwrap();
    for _ in 0..4 {
        meet("phase", survivors.each_mut());
    }
    let links: u64 = (0..5).filter(|node| *node != inner).map(|node| nodes.tree_links(node)).sum();
    assert_eq!(links, 2 * 3, "the survivors have a new tree");
}
