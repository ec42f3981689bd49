//! Connects the pager to the RPC layer: incoming messages and the periodic tick.

use std::sync::Arc;

use scios::rpc::codec::{DecodeError, Message as _, Request};
use scios::rpc::{Incoming, Listener, Responder, Service};
use scios::{Nanos, NodeId};

use super::dispatch::Dispatcher;
use super::membership::{Lifecycle, StallWatchdog};
use super::net::repair::{CopyQuery, ScrubQuery};
use super::net::wire::{self, FlushAcks};
use super::query::{CapacityQuery, CapacityReporter, DirectoryQuery, HotQuery, ResidencyQuery};
use super::reclaim::Reclaimer;
use super::shard::shard_of;
use crate::coherence::Message;
use crate::peers::{Membership, Peers};

pub(super) struct PagerService {
    dispatcher: Arc<Dispatcher>,
    peers: Arc<Peers>,
    membership: Arc<dyn Membership>,
    lifecycle: Arc<Lifecycle>,
    reclaimer: Arc<Reclaimer>,
    capacity: Arc<CapacityReporter>,
    watchdog: StallWatchdog,
}

impl PagerService {
    pub(super) fn new(
        dispatcher: &Arc<Dispatcher>,
        peers: &Arc<Peers>,
        membership: &Arc<dyn Membership>,
        lifecycle: &Arc<Lifecycle>,
        reclaimer: &Arc<Reclaimer>,
        capacity: &Arc<CapacityReporter>,
        watchdog: StallWatchdog,
    ) -> Self {
        Self {
            dispatcher: Arc::clone(dispatcher),
            peers: Arc::clone(peers),
            membership: Arc::clone(membership),
            lifecycle: Arc::clone(lifecycle),
            reclaimer: Arc::clone(reclaimer),
            capacity: Arc::clone(capacity),
            watchdog,
        }
    }

    fn on_message(&self, node: NodeId, incoming: &Incoming<'_>) -> Result<(), DecodeError> {
        match incoming.kind {
            Message::KIND => {
                let (message, payload) = incoming.decode_with_body::<Message>()?;
                wire::check_body(&message, payload)?;
                let shards = self.dispatcher.shards();
                self.dispatcher.run(|deferred| shards.on_message(node, message, payload, deferred));
            }
            FlushAcks::KIND => {
                let FlushAcks { page } = incoming.decode()?;
                self.dispatcher.with_shard(shard_of(page), |shard| shard.flush_acks(page));
            }
            kind => return Err(DecodeError::Invalid { what: "pager message kind", value: kind.into() }),
        }
        Ok(())
    }
}

impl Service for PagerService {
    fn request(&self, _: NodeId, message: Incoming<'_>, responder: Responder) {
        let shards = self.dispatcher.shards();
        match message.kind {
            CapacityQuery::KIND => match message.decode() {
                Ok(query) => self.capacity.respond(query, responder),
                Err(error) => responder.malformed(&error.to_string()),
            },
            ResidencyQuery::KIND => {
                respond(&message, responder, |query: &ResidencyQuery| query.evaluate(shards))
            }
            CopyQuery::KIND => match message.decode() {
                Ok(query) => self.dispatcher.find_copies(&query, move |copies| reply(responder, &copies)),
                Err(error) => responder.malformed(&error.to_string()),
            },
            ScrubQuery::KIND => {
                respond(&message, responder, |query: &ScrubQuery| self.dispatcher.scrub(*query))
            }
            HotQuery::KIND => respond(&message, responder, |query: &HotQuery| query.evaluate(shards)),
            _ => respond(&message, responder, |query: &DirectoryQuery| query.evaluate(shards)),
        }
    }

    fn one_way(&self, node: NodeId, message: Incoming<'_>) {
        if let Err(error) = self.on_message(node, &message) {
            tracing::warn!(%node, %error, "malformed coherence message; disconnecting");
            self.peers.disconnect(node);
        }
    }
}

impl Listener for PagerService {
    fn tick(&self, now: Nanos) {
        let shards = self.dispatcher.shards();
        self.dispatcher.run(|deferred| shards.process_queued_acks(deferred));
        self.lifecycle.tick(now);
        if self.watchdog.tick(shards) {
            self.membership.rejoin(
                "the pager is blocked on a process's page tables; kill the hung process (state D in ps)",
            );
        }
        self.reclaimer.tick();
    }
}

fn respond<R: Request>(message: &Incoming<'_>, responder: Responder, evaluate: impl FnOnce(&R) -> R::Reply) {
    match message.decode::<R>() {
        Ok(query) => reply(responder, &evaluate(&query)),
        Err(error) => responder.malformed(&error.to_string()),
    }
}

fn reply(responder: Responder, message: &impl scios::rpc::codec::Message) {
    if let Err(error) = responder.reply(message, &[]) {
        tracing::debug!(%error, "failed to reply to a page query");
    }
}
