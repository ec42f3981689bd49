//! The coherence engine: a pure state machine, instantiated once per shard on each node.
//!
//! # Contract with the driver
//!
//! - [`Engine::handle`] is called under the shard lock. Its effects are performed in order before the shard's
//!   next input. The engine never blocks, reads a clock, uses randomness or touches a frame.
//! - All members shard pages identically (by `ExtentId::hash`). Shard `n` talks only to shard `n` of its
//!   peers.
//! - Within an epoch, messages between two members are delivered exactly once and in order, except as allowed
//!   by `Message::may_overtake`. If a connection between live members breaks, the membership service starts a
//!   new epoch.
//! - Views are delivered in order and without gaps.
//! - Every `Revoke` and `Downgrade` is answered with `Released` in bounded time.
//!
//! An invalid message from a peer produces `Effect::ProtocolViolation`. It causes no panic or state change.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use scios::Nanos;
use smallvec::SmallVec;

use super::backup::{DiffLog, Replicas};
use super::directory::Entry;
use super::effects::Effects;
use super::ids::{Epoch, ExtentId, MemberNo, Mode, PageId};
use super::input::{Effect, Input, View, Violation};
use super::lazy::UnackedDiffs;
use super::leave::LeavePhase;
use super::limits::FUTURE_MESSAGES_MAX;
use super::local_page::LocalPage;
use super::message::{Body, Doubt, Message};
#[cfg(feature = "mutations")]
use super::mutation::Mutation;
use super::page_map::PageMap;
use super::placement::{Placement, Registrars};
use super::protocol::{GetRequest, Protocol};
use super::rebuild::Rebuilds;
use super::recovery::Barrier;
use super::registry::{Backup, Extent};
use super::rejoin::Returning;

#[derive(Clone, Debug)]
pub struct Config {
    /// The minimum time a node keeps a newly granted page. Guarantees progress under contention.
    pub hold_min: Duration,
    pub placement: Arc<dyn Placement>,
    pub protocol: Arc<dyn Protocol>,
    pub replicas: Arc<dyn Replicas>,
    /// Non-zero while any shard of the node may have lazy writes that other nodes have not seen.
    pub unflushed: Arc<AtomicUsize>,
    #[cfg(feature = "mutations")]
    pub mutation: Option<Mutation>,
}

/// The coherence state of one shard. Equal engines behave identically, which the model checker relies on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Engine {
    pub(super) me: MemberNo,
    pub(super) config: Constant<Config>,
    pub(super) view: Arc<View>,
    pub(super) registrars: Constant<Registrars>,
    /// Pages that this node holds or has requested.
    pub(super) held: PageMap<LocalPage>,
    /// The pages in `held` that have transient state. Recovery visits only these.
    pub(super) active_pages: BTreeSet<PageId>,
    pub(super) diffs: UnackedDiffs,
    /// This node's diffs that were acked after its copy had become a backup. They last as long as the backup.
    pub(super) diff_log: DiffLog,
    /// Directory entries for the touched pages homed on this node.
    pub(super) directory: PageMap<Entry>,
    /// The entries in `directory` that have an open transaction or queued requests.
    pub(super) blocked_entries: BTreeSet<PageId>,
    /// Extents whose home this node knows or is looking up.
    pub(super) extents: BTreeMap<ExtentId, Extent>,
    /// The homes of the extents for which this node is, or was, a witness.
    pub(super) registered: BTreeMap<ExtentId, MemberNo>,
    pub(super) backups: BTreeMap<ExtentId, Backup>,
    /// Set from an epoch change until all members have exchanged their reports.
    pub(super) barrier: Option<Box<Barrier>>,
    /// The extents to report in each epoch until a barrier completes.
    pub(super) unreported: BTreeMap<ExtentId, Option<Doubt>>,
    pub(super) rebuilds: Rebuilds,
    /// The number of retained copies in each extent that has any.
    pub(super) retained_counts: BTreeMap<ExtentId, u32>,
    pub(super) returning: Returning,
    /// Messages from a future epoch, buffered until its view arrives.
    pub(super) future_messages: Vec<(MemberNo, Message)>,
    /// Set once this member starts a graceful leave.
    pub(super) leaving: Option<LeavePhase>,
}

/// A shared value that `Eq` and `Hash` ignore, because it is either constant or derived from the view.
#[derive(Clone, Debug)]
pub(super) struct Constant<T>(Arc<T>);

/// Collects the output while one input is handled.
pub(super) struct Context<'a> {
    pub(super) now: Nanos,
    pub(super) effects: &'a mut Effects,
    /// Messages addressed to this node. They are dispatched before the step ends and bypass the network.
    pub(super) loopback: SmallVec<[(PageId, Body); 2]>,
}

