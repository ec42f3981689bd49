//! Lets one member start and observe the departure of another, for `scifs drain`. See `WIRE.md`.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use scifs_control::reports::departure::{DrainState, DrainStep, LeaveProgress};
use scios::WorkerPool;
use scios::node::Node;
use scios::rpc::{Request, Responder};
use serde::{Deserialize, Serialize};

use super::Departure;
use crate::peers::MessageKind;

/// Shorter than the timeout of the control request that waits for the call.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);
const QUEUED_REQUESTS_MAX: usize = 16;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DrainRequest(DrainStep);

/// The progress as JSON, because postcard cannot decode the tagged enums in it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DrainReply(String);

impl Request for DrainRequest {
    const KIND: u16 = MessageKind::DrainStep as u16;
    const IDEMPOTENT: bool = true;
    type Reply = DrainReply;
}

/// Performs the step on the member with this number, which may be the local node. Blocks.
pub(super) fn run_on(step: DrainStep, number: u32, node: &Node, local: &Departure) -> DrainState {
    let incarnation = node.incarnation();
    let view = incarnation.cluster().view();
    let Some(member) = view.member_by_number(number) else {
        let is_absent = view.absent.iter().any(|absent| absent.number == number);
        return if is_absent { DrainState::Failed } else { DrainState::Left };
    };
    if member.id == incarnation.id() {
        return DrainState::Member(run(step, local));
    }
    incarnation.cluster().keep_connected(member.id);
    let reply = incarnation.rpc().call_wait(member.id, &DrainRequest(step), CALL_TIMEOUT);
    let progress = reply
        .map_err(|error| error.to_string())
        .and_then(|reply| serde_json::from_str(&reply.0).map_err(|error| error.to_string()));
    progress.map_or_else(DrainState::Silent, DrainState::Member)
}

fn run(step: DrainStep, departure: &Departure) -> Option<LeaveProgress> {
    match step {
        DrainStep::Check => return Some(departure.check_drain()),
        DrainStep::Start => departure.start_drain(),
        DrainStep::Progress => {}
    }
    departure.progress()
}

/// Serves the drain requests of other members.
pub(super) struct DrainService {
    departure: OnceLock<Weak<Departure>>,
    /// A check queries the other members, which a receive thread must not do.
    pool: WorkerPool,
}

impl DrainService {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { departure: OnceLock::new(), pool: WorkerPool::new("drain", 1, QUEUED_REQUESTS_MAX) })
    }

    pub(super) fn set_departure(&self, departure: &Arc<Departure>) {
        self.departure.get_or_init(|| Arc::downgrade(departure));
    }

    pub(super) fn on_step(
        self: &Arc<Self>,
        DrainRequest(step): DrainRequest,
        responder: Responder<DrainRequest>,
    ) {
        let Some(departure) = self.departure.get().and_then(Weak::upgrade) else {
            return responder.fail("it is still starting");
        };
        responder
            .reply_from(&self.pool, move || DrainReply(serde_json::json!(run(step, &departure)).to_string()));
    }
}

#[cfg(test)]
mod tests {
    use scios::rpc::codec::from_bytes;

    use super::*;

    #[test]
    fn steps_have_their_documented_encoding() {
        for (byte, step) in [(0, DrainStep::Check), (1, DrainStep::Start), (2, DrainStep::Progress)] {
            assert_eq!(from_bytes(&[byte]), Ok(step));
        }
        assert!(from_bytes::<DrainStep>(&[3]).is_err());
        assert_eq!(from_bytes::<DrainReply>(b"\x04null").unwrap().0, "null");
    }
}
