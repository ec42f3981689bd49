//! Coordinates the end of a cluster: `scifs shutdown`, and the final checkpoints. See `WIRE.md`.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use scios::NodeId;
use scios::cluster::View;
use scios::node::{AnyCluster, Node};
use scios::rpc::{CallError, Request, Responder, RetryPolicy};
use serde::{Deserialize, Serialize};

use super::checkpointer::{Checkpointer, StateStatus};
use super::{Blocker, Departure};
use crate::checkpoint::image::Progress;
use crate::peers::MessageKind;

/// Shorter than the timeout of the control request that waits for the calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);
pub(super) const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(50);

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
pub struct ShutdownReply(pub(super) Option<StateStatus>);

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

impl Request for ShutdownStep {
    const KIND: u16 = MessageKind::ShutdownStep as u16;
    const IDEMPOTENT: bool = true;
    type Reply = ShutdownReply;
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

/// Performs the steps on this member.
#[derive(Debug, Default)]
pub(super) struct ShutdownService {
    /// Set once the node has started.
    parts: OnceLock<NodeParts>,
}

#[derive(Debug)]
struct NodeParts {
    departure: Weak<Departure>,
    checkpointer: Option<Arc<Checkpointer>>,
}

impl ShutdownService {
    pub(super) fn connect(&self, departure: &Arc<Departure>, checkpointer: Option<Arc<Checkpointer>>) {
        self.parts.get_or_init(|| NodeParts { departure: Arc::downgrade(departure), checkpointer });
    }

    pub(super) fn checkpointer(&self) -> Option<&Checkpointer> {
        self.parts.get()?.checkpointer.as_deref()
    }

    pub(super) fn on_step(self: &Arc<Self>, step: ShutdownStep, responder: Responder<ShutdownStep>) {
        match self.run(step, responder.peer()) {
            Some(reply) => responder.reply(&reply),
            None => responder.fail("it is still starting"),
        }
    }

    /// Returns `None` while the node is starting.
    fn run(&self, step: ShutdownStep, from: NodeId) -> Option<ShutdownReply> {
        self.parts.get()?.departure.upgrade()?.on_step(step, from)
    }

    /// Performs a step on the other members, and then on this one. Blocks.
    pub(super) fn run_on_all(&self, step: ShutdownStep, node: &Node) -> ShutdownReport {
        let incarnation = node.incarnation();
        let cluster = incarnation.cluster();
        let view = cluster.view();
        let others = || view.members().map(|member| member.id).filter(|id| *id != incarnation.id());
        for member in others() {
            cluster.keep_connected(member);
        }
        let mut replies = incarnation.rpc().call_all(others(), &step, CALL_TIMEOUT, &AlwaysRetry(cluster));
        replies.insert(incarnation.id(), self.run(step, incarnation.id()));
        ShutdownReport::new(&view, replies)
    }
}

/// Repeats every failed call, because a member that is still starting refuses the steps.
struct AlwaysRetry<'a>(&'a AnyCluster);

impl RetryPolicy for AlwaysRetry<'_> {
    const DELAY: Duration = Duration::from_millis(50);

    fn should_retry(&self, member: NodeId, _: &CallError) -> bool {
        self.0.keep_connected(member);
        true
    }
}

#[cfg(test)]
mod tests {
    use scios::rpc::codec::from_bytes;

    use super::*;

    #[test]
    fn messages_have_their_documented_encoding() {
        use ShutdownStep::{Checkpoint, End, Status, Stop};
        let stop = Stop(StopRequest { newest: 7, must_save: true });
        for (bytes, step) in [(&[0][..], Status), (&[1], Checkpoint), (&[2, 7, 1], stop), (&[3], End)] {
            assert_eq!(from_bytes(bytes), Ok(step));
        }
        assert!(from_bytes::<ShutdownStep>(&[4]).is_err());
        let state =
            from_bytes::<ShutdownReply>(b"\x01\x01i\x01\x01\x02\x03\x04\x05\x01\x01\x06\x07\x01\x01e")
                .unwrap()
                .0
                .unwrap();
        let last = state.last.unwrap();
        let progress = state.progress.unwrap();
        assert_eq!((&*state.image, state.error.as_deref(), last.incremental), ("i", Some("e"), true));
        assert_eq!(
            [
                last.time,
                last.inodes,
                last.data_bytes,
                last.read_bytes,
                last.written_bytes,
                progress.done,
                progress.total
            ],
            [1, 2, 3, 4, 5, 6, 7]
        );
    }
}