impl Engine {
    /// Creates an empty engine for member `me` of `view`. The effects send its empty report to the peers.
    pub fn new(me: MemberNo, config: Arc<Config>, view: View) -> (Self, Effects) {
        let registrars = Constant(Arc::new(Registrars::new(&view)));
        let mut engine = Self {
            me,
            config: Constant(config),
            view: Arc::new(view),
            registrars,
            held: PageMap::default(),
            diffs: UnackedDiffs::new(),
            diff_log: DiffLog::new(),
            directory: PageMap::default(),
            extents: BTreeMap::new(),
            registered: BTreeMap::new(),
            active_pages: BTreeSet::new(),
            blocked_entries: BTreeSet::new(),
            backups: BTreeMap::new(),
            barrier: None,
            unreported: BTreeMap::new(),
            rebuilds: Rebuilds::default(),
            retained_counts: BTreeMap::new(),
            returning: Returning::default(),
            future_messages: Vec::new(),
            leaving: None,
        };
        let mut effects = Effects::default();
        let mut cx = Context { now: Nanos::ZERO, effects: &mut effects, loopback: SmallVec::new() };
        let joined = engine.view.members.iter().find(|m| m.no == me).map(|m| m.joined).unwrap_or_default();
        if Epoch(0) < joined && joined < engine.epoch() {
            // The epoch has changed since the join, so this member already is a registrar.
            engine.begin_barrier(&mut cx);
            engine.drain(&mut cx);
        } else {
            for peer in engine.view.members.iter().filter(|m| m.no != me) {
                engine.send_report(&mut cx, peer.no, &[], Body::Report);
            }
        }
        (engine, effects)
    }

    /// Creates the engine of member 0 in a cluster of `members`, with no hold time.
    #[cfg(test)]
    pub(super) fn for_test(members: &[u32]) -> Self {
        let config = Config {
            hold_min: Duration::ZERO,
            placement: Arc::new(super::FirstTouch),
            protocol: Arc::new(super::Strict),
            replicas: Arc::new(super::NoReplicas),
            unflushed: Arc::default(),
            #[cfg(feature = "mutations")]
            mutation: None,
        };
        let member = |no: &u32| super::Member { no: MemberNo(*no), joined: Epoch(0) };
        let view = View::new(Epoch(1), members.iter().map(member).collect());
        Self::new(MemberNo(0), Arc::new(config), view).0
    }

    /// Handles one input and returns the effects to perform.
    pub fn handle(&mut self, now: Nanos, input: Input) -> Effects {
        let mut effects = Effects::default();
        self.step(now, input, &mut effects);
        effects
    }

    /// Handles one input like [`Self::handle`], reusing an empty effect list.
    pub fn step(&mut self, now: Nanos, input: Input, effects: &mut Effects) {
        let mut cx = Context { now, effects, loopback: SmallVec::new() };
        match input {
            Input::Fault(fault) => self.fault(&mut cx, fault),
            Input::Faults(faults) => faults.into_iter().for_each(|fault| self.fault(&mut cx, fault)),
            Input::Cancel { page, token } => self.cancel(&mut cx, page, token),
            Input::Released { page, run, mapper, left } => {
                for page in (0..u32::from(run)).map_while(|n| page.offset_in_extent(n)) {
                    self.released(&mut cx, page, mapper, left);
                }
            }
            Input::Diffs { diffs, token } => {
                diffs.into_iter().for_each(|(page, diff)| self.submit_diff(&mut cx, page, diff, token));
            }
            Input::Flushed { pages, epoch } => {
                pages.into_iter().for_each(|page| self.flushed(&mut cx, page, epoch));
            }
            Input::Protect { page, scope } => self.protect(&mut cx, page, scope),
            Input::Unkeep { page } => self.unkeep(&mut cx, page),
            Input::Evict { page, run } => {
                (0..u32::from(run))
                    .map_while(|n| page.offset_in_extent(n))
                    .for_each(|page| self.evict(&mut cx, page));
            }
            Input::Timer { page } => self.timer(&mut cx, page),
            Input::Message { from, message } => self.receive(&mut cx, from, message),
            Input::View(view) => self.change_view(&mut cx, view),
            Input::Leave => self.begin_leaving(),
            Input::CancelLeave => {
                self.leaving.take_if(|phase| *phase == LeavePhase::HandingOver);
            }
            Input::Offer { page, run, to, is_urgent } => {
                for page in (0..u32::from(run)).map_while(|n| page.offset_in_extent(n)) {
                    self.send(&mut cx, to, page, Body::Offer { is_urgent });
                }
            }
            Input::Close => self.close(&mut cx),
            Input::ContinueRecovery => self.continue_recovery(&mut cx),
            Input::Return => self.begin_return(&mut cx),
        }
        self.drain(&mut cx);
    }

    pub fn epoch(&self) -> Epoch {
        self.view.epoch
    }

