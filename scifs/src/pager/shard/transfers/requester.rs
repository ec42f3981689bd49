//! The requester's side of a transfer: opens empty frames to the supplier, and closes them before they are
//! used.

use std::sync::Arc;

use scios::NodeId;
use scios::limits::PAGE_BYTES;
use scios::verbs::WriteAccess;

use super::is_worth_pinning;
use crate::coherence::{Body, Epoch, Grant, MemberNo, Message};
use crate::pager::file::{File, FrameList, Run};
use crate::pager::limits::TRANSFER_QUEUE_MAX;
use crate::pager::net::transfer::{Target, Transfer, TransferStep};
use crate::pager::shard::ShardContext;
use crate::peers::Roster;

/// The frames of a shard to which suppliers may write.
#[derive(Default)]
pub(crate) struct Landings(Vec<Landing>);

struct Landing {
    supplier: NodeId,
    transfer: Transfer,
    /// The file, for as long as the frames belong to it.
    file: Option<Arc<File>>,
    pieces: FrameList,
    /// One key for each piece. Dropping a key revokes it.
    keys: Vec<Box<dyn WriteAccess>>,
}

impl Landing {
    /// Takes the frames out of the file, whose pages may then arrive in any other way.
    fn detach(&mut self) {
        if let Some(file) = self.file.take()
            && !file.frames().detach(self.transfer.run)
        {
            // Revoking the keys may break the connection, but it protects the frames too.
            self.keys.clear();
        }
    }

    fn targets(&self) -> Vec<Target> {
        let pairs = self.keys.iter().zip(&self.pieces);
        pairs
            .map(|(key, piece)| Target { remote: key.remote(), pages: (piece.bytes() / PAGE_BYTES) as u16 })
            .collect()
    }
}

impl Landings {
    fn take(&mut self, supplier: NodeId, transfer: Transfer) -> Option<Landing> {
        self.0.extract_if(.., |landing| landing.supplier == supplier && landing.transfer == transfer).next()
    }

    /// Returns whether a supplier may write to the present frame of any page of a run.
    pub(crate) fn is_any_open(&self, run: Run) -> bool {
        self.0.iter().any(|landing| landing.file.is_some() && landing.transfer.run.overlaps(run))
    }

    pub(crate) fn revoke_all(&mut self) {
        self.0.clear();
    }

    /// Ends the transfers of the previous epoch. Only former members lose their keys at once. A refused write
    /// of any other would break its connection, and so start yet another epoch.
    pub(crate) fn on_new_epoch(&mut self, roster: &Roster) {
        self.0.retain(|landing| roster.number(landing.supplier).is_some());
        for landing in &mut self.0 {
            landing.detach();
        }
    }

    /// Revokes the keys of earlier epochs, because no write follows a member's report for a new one.
    pub(crate) fn on_report(&mut self, member: NodeId, epoch: Epoch) {
        self.0.retain(|landing| landing.supplier != member || landing.transfer.epoch >= epoch);
    }
}

/// Lets suppliers write to the frames of the pages that this node has requested.
pub(in crate::pager::shard) struct Requester<'s, 'a> {
    context: &'s mut ShardContext<'a>,
}

impl<'s, 'a> Requester<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self { context }
    }

    pub(super) fn on_announced(&mut self, node: NodeId, from: MemberNo, transfer: Transfer) {
        let landing = self.open_frames(node, from, transfer);
        let targets = landing.as_ref().map(Landing::targets).unwrap_or_default();
        self.context.shard.landings.0.extend(landing);
        self.context.messages().send_step(from, transfer, TransferStep::Keys(targets));
    }

    fn open_frames(&mut self, supplier: NodeId, from: MemberNo, transfer: Transfer) -> Option<Landing> {
        let run = transfer.run;
        if !self.may_fill_early(run, transfer.epoch)
            || self.context.shard.landings.0.len() >= TRANSFER_QUEUE_MAX
            || self.context.shard.landings.is_any_open(run)
        {
            return None;
        }
        let connection = self.context.messages().link(from)?.one_sided()?;
        let file = self.context.files.get(run.first)?;
        file.frames().pin(run, |pieces| {
            if !is_worth_pinning(run, &pieces) {
                return None;
            }
            let keys = pieces.iter().map(|piece| connection.open(piece)).collect::<Option<_>>()?;
            Some(Landing { supplier, transfer, file: Some(Arc::clone(file)), pieces, keys })
        })
    }

    /// Returns whether the contents of a grant may enter their frames before the engine has seen it.
    fn may_fill_early(&self, run: Run, epoch: Epoch) -> bool {
        // A snapshot may still need what the frames held before.
        self.context.shard.pages.serving_engine().is_some_and(|engine| engine.epoch() == epoch)
            && !self.context.shard.snapshot.is_active()
            && run.iter().all(|page| self.context.shard.pages.awaits_contents(page))
    }

    pub(super) fn on_cancelled(&mut self, node: NodeId, transfer: Transfer) {
        drop(self.context.shard.landings.take(node, transfer));
    }

    pub(super) fn on_written(&mut self, node: NodeId, from: MemberNo, transfer: Transfer, grant: Grant) {
        let Transfer { epoch, run, .. } = transfer;
        let Some(mut landing) = self.context.shard.landings.take(node, transfer) else {
            return self.context.messages().abort_transfer(from, run.first);
        };
        landing.keys.clear();
        if self.context.messages().is_obsolete(run.first) {
            return;
        }
        if !landing.file.is_some_and(|file| file.frames().adopt(run, &landing.pieces)) {
            return self.context.messages().abort_transfer(from, run.first);
        }
        if let Some(link) = self.context.messages().link(from) {
            link.on_written(usize::from(run.pages) * PAGE_BYTES);
        }
        self.context.arrival.on_placed(run);
        let message = Message { epoch, page: run.first, run: run.pages, body: Body::Grant(grant) };
        self.context.receiver().on_message(node, message, &[]);
    }
}
