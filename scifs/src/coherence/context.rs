//! What all roles share: the node's configuration and view, and the output of the current step.

use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use scios::Nanos;
use smallvec::SmallVec;

use super::copyset::CopySet;
use super::effects::Effects;
use super::ids::{ExtentId, PageId, SegmentId};
use super::input::{Effect, Violation};
use super::limits::REPORT_ITEMS_MAX;
use super::message::{Body, DiffBatch, DiffMessage, ExtentReport, Message, Report};
#[cfg(feature = "mutations")]
use super::mutation::Mutation;
use super::placement::{Placement, Replicas};
use super::protocol::Protocol;
use crate::peers::{Epoch, MemberNo, Registrars, View};

/// Placeholder for the header of a message that does not refer to a particular page.
pub(super) const NO_PAGE: PageId = PageId { segment: SegmentId(0), index: 0 };

#[derive(Clone, Debug)]
pub struct Config {
    /// The minimum time a node keeps a newly granted page. Guarantees progress under contention.
    pub hold_min: Duration,
    /// The copies from which a lazy page is crowded, normally `limits::CROWD_COPIES`.
    pub crowd_copies: usize,
    pub placement: Arc<dyn Placement>,
    pub protocol: Arc<dyn Protocol>,
    pub replicas: Arc<dyn Replicas>,
    /// Non-zero while any shard of the node may have lazy writes that other nodes have not seen.
    pub unflushed: Arc<AtomicUsize>,
    #[cfg(feature = "mutations")]
    pub mutation: Option<Mutation>,
}

/// This node's identity, configuration and view. They do not change during a step.
#[derive(Clone, Debug)]
pub(crate) struct Environment {
    me: MemberNo,
    config: Arc<Config>,
    view: Arc<View>,
    registrars: Arc<Registrars>,
    clients: Arc<CopySet>,
}

/// Collects the output while one input is handled.
pub(crate) struct Context<'a> {
    pub(super) env: &'a Environment,
    pub(super) now: Nanos,
    effects: &'a mut Effects,
    /// Messages addressed to this node. They are dispatched before the step ends and bypass the network.
    loopback: Loopback,
    /// The extents whose homes have been found in this step, and whose requests have not been sent yet.
    pub(super) found_homes: Vec<ExtentId>,
    /// The `GrantsSent` messages. They go last, so that they neither split a run of grants nor are split by it.
    trailing: Option<Box<Effects>>,
    /// Cleared to check that handling a run at once equals handling each of its pages.
    pub(super) combines_runs: bool,
}

type Loopback = SmallVec<LocalMessage, 2>;

/// A message from one role of this node to another.
pub(crate) struct LocalMessage {
    pub(super) page: PageId,
    pub(super) body: Body,
}

/// Tests whether a `Mutation` is enabled in an `Environment`. Always false without the `mutations` feature.
macro_rules! mutant {
    ($env:expr, $name:ident) => {{
        let _config = $env.config();
        #[cfg(feature = "mutations")]
        let is_mutant = _config.mutation == Some($crate::coherence::Mutation::$name);
        #[cfg(not(feature = "mutations"))]
        let is_mutant = false;
        is_mutant
    }};
}
pub(super) use mutant;

impl Environment {
    pub(super) fn new(me: MemberNo, config: Arc<Config>, view: View) -> Self {
        let registrars = Arc::new(Registrars::new(&view));
        let clients = Arc::new(view.clients().collect());
        Self { me, config, view: Arc::new(view), registrars, clients }
    }

    /// Installs the next view and returns the previous environment.
    pub(super) fn replace_view(&mut self, view: View) -> Self {
        let previous = self.clone();
        if view.epoch != self.epoch() {
            self.registrars = Arc::new(Registrars::new(&view));
        }
        self.clients = Arc::new(view.clients().collect());
        self.view = Arc::new(view);
        previous
    }

    pub(super) fn me(&self) -> MemberNo {
        self.me
    }

    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    pub(super) fn protocol(&self) -> &dyn Protocol {
        &*self.config.protocol
    }

    pub(super) fn view(&self) -> &View {
        &self.view
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.view.epoch
    }

    pub(super) fn registrars(&self) -> &Registrars {
        &self.registrars
    }

    /// Iterates over the members of the view, including this node.
    pub(super) fn members(&self) -> impl Iterator<Item = MemberNo> {
        self.view.members.iter().map(|member| member.no)
    }

