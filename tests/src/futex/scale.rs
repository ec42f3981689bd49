//! Counts the messages of barrier rounds in large clusters without faults.

use std::collections::VecDeque;

use scifs::peers::{Epoch, Member, MemberNo, View};
use scifs::sync::common::{Effect, Engine, Event};
use scifs::sync::futex::{BarrierName, FutexProtocol, Input, Token};

/// Whether the death of a party would break the barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parties {
    /// As with `pthread_barrier_wait`.
    Anonymous,
    /// As with `scifs_barrier`.
    Participants,
}

/// A cluster whose network delivers all messages in the order in which they were sent.
#[derive(Debug)]
pub struct LargeCluster {
    engines: Vec<Engine<FutexProtocol>>,
    last_token: u64,
}

impl LargeCluster {
    pub fn new(nodes: u32) -> Self {
        let members = (0..nodes).map(|no| Member::contributor(MemberNo(no), Epoch(0))).collect();
        let view = View::new(Epoch(1), members);
        // No node is recovering, so the initial reports are not needed.
        let engines = (0..nodes).map(|no| Engine::new(MemberNo(no), view.clone()).0).collect();
        Self { engines, last_token: 0 }
    }

    /// Returns the largest number of trees that a node is part of.
    pub fn trees_max(&self) -> usize {
        self.engines.iter().map(|engine| engine.protocol.trees().count()).max().unwrap_or(0)
    }

    /// Runs one round with `per_node` parties on each node, and checks its results. Returns how many messages
    /// the busiest node has sent and received.
    pub fn meet(&mut self, name: &str, kind: Parties, per_node: u64) -> u64 {
        let name = BarrierName::new(1000, name).expect("a valid name");
        let parties = self.engines.len() as u32 * per_node as u32;
        let mut messages = vec![0; self.engines.len()];
        let mut results = Vec::new();
        for process in 0..per_node {
            for node in 0..self.engines.len() {
                assert!(results.is_empty(), "a party passed before all had arrived");
                self.last_token += 1;
                let process = (kind == Parties::Participants).then_some(process);
                let arrival = Input::Arrive { name, parties, process, token: Token(self.last_token) };
                self.settle(node, arrival, &mut messages, &mut results);
            }
        }
        assert_eq!(results.len(), parties as usize, "all parties must pass");
        assert_eq!(results.iter().sum::<u32>(), 1, "exactly one party must be the leader");
        messages.into_iter().max().unwrap_or(0)
    }

    /// Lets `per_node` parties on each node gather, and checks that none proceeds before the last. Returns how many
    /// messages the busiest node has sent and received.
    pub fn gather(&mut self, name: &str, per_node: usize) -> u64 {
        let name = BarrierName::new(1000, name).expect("a valid name");
        let nodes = self.engines.len();
        let mut messages = vec![0; nodes];
        let mut results = Vec::new();
        for party in 0..nodes * per_node {
            assert!(results.is_empty(), "a party proceeded before all had gathered");
            self.last_token += 1;
            let input = Input::Gather { name, token: Token(self.last_token) };
            self.settle(party % nodes, input, &mut messages, &mut results);
        }
        assert_eq!(results.len(), nodes * per_node, "all parties must proceed");
        messages.into_iter().max().unwrap_or(0)
    }

    /// Handles an input and all messages that follow from it.
    fn settle(&mut self, node: usize, input: Input, messages: &mut [u64], results: &mut Vec<u32>) {
        let mut events = VecDeque::from([(node, Event::Local(input))]);
        while let Some((node, event)) = events.pop_front() {
            for effect in self.engines[node].handle(event) {
                match effect {
                    Effect::Send { to, message } => {
                        messages[node] += 1;
                        messages[to.0 as usize] += 1;
                        let from = MemberNo(node as u32);
                        events.push_back((to.0 as usize, Event::Message { from, message }));
                    }
                    Effect::Complete { result: Ok(result), .. } => results.push(result),
                    other => panic!("unexpected effect on node {node}: {other:?}"),
                }
            }
        }
    }
}
