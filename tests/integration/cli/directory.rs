//! Checks the directory service of `examples/directory` against a model, on three nodes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use scifs_harness::{Cluster, assert_success, wait_for};
use scios::sample_size;

use super::heap::build;
use super::programs::Driver;

const CLIENTS: usize = 3;

type Entries = BTreeMap<String, String>;

/// A change of a key; `None` removes it.
struct Change {
    key: String,
    value: Option<String>,
}

/// Each client changes its own keys, which makes the model exact. They alternate, and so share all leaves.
struct Trial {
    cluster: Cluster,
    program: PathBuf,
    clients: Vec<Driver>,
    watcher: Driver,
    model: Entries,
    /// What the watcher has reported.
    mirror: Entries,
    random: u64,
}

fn apply(entries: &mut Entries, line: &str) {
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["reset"] => entries.clear(),
        ["entry", key, value] => drop(entries.insert(key.into(), value.into())),
        ["absent", key] => drop(entries.remove(key)),
        _ => panic!("{line}"),
    }
}

impl Change {
    fn command(&self) -> String {
        match &self.value {
            Some(value) => format!("put {} {value}", self.key),
            None => format!("remove {}", self.key),
        }
    }

    /// Returns what `get` prints afterwards.
    fn outcome(&self) -> String {
        match &self.value {
            Some(value) => format!("entry {} {value}", self.key),
            None => format!("absent {}", self.key),
        }
    }
}

impl Trial {
    fn new(options: &str) -> Self {
        let cluster = Cluster::with_options(CLIENTS, options);
        let program = build(cluster.sandbox(), "gcc", "examples/directory/directory.c");
        let start = |node| {
            let mut command = Command::new(&program);
            command.arg(cluster.path(node, "names"));
            Driver::start(command)
        };
        let clients = (0..CLIENTS).map(start).collect();
        let mut watcher = start(0);
        assert_eq!(watcher.call("watch"), "reset");
        Self { cluster, program, clients, watcher, model: Entries::new(), mirror: Entries::new(), random: 1 }
    }

    fn command(&self, node: usize) -> Command {
        let mut command = Command::new(&self.program);
        command.arg(self.cluster.path(node, "names"));
        command
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) as usize % bound
    }

    /// Gives every client some changes, each followed by a `get`, without waiting for any.
    fn start_round(&mut self, changes: usize) -> Vec<Vec<Change>> {
        let mut batches = Vec::new();
        for client in 0..CLIENTS {
            let mut batch = Vec::new();
            for _ in 0..changes {
                let key = format!("{:03}-{client}", self.below(1000));
                let change = Change { key, value: (self.below(5) > 0).then(|| self.random.to_string()) };
                self.clients[client].send(&format!("{}\nget {}", change.command(), change.key));
                batch.push(change);
            }
            batches.push(batch);
        }
        batches
    }

    fn finish(&mut self, client: usize, batch: &[Change]) {
        for change in batch {
            assert_eq!(self.clients[client].recv(), "ok");
            assert_eq!(self.clients[client].recv(), change.outcome());
            apply(&mut self.model, &change.outcome());
        }
    }

    /// Kills a client during its batch. The change after its last acknowledged one is complete or absent.
    fn replace(&mut self, client: usize, batch: &[Change], node: usize) {
        let successor = Driver::start(self.command(node));
        let lines = std::mem::replace(&mut self.clients[client], successor).kill_and_drain();
        let acknowledged = lines.iter().filter(|line| *line == "ok").count();
        for change in &batch[..acknowledged] {
            apply(&mut self.model, &change.outcome());
        }
        if let Some(change) = batch.get(acknowledged)
            && self.clients[client].call(&format!("get {}", change.key)) == change.outcome()
        {
            apply(&mut self.model, &change.outcome());
        }
    }

    fn scan(&mut self, client: usize, range: &str) -> Vec<String> {
        self.clients[client].send(&format!("scan {range}"));
        std::iter::repeat_with(|| self.clients[client].recv())
            .take_while(|line| !line.starts_with("total"))
            .collect()
    }

    fn check(&mut self, client: usize) {
        let line = |(key, value): (&String, &String)| format!("entry {key} {value}");
        assert_eq!(self.scan(client, ""), self.model.iter().map(line).collect::<Vec<_>>());
        let first = format!("{:03}-1", self.below(500));
        let end = format!("{:03}-2", 500 + self.below(500));
        let found = self.scan(client, &format!("{first} {end}"));
        assert_eq!(found, self.model.range(first..end).map(line).collect::<Vec<_>>());
        while self.mirror != self.model {
            apply(&mut self.mirror, &self.watcher.recv());
        }
    }

    fn check_heap(&self) {
        let path = self.cluster.path(0, "names").display().to_string();
        assert_eq!(self.cluster.sandbox().json(&["heap", "check", &path])["ok"], true);
    }
}

#[test]
fn directory_and_its_watcher_match_a_model_while_clients_are_killed() {
    let mut trial = Trial::new("memory=128M");
    // These give the tree three levels.
    let fixed = |number| Change { key: format!("{number:03}-fixed"), value: Some("x".into()) };
    for change in (0..1000).step_by(2).map(fixed) {
        assert_eq!(trial.clients[0].call(&change.command()), "ok");
        apply(&mut trial.model, &change.outcome());
    }
    for round in 0..sample_size(3, 300) {
        let victim = round % CLIENTS;
        let batches = trial.start_round(50);
        let (done, rest) = batches[victim].split_at(trial.below(20));
        trial.finish(victim, done);
        trial.replace(victim, rest, victim);
        for client in (0..CLIENTS).filter(|client| *client != victim) {
            trial.finish(client, &batches[client]);
        }
        trial.check(victim);
    }
    trial.check_heap();

    let output = trial.command(1).args(["put", &"k".repeat(48), "v"]).output().unwrap();
    assert_eq!(output.stderr, b"directory: a key can have 47 bytes, and a value 79\n");
    assert_eq!(assert_success(&trial.command(2).args(["get", "x"]).output().unwrap(), "get"), "absent x\n");
}

#[test]
fn directory_and_its_watcher_match_a_model_while_nodes_are_killed() {
    let mut trial = Trial::new("memory=128M,replicas=2");
    // Each victim is the older of the two nodes without the watcher, and is replaced.
    for node in 1..=sample_size(1, 20) {
        let victim = 2 - node % 2;
        let batches = trial.start_round(30);
        let (done, rest) = batches[victim].split_at(5);
        trial.finish(victim, done);
        trial.cluster.crash(node);
        for client in (0..CLIENTS).filter(|client| *client != victim) {
            trial.finish(client, &batches[client]);
        }
        wait_for("the view", || (trial.cluster.status(0)["members"].as_array()?.len() == 2).then_some(()));
        trial.cluster.add();
        wait_for("the repair", || {
            let status = trial.cluster.status(0);
            (status["voters_settled"] == true && status["replication"]["under_replicated_files"] == 0)
                .then_some(())
        });
        trial.replace(victim, rest, node + 2);
        trial.check(victim);
    }
    trial.check_heap();
}
