//! The deterministic state machine that runs a [`Protocol`] on one node. It never blocks, reads a clock or
//! uses randomness.
//!
//! # Contract
//!
//! - The caller queues the `Send` effects of one [`Engine::handle`] call, in order, before the next call.
//! - Within an epoch, messages between two members arrive exactly once and in order. The membership layer
//!   starts a new epoch when a connection between live members breaks.
//! - Views arrive in order and without gaps.
//! - A node's request tokens increase strictly.
//!
//! An invalid message from a peer yields [`Effect::Violation`] and never causes a panic.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::fmt::Debug;

use scios::rpc::EarlyMessages;
use thiserror::Error;

use super::message::{Envelope, MessageBody, Token};
use crate::peers::{Epoch, MemberNo, Registrars, View};

/// Maximum number of buffered messages from future epochs, across all peers.
pub const EARLY_MESSAGES_MAX: usize = 1 << 18;

/// The state and handlers of a synchronization protocol.
pub trait Protocol: Debug + Default {
    /// An input from this node.
    type Input: Debug;
    type Body: MessageBody;
    /// The value of a successful request.
    type Reply: Debug;
    type Error: Debug;
    /// Work that the driver must do on behalf of a pending request.
    type Upcall: Debug;
    /// The deliberate bugs that the simulator must detect.
    #[cfg(feature = "mutations")]
    type Mutation: Copy + Debug;

    /// Announces a new node to the other members, whose recovery may be waiting for its report.
    fn on_start(&mut self, cx: &mut Context<Self>);
    /// Handles a local input.
    fn on_input(&mut self, cx: &mut Context<Self>, input: Self::Input);
    /// Handles a message of the current epoch, which may come from this node itself.
    fn on_message(&mut self, cx: &mut Context<Self>, from: MemberNo, body: Self::Body);
    /// Starts recovery. `cx` already reflects the new view.
    fn on_new_epoch(&mut self, cx: &mut Context<Self>);
    /// Returns whether a test mutation has disabled the epoch check.
    fn accepts_stale_messages(cx: &Context<Self>) -> bool;
}

/// An input of the engine.
#[derive(Debug)]
pub enum Event<P: Protocol> {
    Local(P::Input),
    Message { from: MemberNo, message: Envelope<P::Body> },
    View(View),
}

/// An action that the caller of the engine must perform.
#[derive(Debug)]
pub enum Effect<P: Protocol> {
    /// Queue a message for another member.
    Send { to: MemberNo, message: Envelope<P::Body> },
    /// Deliver the result of a local request.
    Complete { token: Token, result: Result<P::Reply, P::Error> },
    /// Do protocol-specific work for a pending request.
    Upcall { token: Token, upcall: P::Upcall },
    /// Log the violation and close the connection to the peer. The offending message was discarded.
    Violation { peer: MemberNo, violation: Violation },
    /// Leave and rejoin as a new member. An epoch was skipped, so the local state is unreliable.
    Rejoin,
}

/// A protocol violation by a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Violation {
    #[error("message concerns a file or queue that this node is not responsible for")]
    Misrouted,
    #[error("reply matches no pending request")]
    UnsolicitedReply,
    #[error("duplicate or inconsistent request")]
    InvalidRequest,
    #[error("unexpected state transfer or transfer ack")]
    UnexpectedTransfer,
    #[error("multi-part message exceeds its size limit")]
    Oversized,
    #[error("too many messages from a future epoch")]
    TooManyEarlyMessages,
}

/// Gives protocol handlers the current view and collects their effects.
#[derive(Debug)]
pub struct Context<P: Protocol> {
    me: MemberNo,
    view: View,
    registrars: Registrars,
    has_lost_member: bool,
    effects: Vec<Effect<P>>,
    /// Messages to this node, which are handled before [`Engine::handle`] returns.
    loopback: VecDeque<P::Body>,
    #[cfg(feature = "mutations")]
    mutation: Option<P::Mutation>,
}

