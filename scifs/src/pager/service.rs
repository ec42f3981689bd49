//! Connects the pager to the RPC layer: incoming messages and the periodic tick.

use std::sync::Arc;

use scios::rpc::Listener;
use scios::{Nanos, NodeId};

use super::dispatch::Dispatcher;
use super::membership::{Lifecycle, StallWatchdog};
use super::net::repair::{CopyQuery, ScrubQuery};
use super::net::transfer::TransferMessage;
use super::net::wire::FlushAcks;
use super::query::{CapacityReporter, DirectoryQuery, HotQuery, ResidencyQuery};
use super::reclaim::Reclaimer;
use super::shard::shard_of;
use crate::coherence::Message;
use crate::peers::{Membership, Peers};

pub(super) struct PagerService {
    dispatcher: Arc<Dispatcher>,
    membership: Arc<dyn Membership>,
    lifecycle: Arc<Lifecycle>,
    reclaimer: Arc<Reclaimer>,
    capacity: Arc<CapacityReporter>,
    watchdog: StallWatchdog,
}

impl PagerService {
    pub(super) fn new(
        dispatcher: &Arc<Dispatcher>,
        membership: &Arc<dyn Membership>,
        lifecycle: &Arc<Lifecycle>,
        reclaimer: &Arc<Reclaimer>,
        capacity: &Arc<CapacityReporter>,
        watchdog: StallWatchdog,
    ) -> Self {
        Self {
            dispatcher: Arc::clone(dispatcher),
            membership: Arc::clone(membership),
            lifecycle: Arc::clone(lifecycle),
            reclaimer: Arc::clone(reclaimer),
            capacity: Arc::clone(capacity),
            watchdog,
        }
    }

    /// Registers the handlers of all pager messages, and the tick.
    pub(super) fn register(self: &Arc<Self>, peers: &Peers) {
        let dispatcher = &self.dispatcher;
        // Nothing else may be registered with a lane, because with `encrypt=off` the network could forge it.
        for endpoint in peers.endpoints() {
            endpoint.receive(self, Self::on_message);
            endpoint.receive(self, |this, node, message, _| this.on_transfer(node, message));
            endpoint.receive(self, |this, _, FlushAcks { page }, _| {
                this.dispatcher.with_shard(shard_of(page), |shard| shard.messages().flush_acks(page));
            });
        }
        let rpc = peers.rpc();
        rpc.serve(dispatcher, |dispatcher, query: DirectoryQuery, responder| {
            responder.reply(&query.evaluate(dispatcher.shards()));
        });
        rpc.serve(dispatcher, |dispatcher, query: ResidencyQuery, responder| {
            responder.reply(&query.evaluate(dispatcher.shards()));
        });
        rpc.serve(dispatcher, |dispatcher, query: HotQuery, responder| {
            responder.reply(&query.evaluate(dispatcher.shards()));
        });
        rpc.serve(dispatcher, |dispatcher, query: CopyQuery, responder| {
            dispatcher.find_copies(&query, move |copies| responder.reply(&copies));
        });
        rpc.serve(dispatcher, |dispatcher, query: ScrubQuery, responder| {
            responder.reply(&dispatcher.scrub(query));
        });
        rpc.serve(&self.capacity, |capacity, query, responder| capacity.respond(query, responder));
        rpc.listen(Arc::clone(self) as _);
    }

    fn on_message(&self, node: NodeId, message: Message, payload: &[u8]) {
        let shards = self.dispatcher.shards();
        self.dispatcher.run(|deferred| shards.on_message(node, message, payload, deferred));
    }

    fn on_transfer(&self, node: NodeId, message: TransferMessage) {
        let shards = self.dispatcher.shards();
        let run = message.transfer.run;
        self.dispatcher.run(|deferred| {
            shards.with_run(run, deferred, |shard| shard.transfers().on_transfer(node, message))
        });
    }
}

impl Listener for PagerService {
    fn tick(&self, now: Nanos) {
        let shards = self.dispatcher.shards();
        self.dispatcher.run(|deferred| shards.process_queued_acks(deferred));
        self.lifecycle.tick(now);
        if self.watchdog.tick(shards, now) {
            self.membership.rejoin(
                "the pager is blocked on a process's page tables; kill the hung process (state D in ps)",
            );
        }
        self.reclaimer.tick();
    }
}
