//! Fuzzes Raft message validation: no mutation of a running cluster's messages may make raft-rs panic.

use std::collections::{BTreeMap, VecDeque};

use raft::eraftpb::{ConfState, Message, MessageType, Snapshot};

use super::check_conf;
use crate::NodeId;
use crate::cluster::raft::conf_change::Change;
use crate::cluster::raft::node::{RaftNode, splitmix64};

const NODES: u64 = 3;

fn id(raw: u64) -> NodeId {
    NodeId::new(raw).unwrap()
}

/// Three bare Raft nodes connected by a message queue.
struct TestCluster {
    nodes: BTreeMap<u64, RaftNode>,
    wire: VecDeque<Message>,
    rng: u64,
}

impl TestCluster {
    fn new(seed: u64) -> Self {
        let mut nodes = BTreeMap::from([(1, RaftNode::bootstrap(id(1), seed, vec![1]).unwrap())]);
        nodes.insert(2, RaftNode::join(id(2), seed).unwrap());
        nodes.insert(3, RaftNode::join(id(3), seed).unwrap());
        let mut cluster = Self { nodes, wire: VecDeque::new(), rng: seed };
        cluster.process_ready();
        for change in [Change::AddVoter(id(2)), Change::AddLearner(id(3))] {
            cluster.nodes.get_mut(&1).unwrap().propose_change(&[change]).unwrap();
            cluster.settle();
            cluster.nodes.get_mut(&1).unwrap().propose_change(&[]).unwrap();
            cluster.settle();
        }
        cluster
    }

    fn draw(&mut self, below: u64) -> u64 {
        self.rng = splitmix64(self.rng);
        self.rng % below
    }

    fn process_ready(&mut self) {
        for (raw, node) in &mut self.nodes {
            let wire = &mut self.wire;
            let send = |to: NodeId, mut m: Message| {
                m.from = *raw;
                m.to = to.get();
                wire.push_back(m);
            };
            node.process_ready(|_| {}, send).unwrap();
            if node.snapshot_wanted().is_some() {
                node.store_snapshot(vec![1]).unwrap();
            }
        }
    }

    fn deliver(&mut self, m: Message) {
        let Some(to) = self.nodes.get_mut(&m.to) else { return };
        let what = format!("{m:?}");
        if let Err(fatal) = to.step(m).map(|_| ()) {
            panic!("{fatal}: {what}");
        }
        self.process_ready();
    }

    fn settle(&mut self) {
        for _ in 0..20 {
            while let Some(m) = self.wire.pop_front() {
                self.deliver(m);
            }
            self.nodes.get_mut(&1).unwrap().tick(false).unwrap();
            self.process_ready();
        }
    }

    /// Returns a copy of `m` with one field mutated.
    fn forge(&mut self, m: &Message) -> Message {
        let mut m = m.clone();
        let number = match self.draw(5) {
            0 => 0,
            1 => u64::MAX - self.draw(3),
            2 => self.draw(20),
            3 => m.index.wrapping_add(self.draw(5)).wrapping_sub(2),
            _ => 1 << self.draw(63),
        };
        match self.draw(14) {
            0 => m.term = number,
            1 => m.log_term = number,
            2 => m.index = number,
            3 => m.commit = number,
            4 => m.commit_term = number,
            5 => m.reject_hint = number,
            6 => m.reject = !m.reject,
            7 => (m.from, m.to) = (m.to, m.from),
            8 => m.from = 1 + self.draw(NODES + 1),
            9 => m.to = 1 + self.draw(NODES),
            10 => m.context = b"CampaignTransfer".to_vec().into(),
            11 => {
                for entry in m.entries.iter_mut() {
                    entry.index = number;
                }
            }
            12 => {
                for entry in m.entries.iter_mut() {
                    entry.term = number;
                }
            }
            _ => {
                let kinds = [
                    MessageType::MsgAppend,
                    MessageType::MsgAppendResponse,
                    MessageType::MsgSnapshot,
                    MessageType::MsgHeartbeat,
                    MessageType::MsgHeartbeatResponse,
                    MessageType::MsgRequestVote,
                    MessageType::MsgRequestPreVoteResponse,
                    MessageType::MsgTimeoutNow,
                    MessageType::MsgReadIndex,
                    MessageType::MsgPropose,
                ];
                m.set_msg_type(kinds[self.draw(kinds.len() as u64) as usize]);
            }
        }
        m
    }
}

#[test]
fn forged_messages_never_panic_raft() {
    for seed in 1..=60 {
        let mut cluster = TestCluster::new(seed);
        for round in 0..120 {
            if round % 10 == 0 {
                cluster.nodes.get_mut(&1).unwrap().propose(vec![round as u8]).unwrap();
            }
            for node in cluster.nodes.values_mut() {
                node.tick(false).unwrap();
            }
            cluster.process_ready();
            let Some(m) = cluster.wire.pop_front() else { continue };
            // An accepted forgery can corrupt the cluster, and later panics are out of scope here. So forge
            // one message at a time, then either deliver the original or start a fresh cluster.
            let forged = cluster.forge(&m);
            if forged.term == m.term && cluster.draw(2) == 0 {
                cluster.deliver(forged);
            } else {
                cluster.deliver(forged);
                cluster = TestCluster { rng: cluster.rng, ..TestCluster::new(seed + round) };
                continue;
            }
            cluster.deliver(m);
        }
    }
}

#[test]
fn inconsistent_configurations_are_rejected() {
    let conf = |voters: &[u64], learners: &[u64], outgoing: &[u64], next: &[u64]| ConfState {
        voters: voters.to_vec(),
        learners: learners.to_vec(),
        voters_outgoing: outgoing.to_vec(),
        learners_next: next.to_vec(),
        ..ConfState::default()
    };
    assert!(check_conf(1, &conf(&[1, 2], &[3], &[], &[])).is_ok());
    assert!(check_conf(4, &conf(&[1, 2], &[3], &[1, 4], &[4])).is_ok());
    for wrong in [
        conf(&[], &[1], &[], &[]),
        conf(&[1, 1], &[], &[], &[]),
        conf(&[1, 0], &[], &[], &[]),
        conf(&[1, 2], &[2], &[], &[]),
        conf(&[1, 2], &[3], &[3], &[]),
        conf(&[1, 2], &[], &[], &[3]),
        conf(&[1, 2], &[], &[1], &[1]),
        conf(&[2, 3], &[], &[], &[]),
        ConfState { auto_leave: true, ..conf(&[1, 2], &[], &[], &[]) },
    ] {
        assert!(check_conf(1, &wrong).is_err(), "{wrong:?}");
    }
    assert!(Snapshot::default().is_empty());
}
