//! The simulated nodes, clock, network and membership service. Times are in nanoseconds.

use std::collections::BTreeMap;

use scifs::peers::{Epoch, Member, MemberNo, View};
use scifs::sync::common::Token;
use scifs::sync::common::{Effect, Engine, Envelope, Event, Protocol, WaiterId};
use scios::rpc::Writer;
use scios::rpc::codec::{Message as _, decode};

use super::{SimError, SimResult, Stats};
use crate::model::random::Random;

/// The faults to inject into one run.
#[derive(Clone, Copy)]
pub(crate) struct Faults {
    pub(crate) count: u64,
    /// The relative probability of a crash. Disconnects and restarts have a weight of 1 each.
    pub(crate) crash_weight: u64,
    /// The probability that a crash loses in-flight messages from the crashed node.
    pub(crate) loss_percent: u64,
    /// Whether that loss affects a random subset of the destinations instead of all of them.
    pub(crate) partial_loss: bool,
}

/// A scheduled step on one node.
pub(super) enum Step<A> {
    /// Delivers the packet with this ID, unless it was lost.
    Deliver(u64),
    View(View),
    Action(A),
    Crash,
    Restart,
    Disconnect(MemberNo),
    /// Replaces a step whose node crashed first.
    Cancelled,
}

#[derive(Default)]
struct Node<P: Protocol> {
    /// `None` while the node is down.
    engine: Option<Engine<P>>,
    /// Keeps increasing across restarts, so that a `WaiterId` is unique within the run.
    last_token: u64,
    /// The first token of the current incarnation.
    first_token: u64,
    last_view_arrival: u64,
}

struct Packet<B> {
    from: MemberNo,
    to: MemberNo,
    message: Envelope<B>,
}

/// One direction of a connection.
#[derive(Default)]
struct Link {
    last_arrival: u64,
    /// Messages from earlier epochs are lost, because the connection broke.
    min_epoch: Epoch,
}

/// A cluster that runs protocol `P` and schedules workload actions of type `A`.
pub(crate) struct Cluster<P: Protocol, A> {
    pub(crate) random: Random,
    pub(crate) stats: Stats,
    /// The faults happen between the start and this time.
    pub(crate) fault_period_ns: u64,
    faults: Faults,
    verbose: bool,
    now: u64,
    /// Orders simultaneous steps and identifies packets.
    sequence: u64,
    /// Future steps by (time, sequence number).
    steps: BTreeMap<(u64, u64), (MemberNo, Step<A>)>,
    nodes: Vec<Node<P>>,
    packets: BTreeMap<u64, Packet<P::Body>>,
    links: BTreeMap<(MemberNo, MemberNo), Link>,
    view: View,
}

impl<P: Protocol, A> Cluster<P, A> {
    pub(crate) fn new(mut random: Random, faults: Faults) -> Self {
        let size = random.between(2, 7) as u32;
        let members = (0..size).map(|no| Member::contributor(MemberNo(no), Epoch(0))).collect();
        Self {
            random,
            stats: Stats::default(),
            fault_period_ns: 1_500_000,
            faults,
            verbose: std::env::var_os("SCIFS_VERBOSE").is_some(),
            now: 0,
            sequence: 0,
            steps: BTreeMap::new(),
            nodes: (0..size).map(|_| Node::default()).collect(),
            packets: BTreeMap::new(),
            links: BTreeMap::new(),
            view: View::new(Epoch(1), members),
        }
    }

    /// Returns the engines of all live nodes.
    pub(crate) fn engines(&self) -> impl Iterator<Item = (MemberNo, &Engine<P>)> {
        (0..).zip(&self.nodes).filter_map(|(no, node)| Some((MemberNo(no), node.engine.as_ref()?)))
    }

    /// Returns the engine of a live node.
    pub(crate) fn engine(&mut self, node: MemberNo) -> &mut Engine<P> {
        self.node(node).engine.as_mut().expect("the node is up")
    }

    pub(crate) fn in_flight(&self) -> impl Iterator<Item = &Envelope<P::Body>> {
        self.packets.values().map(|packet| &packet.message)
    }

    pub(crate) fn next_token(&mut self, node: MemberNo) -> Token {
        let node = self.node(node);
        node.last_token += 1;
        Token(node.last_token)
    }

    /// Returns whether the incarnation that issued a request is still up.
    pub(crate) fn survived(&self, id: &WaiterId) -> bool {
        self.is_up(id.node) && id.token.0 >= self.nodes[id.node.0 as usize].first_token
    }

    /// Schedules a workload action. It is cancelled if the node crashes first.
    pub(crate) fn schedule(&mut self, delay: u64, node: MemberNo, action: A) {
        self.push(self.now + delay, node, Step::Action(action));
    }

    /// Passes an event to the engine of a live node.
    pub(crate) fn handle(&mut self, node: MemberNo, event: Event<P>) -> Vec<Effect<P>> {
        if self.verbose {
            println!("{} {node:?} {event:?}", self.now);
        }
        let effects = self.engine(node).handle(event);
        if self.verbose {
            for effect in effects.iter() {
                println!("    {effect:?}");
            }
        }
        effects
    }

    pub(crate) fn latest_view(&self) -> View {
        self.view.clone()
    }

    /// Advances the clock to the next step and returns that step.
    pub(super) fn next_step(&mut self) -> Option<(MemberNo, Step<A>)> {
        let ((time, _), step) = self.steps.pop_first()?;
        self.now = time;
        self.stats.add("steps", 1);
        Some(step)
    }

