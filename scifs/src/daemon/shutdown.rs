//! Coordinates the end of a cluster: `scifs shutdown`, and the final checkpoints. See `WIRE.md`.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use scifs_control::reports::shutdown::{ShutdownReply, ShutdownReport, ShutdownStep};
use scios::NodeId;
use scios::node::{AnyCluster, Node};
use scios::rpc::{CallError, Request, Responder, RetryPolicy};
use serde::{Deserialize, Serialize};

use super::Departure;
use super::checkpointer::Checkpointer;
use crate::peers::MessageKind;

/// Shorter than the timeout of the control request that waits for the calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ShutdownRequest(ShutdownStep);

impl Request for ShutdownRequest {
    const KIND: u16 = MessageKind::ShutdownStep as u16;
    const IDEMPOTENT: bool = true;
    type Reply = ShutdownReply;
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

    pub(super) fn on_step(
        self: &Arc<Self>,
        ShutdownRequest(step): ShutdownRequest,
        responder: Responder<ShutdownRequest>,
    ) {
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
        let mut replies =
            incarnation.rpc().call_all(others(), &ShutdownRequest(step), CALL_TIMEOUT, &AlwaysRetry(cluster));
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
    use scifs_control::reports::shutdown::StopRequest;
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