    fn drain(&mut self, cx: &mut Context) {
        while !cx.loopback.is_empty() {
            for (page, body) in std::mem::take(&mut cx.loopback) {
                self.dispatch(cx, self.me, page, body);
            }
        }
    }

    /// Validates and dispatches a message. Drops it if its epoch is stale and buffers it if its epoch is
    /// newer.
    pub(super) fn receive(&mut self, cx: &mut Context, from: MemberNo, message: Message) {
        let current = message.epoch == self.epoch() || mutant!(self, AcceptOldEpoch);
        if message.epoch > self.epoch() {
            if self.future_messages.len() >= FUTURE_MESSAGES_MAX {
                return cx.violation(from, message.page, Violation::TooManyFutureMessages);
            }
            self.future_messages.push((from, message));
        } else if current {
            let in_extent = message.page.offset_in_extent(u32::from(message.run).saturating_sub(1)).is_some();
            if !in_extent || !(1..=message.body.run_max()).contains(&message.run) {
                return cx.violation(from, message.page, Violation::BadRun);
            }
            if message.run == 1 {
                return self.dispatch(cx, from, message.page, message.body);
            }
            for page in (0..u32::from(message.run)).filter_map(|n| message.page.offset_in_extent(n)) {
                self.dispatch(cx, from, page, message.body.clone());
            }
        }
    }

    fn dispatch(&mut self, cx: &mut Context, from: MemberNo, page: PageId, body: Body) {
        let get = |mode| GetRequest { requester: from, mode, overwrite: false, lazy: false, replica: false };
        match body {
            Body::HomeLookup => self.on_home_lookup(cx, from, page.extent()),
            Body::HomeReply { home } => self.on_home_reply(cx, from, page.extent(), home),
            Body::HomeBackup { home } => self.on_home_backup(cx, from, page.extent(), home),
            Body::HomeBackupAck => self.on_home_backup_ack(cx, from, page.extent()),
            Body::Get { mode, overwrite } => self.on_get(cx, page, GetRequest { overwrite, ..get(mode) }),
            Body::Refetch { version } => self.on_refetch(cx, from, page, version),
            Body::GetLazy => self.on_get(cx, page, GetRequest { lazy: true, ..get(Mode::Write) }),
            Body::GetReplica => self.on_get(cx, page, GetRequest { replica: true, ..get(Mode::Read) }),
            Body::Diffs(batch) => self.on_diff_batch(cx, from, page, batch),
            Body::Put => self.on_put(cx, from, page),
            Body::Unblock => self.on_unblock(cx, from, page),
            Body::Forward(request) => self.on_forward(cx, from, page, request),
            Body::Grant(grant) => self.on_grant(cx, from, page, grant),
            Body::PageLost => self.on_page_lost(cx, from, page),
            Body::InvAck => self.on_inv_ack(cx, from, page),
            Body::GrantAck => self.on_grant_ack(cx, from, page),
            Body::Resolve { keep } => self.on_resolve(cx, from, page, keep),
            Body::Report(report) => self.on_report(cx, from, *report),
            Body::ReportAck => self.on_report_ack(cx, from),
            Body::PageQuery => self.on_page_query(cx, from, page.extent()),
            Body::PageList(pages) => self.on_page_list(cx, from, page.extent(), &pages),
            Body::Discard => self.on_discard(cx, from, page),
            Body::Offer { .. } => self.on_offer(cx, page),
            Body::Leave(report) => self.on_leave(cx, from, *report),
            Body::LeaveAck => self.on_leave_ack(cx, from),
        }
    }

    pub(super) fn send(&self, cx: &mut Context, to: MemberNo, page: PageId, body: Body) {
        if to == self.me {
            cx.loopback.push((page, body));
        } else {
            cx.effects.send(to, Message { epoch: self.epoch(), page, run: 1, body });
        }
    }

    /// Sends a message to the page's home. A node that holds or has requested a page always knows its home.
    pub(super) fn send_home(&self, cx: &mut Context, page: PageId, body: Body) {
        if let Some(home) = self.home_of(page) {
            self.send(cx, home, page, body);
        }
    }
}

/// Tests whether a `Mutation` is enabled. Always false without the `mutations` feature.
macro_rules! mutant {
    ($engine:expr, $name:ident) => {{
        #[cfg(feature = "mutations")]
        let is_mutant = $engine.config.mutation == Some(super::mutation::Mutation::$name);
        #[cfg(not(feature = "mutations"))]
        let is_mutant = false;
        is_mutant
    }};
}
pub(super) use mutant;

impl Context<'_> {
    pub(super) fn violation(&mut self, peer: MemberNo, page: PageId, why: impl Into<Violation>) {
        self.effects.push(Effect::ProtocolViolation { peer, page, why: why.into() });
    }
}

impl<T> Constant<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Deref for Constant<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> PartialEq for Constant<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for Constant<T> {}

impl<T> Hash for Constant<T> {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
