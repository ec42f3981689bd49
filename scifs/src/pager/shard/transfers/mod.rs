//! Writes long grants from the supplier's frames into the requester's, where the fabric can do that.
//!
//! To the engines, this is only a grant that takes longer. `../../DESIGN.md` has the exchange and the reasons
//! why it is safe.

mod outbox;
mod requester;
mod supplier;

use scios::NodeId;
use scios::memory::RegionSlice;

pub(super) use self::outbox::Outbox;
pub(super) use self::requester::{Landings, Requester};
pub(super) use self::supplier::Sender;
use super::ShardContext;
use crate::pager::file::Run;
use crate::pager::limits::TRANSFER_PIECE_PAGES_MIN;
use crate::pager::net::transfer::{TransferMessage, TransferStep};

/// Passes each step of a transfer to the side that it concerns.
pub(crate) struct Transfers<'s, 'a> {
    context: &'s mut ShardContext<'a>,
}

impl<'s, 'a> Transfers<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self { context }
    }

    pub(crate) fn on_transfer(&mut self, node: NodeId, TransferMessage { transfer, step }: TransferMessage) {
        // An ended epoch has cancelled the transfer on this side, and will do so on the other.
        if self.context.shard.pages.serving_engine().is_none_or(|engine| transfer.epoch < engine.epoch()) {
            return;
        }
        let Some(from) = self.context.shard.message_queues.roster().number(node) else {
            tracing::warn!(%node, "non-member offered pages; disconnecting");
            self.context.deferred.disconnects.push(node);
            return;
        };
        if !self.context.messages().link(from).is_some_and(|link| link.accept(transfer.epoch.0)) {
            return;
        }
        match step {
            TransferStep::Announce => self.context.requester().on_announced(node, from, transfer),
            TransferStep::Keys(targets) => self.context.sender().on_keys(from, transfer, &targets),
            TransferStep::Written(grant) => self.context.requester().on_written(node, from, transfer, grant),
            TransferStep::Cancel => self.context.requester().on_cancelled(node, transfer),
        }
    }
}

fn is_worth_pinning(run: Run, pieces: &[RegionSlice]) -> bool {
    pieces.len() * TRANSFER_PIECE_PAGES_MIN <= usize::from(run.pages)
}
