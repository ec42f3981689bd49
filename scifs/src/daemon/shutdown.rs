//! Coordinates the end of a cluster: `scifs shutdown`, and the final checkpoints. See `WIRE.md`.

use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use scios::NodeId;
use scios::node::Node;
use scios::rpc::{Incoming, Responder, Service};
use serde::{Deserialize, Serialize};

use super::checkpointer::{Checkpointer, StateStatus};
use super::{Blocker, Departure};
use crate::checkpoint::image::Progress;
use crate::namespace::rpc;

pub(super) const SHUTDOWN_KINDS: RangeInclusive<u16> = 336..=351;

/// Shorter than the timeout of the control request that waits for the calls.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A request to every member. Each is idempotent, and does not block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShutdownStep {
    Status,
    /// Starts a checkpoint on a member with `state=`.
    Checkpoint,
    /// Makes the member unmount, and keep its pages until all members up to this number have unmounted.
    Stop(u32),
    /// Announces that the final checkpoints are complete, and that members may now discard their pages.
    End,
}

/// The checkpoints of a member, if it has `state=`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ShutdownReply(Option<StateStatus>);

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

rpc!(ShutdownStep = 336, ShutdownReply = 337);

impl ShutdownReport {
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
    while let Some(progress) =
        report.states.iter().filter_map(|(_, state)| state.progress).max_by_key(|progress| progress.total)
    {
        on_progress(progress);
        std::thread::sleep(POLL_INTERVAL);
        report = run(ShutdownStep::Status)?.require_replies()?;
    }
    match report.states.iter().find_map(|(member, state)| Some((member.clone(), state.error.clone()?))) {
        Some((member, error)) => Err(Blocker::Checkpoint { member, error }.into()),
        None => Ok(report),
    }
}

/// Performs the steps on this member.
#[derive(Debug, Default)]
pub(super) struct ShutdownService {
    /// Set once the node has started.
    parts: OnceLock<(Weak<Departure>, Option<Arc<Checkpointer>>)>,
}

impl ShutdownService {
    pub(super) fn connect(&self, departure: &Arc<Departure>, checkpointer: Option<Arc<Checkpointer>>) {
        self.parts.get_or_init(|| (Arc::downgrade(departure), checkpointer));
    }

    pub(super) fn checkpointer(&self) -> Option<&Checkpointer> {
        self.parts.get()?.1.as_deref()
    }

    /// Returns `None` while the node is starting.
    fn run(&self, step: ShutdownStep, from: NodeId) -> Option<ShutdownReply> {
        let (departure, checkpointer) = (self.parts.get()?.0.upgrade()?, self.checkpointer());
        match step {
            ShutdownStep::Status => {}
            ShutdownStep::Checkpoint => checkpointer.into_iter().for_each(Checkpointer::request),
            ShutdownStep::Stop(newest) => departure.start_shutdown(newest, from)?,
            ShutdownStep::End => {
                checkpointer.into_iter().for_each(Checkpointer::stop);
                departure.set_ending();
            }
        }
        Some(ShutdownReply(checkpointer.map(Checkpointer::status)))
    }

    /// Performs a step on the other members, and then on this one. Blocks.
    pub(super) fn run_on_all(&self, step: ShutdownStep, node: &Node) -> ShutdownReport {
        let (incarnation, deadline) = (node.incarnation(), Instant::now() + CALL_TIMEOUT);
        let (view, (sender, receiver)) = (incarnation.cluster().view(), crossbeam_channel::unbounded());
        let call = |member: NodeId| {
            let sender = sender.clone();
            incarnation.cluster().keep_connected(member);
            let timeout = deadline.saturating_duration_since(Instant::now());
            incarnation.rpc().call(member, &step, &[], timeout, move |reply| {
                // The caller may have timed out.
                let _ = sender.send((member, reply.ok().map(|reply| reply.message)));
            });
        };
        let others = view.members().map(|member| member.id).filter(|id| *id != incarnation.id());
        let (count, mut replies) = (others.map(call).count(), std::collections::BTreeMap::new());
        while replies.len() < count
            && Instant::now() < deadline
            && let Ok((member, reply)) = receiver.recv_deadline(deadline)
        {
            match reply {
                Some(reply) => _ = replies.insert(member, reply),
                None => {
                    std::thread::sleep(RETRY_INTERVAL);
                    call(member);
                }
            }
        }
        replies.extend(self.run(step, incarnation.id()).map(|reply| (incarnation.id(), reply)));
        let mut report = ShutdownReport::default();
        for member in view.members() {
            report.members.push(member.name.clone());
            report.newest = member.number;
            match replies.remove(&member.id) {
                Some(ShutdownReply(state)) => {
                    report.states.extend(state.map(|state| (member.name.clone(), state)))
                }
                None => report.silent.push(member.name.clone()),
            }
        }
        report
    }
}

impl Service for ShutdownService {
    fn request(&self, peer: NodeId, message: Incoming<'_>, responder: Responder) {
        let reply = match message.decode().map(|step| self.run(step, peer)) {
            Ok(Some(reply)) => reply,
            Ok(None) => return responder.fail("it is still starting"),
            Err(error) => return responder.malformed(&error.to_string()),
        };
        if let Err(error) = responder.reply(&reply, &[]) {
            tracing::debug!(%peer, %error, "failed to reply to a shutdown request");
        }
    }

    fn one_way(&self, peer: NodeId, _: Incoming<'_>) {
        tracing::warn!(%peer, "ignored a one-way shutdown message");
    }
}

#[cfg(test)]
mod tests {
    use scios::rpc::codec::decode;

    use super::*;

    #[test]
    fn messages_have_their_documented_encoding() {
        use ShutdownStep::{Checkpoint, End, Status, Stop};
        for (bytes, step) in [(&[0][..], Status), (&[1], Checkpoint), (&[2, 7], Stop(7)), (&[3], End)] {
            assert_eq!(decode(bytes), Ok(step));
        }
        assert!(decode::<ShutdownStep>(&[4]).is_err());
        let state = decode::<ShutdownReply>(b"\x01\x01i\x01\x01\x02\x03\x04\x05\x01\x01\x06\x07\x01\x01e")
            .unwrap()
            .0
            .unwrap();
        let (last, progress) = (state.last.unwrap(), state.progress.unwrap());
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