    pub(super) fn start_engine(&mut self, node: MemberNo) -> Vec<Effect<P>> {
        let (engine, effects) = Engine::new(node, self.latest_view());
        let node = self.node(node);
        node.engine = Some(engine);
        node.first_token = node.last_token + 1;
        effects
    }

    /// Checks that a message round-trips through the codec, then schedules its delivery in link order.
    pub(super) fn send(&mut self, from: MemberNo, to: MemberNo, message: Envelope<P::Body>) -> SimResult {
        self.stats.add("messages", 1);
        let mut writer = Writer::new();
        message.encode(&mut writer);
        if decode::<Envelope<P::Body>>(writer.finish()?)? != message {
            return Err(SimError::Codec(format!("{message:?}")).into());
        }
        let receiver_is_up = self.is_up(to);
        let link = self.links.entry((from, to)).or_default();
        if !receiver_is_up || message.epoch < link.min_epoch {
            return Ok(());
        }
        let max_delay = if self.random.percent(5) { 400_000 } else { 60_000 };
        let arrival = (self.now + self.random.between(2_000, max_delay)).max(link.last_arrival + 1);
        link.last_arrival = arrival;
        self.packets.insert(self.sequence, Packet { from, to, message });
        self.push(arrival, to, Step::Deliver(self.sequence));
        Ok(())
    }

    pub(super) fn receive(&mut self, id: u64) -> Option<Event<P>> {
        self.packets.remove(&id).map(|Packet { from, message, .. }| Event::Message { from, message })
    }

    pub(super) fn schedule_faults(&mut self) {
        let Faults { count, crash_weight, .. } = self.faults;
        for _ in 0..count {
            let mut random_node = || MemberNo(self.random.between(0, self.nodes.len() as u64) as u32);
            let node = random_node();
            let peer = random_node();
            let fault = match self.random.between(0, crash_weight + 2) {
                roll if roll < crash_weight => Step::Crash,
                roll if roll == crash_weight && node != peer => Step::Disconnect(peer),
                _ => Step::Restart,
            };
            let time = self.random.between(0, self.fault_period_ns);
            self.push(time, node, fault);
        }
    }

    /// Crashes a node. Returns `false` instead if it is down or fewer than two nodes would remain.
    pub(super) fn crash(&mut self, node: MemberNo) -> bool {
        if !self.is_up(node) || self.engines().count() < 3 {
            return false;
        }
        self.stats.add("crashes", 1);
        let state = self.node(node);
        *state = Node { last_token: state.last_token, ..Node::default() };
        for (target, step) in self.steps.values_mut() {
            if *target == node && matches!(step, Step::View(_) | Step::Action(_)) {
                *step = Step::Cancelled;
            }
        }
        let lossy = self.random.percent(self.faults.loss_percent);
        let mut destinations = BTreeMap::new();
        self.packets.retain(|_, packet| {
            let affected = !self.faults.partial_loss
                || *destinations.entry(packet.to).or_insert_with(|| self.random.percent(50));
            packet.to != node && !(packet.from == node && lossy && affected)
        });
        self.view.epoch.0 += 1;
        self.view.members.retain(|member| member.no != node);
        self.publish_view();
        true
    }

    /// Adds a crashed node back to the view. Returns `false` instead if it is up.
    pub(super) fn readmit(&mut self, node: MemberNo) -> bool {
        if self.is_up(node) {
            return false;
        }
        self.view.members.push(Member::contributor(node, self.view.epoch));
        self.view.members.sort_by_key(|member| member.no);
        self.publish_view();
        // The node's first view comes from a snapshot, which may include a later epoch change.
        if self.random.percent(30) {
            self.stats.add("late starts", 1);
            self.view.epoch.0 += 1;
            self.publish_view();
        }
        true
    }

    /// Breaks the connection between two live nodes, which loses their messages and starts a new epoch.
    pub(super) fn disconnect(&mut self, a: MemberNo, b: MemberNo) {
        if !self.is_up(a) || !self.is_up(b) {
            return;
        }
        self.stats.add("disconnects", 1);
        self.view.epoch.0 += 1;
        for link in [(a, b), (b, a)] {
            self.packets.retain(|_, packet| (packet.from, packet.to) != link);
            self.links.entry(link).or_default().min_epoch = self.view.epoch;
        }
        self.publish_view();
    }

    /// Sends the latest view to all live nodes, with random delays but in order.
    fn publish_view(&mut self) {
        for node in self.engines().map(|(node, _)| node).collect::<Vec<_>>() {
            let earliest = self.node(node).last_view_arrival + 1;
            let arrival = (self.now + self.random.between(10_000, 500_000)).max(earliest);
            self.node(node).last_view_arrival = arrival;
            self.push(arrival, node, Step::View(self.latest_view()));
        }
    }

    fn push(&mut self, time: u64, node: MemberNo, step: Step<A>) {
        self.steps.insert((time, self.sequence), (node, step));
        self.sequence += 1;
    }

    fn node(&mut self, node: MemberNo) -> &mut Node<P> {
        &mut self.nodes[node.0 as usize]
    }

    fn is_up(&self, node: MemberNo) -> bool {
        self.nodes.get(node.0 as usize).is_some_and(|node| node.engine.is_some())
    }
}
