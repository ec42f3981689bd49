//! Lockstep execution of one sequence by one process per mount: the worker protocol and per-worker state.

use std::io;
use std::path::PathBuf;

use rustix::io::Errno;

use super::execute::{Executor, OpenFile, Request, StepError};
use super::steps::{Step, Steps};
use crate::shared::map_mode::MapMode;

/// A message from the coordinator to a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// Execute the whole sequence in this process.
    RunAll(Request),
    /// Open an existing file on one mount and prepare to execute that mount's steps.
    Join { node: usize, name: String, request: Request },
    /// Execute or verify the selected step at position `at`.
    Phase { at: usize, phase: Phase },
    /// Close the file.
    Leave,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Execute,
    Verify,
}

impl Task {
    pub fn to_line(&self) -> String {
        match self {
            Self::RunAll(request) => format!("all {}", request.to_line()),
            Self::Join { node, name, request } => format!("join {node} {name} {}", request.to_line()),
            Self::Phase { at, phase: Phase::Execute } => format!("do {at}"),
            Self::Phase { at, phase: Phase::Verify } => format!("verify {at}"),
            Self::Leave => "leave".into(),
        }
    }

    pub fn parse(line: &str) -> Option<Self> {
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        Some(match word {
            "all" => Self::RunAll(Request::parse(rest)?),
            "join" => {
                let (node, rest) = rest.split_once(' ')?;
                let (name, request) = rest.split_once(' ')?;
                Self::Join { node: node.parse().ok()?, name: name.into(), request: Request::parse(request)? }
            }
            "do" => Self::Phase { at: rest.parse().ok()?, phase: Phase::Execute },
            "verify" => Self::Phase { at: rest.parse().ok()?, phase: Phase::Verify },
            "leave" => Self::Leave,
            _ => return None,
        })
    }
}

/// One worker's state in a lockstep run. Its private model replays the steps of all workers.
pub(super) struct Participant {
    executor: Executor,
    steps: Vec<Step>,
    /// Number of steps applied to the model.
    applied: usize,
}

impl Participant {
    pub(super) fn new(
        mode: MapMode,
        dirs: &[PathBuf],
        node: usize,
        name: &str,
        request: &Request,
    ) -> io::Result<Self> {
        let list = Steps::new(request.seed, request.count, dirs.len(), request.maps);
        let dir = dirs.get(node).ok_or(io::ErrorKind::NotFound)?;
        let nodes = [(node, OpenFile::open(mode, dir.join(name), list.size_max)?)].into();
        let executor = Executor::with_nodes(nodes, request.maps, list.size_max);
        let steps = request.kept.iter().filter_map(|index| list.steps.get(*index).copied()).collect();
        Ok(Self { executor, steps, applied: 0 })
    }

    pub(super) fn run_phase(&mut self, at: usize, phase: Phase) -> Result<(), StepError> {
        self.update_model(at);
        let Some(step) = self.steps.get(at).copied() else {
            // A position past the last step requests the final comparison.
            let own = *self.executor.nodes.keys().next().ok_or(Errno::BADF)?;
            return self.executor.compare_all(own);
        };
        match phase {
            Phase::Execute => self.executor.perform(&step),
            Phase::Verify => {
                self.update_model(at + 1);
                self.executor.witness(&step)
            }
        }
    }

    fn update_model(&mut self, to: usize) {
        while let Some(step) = self.steps.get(self.applied).filter(|_| self.applied < to) {
            self.executor.update_model(step);
            self.applied += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_round_trips() {
        let request = Request { seed: 7, count: 100, maps: true, kept: vec![0, 5, 99] };
        let join = Task::Join { node: 2, name: "file".into(), request: request.clone() };
        let phase = |phase| Task::Phase { at: 5, phase };
        for task in [Task::RunAll(request), join, phase(Phase::Execute), phase(Phase::Verify), Task::Leave] {
            assert_eq!(Task::parse(&task.to_line()), Some(task));
        }
        assert_eq!(Task::parse("do something"), None);
    }
}
