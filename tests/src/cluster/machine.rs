//! The state machine of simulated clusters: an append-only list that returns each command's position.
//!
//! This exposes duplicate application, diverging replicas and non-linearizable results.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use scios::cluster::StateMachine;

/// The state digest after each log index, shared by all replicas in a run.
#[derive(Clone, Debug, Default)]
pub struct Histories(Arc<Mutex<Shared>>);

#[derive(Debug, Default)]
struct Shared {
    after: BTreeMap<u64, u64>,
    conflict: Option<String>,
}

impl Histories {
    /// Returns the first divergence between two replicas, if any.
    pub fn conflict(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).conflict.clone()
    }

    fn record(&self, index: u64, digest: u64) {
        let mut shared = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = *shared.after.entry(index).or_insert(digest);
        if known != digest && shared.conflict.is_none() {
            shared.conflict = Some(format!("replicas diverge at index {index}: {known:x} and {digest:x}"));
        }
    }
}

/// One replica.
#[derive(Clone, Debug)]
pub struct CommandList {
    commands: Vec<u64>,
    histories: Histories,
    /// The number of zero `u64`s appended to each snapshot to enlarge it.
    snapshot_padding: usize,
}

impl CommandList {
    pub fn new(histories: Histories, snapshot_padding: usize) -> Self {
        Self { commands: Vec::new(), histories, snapshot_padding }
    }

    /// Returns the applied commands in order.
    pub fn commands(&self) -> &[u64] {
        &self.commands
    }

    fn digest(&self) -> u64 {
        let fold = |hash: u64, command: &u64| (hash ^ command).wrapping_mul(0x100_0000_01b3).rotate_left(7);
        self.commands.iter().fold(0xcbf2_9ce4_8422_2325, fold)
    }
}

impl StateMachine for CommandList {
    fn apply(&mut self, index: u64, _proposer: scios::NodeId, command: &[u8]) -> Vec<u8> {
        let command = command.try_into().map_or(0, u64::from_le_bytes);
        self.commands.push(command);
        self.histories.record(index, self.digest());
        (self.commands.len() as u64).to_le_bytes().to_vec()
    }

    fn snapshot(&self) -> Vec<u8> {
        let padding = std::iter::repeat_n(&0, self.snapshot_padding);
        self.commands.iter().chain(padding).flat_map(|c| c.to_le_bytes()).collect()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        if !snapshot.len().is_multiple_of(8) {
            return Err(format!("snapshot length {} is not a multiple of 8", snapshot.len()));
        }
        let commands = snapshot.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        self.commands = commands.filter(|c| *c != 0).collect();
        Ok(())
    }
}
