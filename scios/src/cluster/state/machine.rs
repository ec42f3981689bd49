//! The interface through which upper layers add their own replicated state.

use std::any::Any;

use super::view::View;
use crate::NodeId;

/// A replicated state machine, such as the namespace. Every replica applies the same commands in the same
/// order, so implementations must be deterministic.
pub trait StateMachine: Any + Send {
    /// Applies a command and returns a result of at most `RESULT_BYTES_MAX` bytes.
    fn apply(&mut self, index: u64, proposer: NodeId, command: &[u8]) -> Vec<u8>;

    /// Handles a view change. Called at the same log position on every replica.
    fn members_changed(&mut self, _index: u64, _view: &View) {}

    /// Handles a forced recovery. The last commands of the old cluster may be lost, although survivors have
    /// seen identifiers that they allocated.
    fn recovered(&mut self) {}

    /// Serializes the whole state.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the state with a snapshot. On error, the state must be unchanged.
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String>;
}

impl<M: StateMachine + ?Sized> StateMachine for Box<M> {
    fn apply(&mut self, index: u64, proposer: NodeId, command: &[u8]) -> Vec<u8> {
        (**self).apply(index, proposer, command)
    }
    fn members_changed(&mut self, index: u64, view: &View) {
        (**self).members_changed(index, view);
    }
    fn recovered(&mut self) {
        (**self).recovered();
    }
    fn snapshot(&self) -> Vec<u8> {
        (**self).snapshot()
    }
    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        (**self).restore(snapshot)
    }
}

/// An empty state machine, for nodes that replicate only the membership.
#[derive(Clone, Copy, Debug, Default)]
pub struct NullStateMachine;

impl StateMachine for NullStateMachine {
    fn apply(&mut self, _index: u64, _proposer: NodeId, _command: &[u8]) -> Vec<u8> {
        Vec::new()
    }
    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }
    fn restore(&mut self, _snapshot: &[u8]) -> Result<(), String> {
        Ok(())
    }
}
