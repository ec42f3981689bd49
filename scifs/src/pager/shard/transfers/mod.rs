//! Writes long grants from the supplier's frames into the requester's, where the fabric can do that.
//!
//! To the engines, this is only a grant that takes longer. `../../DESIGN.md` has the exchange and the reasons
//! why it is safe.

mod outbox;
mod requester;
mod supplier;

use scios::NodeId;
use scios::memory::RegionSlice;
use scios::rpc::SendOrder;

pub(super) use self::outbox::Outbox;
pub(super) use self::requester::Landings;
use super::ShardContext;
use crate::coherence::MemberNo;
use crate::pager::file::Run;
use crate::pager::limits::TRANSFER_PIECE_PAGES_MIN;
use crate::pager::net::transfer::{Transfer, TransferMessage, TransferStep};
use crate::peers::{Link, OutgoingMessage};

impl ShardContext<'_> {
    pub(crate) fn on_transfer(&mut self, node: NodeId, TransferMessage { transfer, step }: TransferMessage) {
        // An ended epoch has cancelled the transfer on this side, and will do so on the other.
        if self.shard.pages.serving_engine().is_none_or(|engine| transfer.epoch < engine.epoch()) {
            return;
        }
        let Some(from) = self.shard.message_queues.roster().number(node) else {
            tracing::warn!(%node, "non-member offered pages; disconnecting");
            self.deferred.disconnects.push(node);
            return;
        };
        if !self.lane(from).is_some_and(|link| link.accept(transfer.epoch.0)) {
            return;
        }
        match step {
            TransferStep::Announce => self.on_announced(node, from, transfer),
            TransferStep::Keys(targets) => self.on_keys(from, transfer, &targets),
            TransferStep::Written(grant) => self.on_written(node, from, transfer, grant),
            TransferStep::Cancel => self.on_cancelled(node, transfer),
        }
    }

    fn lane(&self, member: MemberNo) -> Option<&Link> {
        self.shard.message_queues.roster().lane(member, self.index)
    }

    /// Sends a message past the outbox. Two nodes that supply each other would otherwise deadlock.
    fn send_step(&self, to: MemberNo, transfer: Transfer, step: TransferStep) {
        if let Some(link) = self.lane(to) {
            let message = &TransferMessage { transfer, step };
            let outgoing = OutgoingMessage { message, body: &[], order: SendOrder::InOrder, is_paced: false };
            self.env.peers.send(link, transfer.epoch.0, outgoing);
        }
    }
}

fn is_worth_pinning(run: Run, pieces: &[RegionSlice]) -> bool {
    pieces.len() * TRANSFER_PIECE_PAGES_MIN <= usize::from(run.pages)
}
