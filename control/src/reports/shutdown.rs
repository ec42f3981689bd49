//! The steps that end a cluster, and what its members answer.

use std::collections::BTreeMap;
use std::time::Duration;

use scios::NodeId;
use scios::cluster::View;
use serde::{Deserialize, Serialize};

use super::checkpoint::{Progress, StateStatus};
use super::departure::Blocker;

pub const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A request to every member. Each is idempotent, and does not block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShutdownStep {
    Status,
    /// Starts a checkpoint on a member with `state=`.
    Checkpoint,
    /// Makes the member unmount, and keep its pages until the other members have unmounted.
    Stop(StopRequest),
    /// Announces that the final checkpoints are complete, and that members may now discard their pages.
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopRequest {
    /// The members up to this number are shutting down, and so must not receive pages.
    pub newest: u32,
    /// A member had `state=` when the shutdown began. Only a node of release 0.1 needs this to keep the
    /// cluster from ending without a final checkpoint, and it refuses a request that lacks the field.
    #[serde(default)]
    pub must_save: bool,
}

/// The checkpoints of a member, if it has `state=`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ShutdownReply(pub Option<StateStatus>);

/// The replies of all members to one step.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ShutdownReport {
    pub members: Vec<String>,
    /// The highest member number.
    pub newest: u32,
    /// The members that did not reply.
    pub silent: Vec<String>,
    /// The members with `state=`.
    pub states: Vec<(String, StateStatus)>,
}

impl ShutdownReport {
    pub fn new(view: &View, mut replies: BTreeMap<NodeId, Option<ShutdownReply>>) -> Self {
        let mut report = Self::default();
        for member in view.members() {
            report.members.push(member.name.clone());
            report.newest = member.number;
            match replies.remove(&member.id).flatten() {
                Some(ShutdownReply(Some(state))) => report.states.push((member.name.clone(), state)),
                Some(ShutdownReply(None)) => {}
                None => report.silent.push(member.name.clone()),
            }
        }
        report
    }

    /// Returns the progress of the largest running checkpoint. Once all have ended, fails if any has failed.
    pub fn checkpoint_progress(&self) -> Result<Option<Progress>, Blocker> {
        let running = self.states.iter().filter_map(|(_, state)| state.progress);
        if let Some(progress) = running.max_by_key(|progress| progress.total) {
            return Ok(Some(progress));
        }
        match self.states.iter().find_map(|(member, state)| Some((member.clone(), state.error.clone()?))) {
            Some((member, error)) => Err(Blocker::Checkpoint { member, error }),
            None => Ok(None),
        }
    }

    /// Returns the step that stops the members of this report.
    pub fn stop_step(&self) -> ShutdownStep {
        ShutdownStep::Stop(StopRequest { newest: self.newest, must_save: !self.states.is_empty() })
    }

    pub fn require_replies(self) -> Result<Self, Blocker> {
        if self.silent.is_empty() { Ok(self) } else { Err(Blocker::Unreachable { members: self.silent }) }
    }
}

/// Makes every member with `state=` write a checkpoint, and waits for them. `run` performs a step on all
/// members.
pub fn checkpoint_members<E: From<Blocker>>(
    mut run: impl FnMut(ShutdownStep) -> Result<ShutdownReport, E>,
    mut on_progress: impl FnMut(Progress),
) -> Result<ShutdownReport, E> {
    let mut report = run(ShutdownStep::Checkpoint)?.require_replies()?;
    while let Some(progress) = report.checkpoint_progress()? {
        on_progress(progress);
        std::thread::sleep(CHECKPOINT_POLL_INTERVAL);
        report = run(ShutdownStep::Status)?.require_replies()?;
    }
    Ok(report)
}