    /// Iterates over the other members of the view.
    pub(super) fn peers(&self) -> impl Iterator<Item = MemberNo> {
        self.members().filter(|member| *member != self.me)
    }

    pub(super) fn is_peer(&self, member: MemberNo) -> bool {
        self.peers().any(|peer| peer == member)
    }

    pub(super) fn is_client(&self, member: MemberNo) -> bool {
        self.clients.contains(member)
    }

    /// Returns whether `member` is another member that is not a client.
    pub(super) fn is_other_contributor(&self, member: MemberNo) -> bool {
        self.is_peer(member) && !self.is_client(member)
    }

    /// Returns whether `member` has been in the cluster continuously since `epoch`.
    pub(super) fn survives(&self, member: MemberNo, epoch: Epoch) -> bool {
        self.view.members.iter().any(|current| current.no == member && current.joined <= epoch)
    }
}

/// Ignores the configuration, which is constant, and the registrars and clients, which are derived from the
/// view.
impl PartialEq for Environment {
    fn eq(&self, other: &Self) -> bool {
        self.me == other.me && self.view == other.view
    }
}

impl Eq for Environment {}

impl Hash for Environment {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.me.hash(hasher);
        self.view.hash(hasher);
    }
}

impl<'a> Context<'a> {
    pub(super) fn new(env: &'a Environment, now: Nanos, effects: &'a mut Effects) -> Self {
        Self {
            env,
            now,
            effects,
            loopback: SmallVec::new(),
            found_homes: Vec::new(),
            trailing: None,
            combines_runs: true,
        }
    }

    pub(super) fn me(&self) -> MemberNo {
        self.env.me
    }

    pub(super) fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    pub(super) fn violation(&mut self, peer: MemberNo, page: PageId, why: impl Into<Violation>) {
        self.emit(Effect::ProtocolViolation { peer, page, why: why.into() });
    }

    pub(super) fn send(&mut self, to: MemberNo, page: PageId, body: Body) {
        if to == self.me() {
            self.loopback.push(LocalMessage { page, body });
        } else {
            self.send_run(to, page, 1, body);
        }
    }

    /// Sends another member the same message for consecutive pages, in as few parts as possible.
    pub(super) fn send_run(&mut self, to: MemberNo, mut page: PageId, mut pages: u16, body: Body) {
        let epoch = self.env.epoch();
        let effects: &mut Effects = if matches!(body, Body::GrantsSent) {
            self.trailing.get_or_insert_default()
        } else {
            self.effects
        };
        let run_max = body.run_max();
        while pages > run_max {
            effects.send(to, Message { epoch, page, run: run_max, body: body.clone() });
            page.index += u32::from(run_max);
            pages -= run_max;
        }
        effects.send(to, Message { epoch, page, run: pages, body });
    }

    /// Emits the messages that wait for the end of the step.
    pub(super) fn send_trailing(&mut self) {
        let Some(mut trailing) = self.trailing.take() else { return };
        for effect in trailing.drain() {
            self.effects.push(effect);
        }
    }

    /// Sends a diff message, in one batch with the previous one if both are about the same extent.
    pub(super) fn send_diff_message(&mut self, to: MemberNo, page: PageId, item: DiffMessage) {
        if to != self.me() {
            return self.effects.send_batched(to, self.env.epoch(), page, item);
        }
        let first = page.extent().first();
        if let Some(previous) = self.loopback.last_mut()
            && previous.page == first
            && let Body::Diffs(batch) = &mut previous.body
        {
            batch.push(page, item);
        } else {
            self.loopback.push(LocalMessage { page: first, body: Body::Diffs(DiffBatch::of(page, item)) });
        }
    }

    /// Sends a list of extents in as many messages as it needs. An empty list takes one message.
    pub(super) fn send_report(
        &mut self,
        to: MemberNo,
        mut extents: &[ExtentReport],
        body: fn(Box<Report>) -> Body,
    ) {
        loop {
            let (chunk, rest) = extents.split_at(extents.len().min(REPORT_ITEMS_MAX));
            let report = Report::new(chunk.to_vec(), rest.is_empty());
            self.send(to, NO_PAGE, body(Box::new(report)));
            if rest.is_empty() {
                return;
            }
            extents = rest;
        }
    }

    /// Takes the messages that this node has sent to itself, if there are any.
    pub(super) fn take_loopback(&mut self) -> Option<Loopback> {
        if self.loopback.is_empty() { None } else { Some(std::mem::take(&mut self.loopback)) }
    }
}