impl<P: Protocol> Context<P> {
    pub(crate) fn me(&self) -> MemberNo {
        self.me
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.view.epoch
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = MemberNo> {
        self.view.members.iter().map(|member| member.no)
    }

    /// Returns whether this epoch began with the failure or the leave of a member.
    pub(crate) fn has_lost_member(&self) -> bool {
        self.has_lost_member
    }

    pub(crate) fn is_client(&self, member: MemberNo) -> bool {
        self.view.clients().any(|client| client == member)
    }

    /// Returns the member responsible for `hash`. Within an epoch, all nodes compute the same result.
    pub(crate) fn member_for(&self, hash: u64) -> MemberNo {
        self.registrars.of_hash(hash)
    }

    #[cfg(feature = "mutations")]
    pub(crate) fn mutation(&self) -> Option<P::Mutation> {
        self.mutation
    }

    pub(crate) fn send(&mut self, to: MemberNo, body: P::Body) {
        if to == self.me {
            self.loopback.push_back(body);
        } else {
            self.effects.push(Effect::Send { to, message: Envelope { epoch: self.view.epoch, body } });
        }
    }

    pub(crate) fn complete(&mut self, token: Token, result: Result<P::Reply, P::Error>) {
        self.effects.push(Effect::Complete { token, result });
    }

    pub(crate) fn upcall(&mut self, token: Token, upcall: P::Upcall) {
        self.effects.push(Effect::Upcall { token, upcall });
    }

    pub(crate) fn report_violation(&mut self, peer: MemberNo, violation: Violation) {
        self.effects.push(Effect::Violation { peer, violation });
    }
}

/// One node's instance of a protocol.
#[derive(Debug)]
pub struct Engine<P: Protocol> {
    pub protocol: P,
    cx: Context<P>,
    /// Messages from epochs that this node has not reached yet.
    early_messages: EarlyMessages<MemberNo, Envelope<P::Body>, EARLY_MESSAGES_MAX>,
}

impl<P: Protocol> Engine<P> {
    /// Creates the engine of member `me`, which must be in `view`. The effects announce it to its peers.
    pub fn new(me: MemberNo, view: View) -> (Self, Vec<Effect<P>>) {
        let registrars = Registrars::new(&view);
        let has_missed_epoch_change = view.has_epoch_changed_since_join(me);
        let cx = Context {
            me,
            view,
            registrars,
            has_lost_member: false,
            effects: Vec::new(),
            loopback: VecDeque::new(),
            #[cfg(feature = "mutations")]
            mutation: None,
        };
        let mut engine = Self { protocol: P::default(), cx, early_messages: EarlyMessages::default() };
        if has_missed_epoch_change {
            // The others already count this member as a registrar, and are sending it their state.
            engine.protocol.on_new_epoch(&mut engine.cx);
        } else {
            engine.protocol.on_start(&mut engine.cx);
        }
        let effects = engine.drain();
        (engine, effects)
    }

    /// Processes one event and returns the effects to perform, in order.
    pub fn handle(&mut self, event: Event<P>) -> Vec<Effect<P>> {
        match event {
            Event::Local(input) => self.protocol.on_input(&mut self.cx, input),
            Event::Message { from, message } => self.on_message(from, message),
            Event::View(view) => self.on_view(view),
        }
        self.drain()
    }

    pub fn epoch(&self) -> Epoch {
        self.cx.epoch()
    }

    #[cfg(feature = "mutations")]
    pub fn set_mutation(&mut self, mutation: Option<P::Mutation>) {
        self.cx.mutation = mutation;
    }

    fn drain(&mut self) -> Vec<Effect<P>> {
        let me = self.cx.me;
        while let Some(body) = self.cx.loopback.pop_front() {
            self.protocol.on_message(&mut self.cx, me, body);
        }
        std::mem::take(&mut self.cx.effects)
    }

    fn on_message(&mut self, from: MemberNo, message: Envelope<P::Body>) {
        match message.epoch.cmp(&self.epoch()) {
            Ordering::Less if !P::accepts_stale_messages(&self.cx) => {}
            Ordering::Less | Ordering::Equal => self.protocol.on_message(&mut self.cx, from, message.body),
            Ordering::Greater => {
                if self.early_messages.push(from, message).is_err() {
                    self.cx.report_violation(from, Violation::TooManyEarlyMessages);
                }
            }
        }
    }

    fn on_view(&mut self, view: View) {
        if view.epoch == self.epoch() {
            // A member joined. It has no state yet, so there is nothing to recover.
            self.cx.view = view;
            return;
        }
        if view.epoch.0 != self.epoch().0 + 1 {
            return self.cx.effects.push(Effect::Rejoin);
        }
        let remains = |no| view.members.iter().any(|member| member.no == no);
        let has_lost_member = !self.cx.members().all(remains);
        self.cx.has_lost_member = has_lost_member;
        self.cx.registrars = Registrars::new(&view);
        self.cx.view = view;
        self.protocol.on_new_epoch(&mut self.cx);
        for (from, message) in self.early_messages.take() {
            self.on_message(from, message);
        }
    }
}

/// Mixes `value` into a hash for [`Context::member_for`]. Changing it changes the protocols.
pub(crate) fn mix(hash: u64, value: u64) -> u64 {
    let mut hash = hash.rotate_left(23) ^ value;
    for shift in [30, 27, 31] {
        hash ^= hash >> shift;
        hash = hash.wrapping_mul(0xbf58_476d_1ce4_e5b9);
    }
    hash ^ (hash >> 29)
}
