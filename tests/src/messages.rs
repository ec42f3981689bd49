//! Simulation of the production message protocol, built on [`crate::sync_sim`].
//!
//! Processes subscribe, send, receive and unsubscribe at random. At the end, the surviving subscriptions are
//! drained, and what each has received is compared with what was sent.

use std::collections::{BTreeMap, BTreeSet};

use scifs::peers::MemberNo;
use scifs::sync::common::{Effect, Event, Token, WaiterId};
use scifs::sync::messages::limits::{PAYLOAD_BYTES_MAX, QUEUE_BYTES_MAX, QUEUE_ENTRY_BYTES};
use scifs::sync::messages::{
    Answer, Audience, Delivery, Input, MessageError, MessageProtocol, Mutation, Payload, Place, Post,
    SubscriptionId,
};
use thiserror::Error;

use crate::model::random::Random;
use crate::sync_sim::{self, Faults, Sim, SimError, SimResult, Stats, Workload};

type Cluster = sync_sim::Cluster<MessageProtocol, Action>;

const ACTIONS_PER_NODE: usize = 40;
const PERIOD_NS: u64 = 2_000_000;
/// This many messages of the largest size fill a queue.
const QUEUE_MESSAGES: usize = QUEUE_BYTES_MAX / (PAYLOAD_BYTES_MAX + QUEUE_ENTRY_BYTES);

#[derive(Debug, Error)]
enum Violation {
    #[error("subscription {0} got neither message {1} nor a gap")]
    SilentLoss(usize, usize),
    #[error("message {0} reached no subscription and left no gap")]
    SilentLossForOne(usize),
    #[error("subscription {0} got message {1}, which is a duplicate or not meant for it")]
    Unexpected(usize, usize),
    #[error("subscriptions {0} and {1} disagree on the order")]
    Disorder(usize, usize),
    #[error("subscription {0} got a gap without a fault or a full queue")]
    NeedlessGap(usize),
    #[error("the sender of message {0} was told of {1} subscriptions")]
    WrongCount(usize, u32),
    #[error("a request ended with {0:?}")]
    WrongResult(Result<Answer, MessageError>),
}

#[derive(Clone, Copy)]
enum Action {
    Random,
    /// Sends a message of the largest size to the whole first file.
    Flood,
    Interrupt(Token),
}

enum Request {
    Subscribe(usize),
    Receive(usize),
    Send(usize),
}

/// Times are counts of the inputs and completions so far.
struct Sent {
    post: Post,
    started: u64,
    count: Option<u32>,
}

struct Subscriber {
    node: MemberNo,
    place: Place,
    confirmed: Option<u64>,
    /// It has neither unsubscribed nor crashed.
    is_alive: bool,
    messages: Vec<usize>,
    /// When it last received a gap.
    last_gap: Option<u64>,
}

#[derive(Default)]
struct Processes {
    mutation: Option<Mutation>,
    is_flooding: bool,
    now: u64,
    sent: Vec<Sent>,
    subscribers: Vec<Subscriber>,
    requests: BTreeMap<WaiterId, Request>,
}

/// Runs one seed, and returns what it has covered.
pub fn run(seed: u64, mutation: Option<Mutation>) -> SimResult<Stats> {
    let mut random = Random::new(seed);
    let faults = Faults { count: random.below(4), crash_weight: 2, loss_percent: 70, partial_loss: true };
    let processes = Processes { mutation, is_flooding: random.percent(5), ..Processes::default() };
    let mut sim = Sim::start(Cluster::new(random, faults), processes)?;
    sim.run()?;
    let survivors: Vec<_> = sim.workload.survivors().map(|(index, each)| (index, each.node)).collect();
    for &(index, node) in &survivors {
        while sim.cluster.engine(node).protocol.is_readable(SubscriptionId(index as u64)) == Some(true) {
            let input = sim.workload.receive(&mut sim.cluster, index, false);
            sim.handle(node, Event::Local(input))?;
        }
    }
    let has_faults = sim.cluster.stats.get("crashes") + sim.cluster.stats.get("disconnects") > 0;
    sim.workload.check_loss()?;
    sim.workload.check_order()?;
    if !has_faults {
        sim.workload.check_exactness(&mut sim.cluster.stats)?;
    }
    for (index, node) in survivors {
        sim.workload.subscribers[index].is_alive = false;
        sim.handle(node, Event::Local(Input::Unsubscribe { id: SubscriptionId(index as u64) }))?;
    }
    sim.run()?;
    if let Some(stuck) = sim.workload.requests.keys().next() {
        return Err(SimError::Stuck(stuck.node, sim.workload.requests.len()).into());
    }
    sim.check_idle(MessageProtocol::send_count, MessageProtocol::is_clean)?;
    Ok(sim.cluster.stats)
}

fn random_place(random: &mut Random) -> Place {
    Place { inode: random.below(3), offset: random.below(4), bytes: random.between(1, 4) }
}

impl Subscriber {
    /// Returns whether the subscription was in effect for the whole of a send.
    fn is_due(&self, sent: &Sent) -> bool {
        self.is_alive
            && self.place.overlaps(&sent.post.place)
            && self.confirmed.is_some_and(|confirmed| confirmed < sent.started)
    }

    fn has_gap_after(&self, sent: &Sent) -> bool {
        self.last_gap.is_some_and(|gap| gap > sent.started)
    }
}

impl Processes {
    fn survivors(&self) -> impl Iterator<Item = (usize, &Subscriber)> {
        self.subscribers.iter().enumerate().filter(|(_, subscriber)| subscriber.is_alive)
    }

    fn start(&mut self, cluster: &mut Cluster, node: MemberNo, request: Request) -> Token {
        let token = cluster.next_token(node);
        self.requests.insert(WaiterId { node, token }, request);
        self.now += 1;
        token
    }

    fn subscribe(&mut self, cluster: &mut Cluster, node: MemberNo) -> Input {
        let index = self.subscribers.len();
        let place = random_place(&mut cluster.random);
        let messages = Vec::new();
        self.subscribers.push(Subscriber {
            node,
            place,
            confirmed: None,
            is_alive: true,
            messages,
            last_gap: None,
        });
        let token = self.start(cluster, node, Request::Subscribe(index));
        Input::Subscribe { id: SubscriptionId(index as u64), user: 0, place, token }
    }

    fn receive(&mut self, cluster: &mut Cluster, index: usize, should_wait: bool) -> Input {
        let node = self.subscribers[index].node;
        let token = self.start(cluster, node, Request::Receive(index));
        if should_wait && cluster.random.percent(20) {
            cluster.schedule(100_000, node, Action::Interrupt(token));
        }
        Input::Receive { id: SubscriptionId(index as u64), should_wait, token }
    }

    /// Sends a message whose payload starts with its index.
    fn send(&mut self, cluster: &mut Cluster, node: MemberNo, mut post: Post, bytes: usize) -> Input {
        let token = self.start(cluster, node, Request::Send(self.sent.len()));
        let mut payload = self.sent.len().to_ne_bytes().to_vec();
        payload.resize(bytes, 0);
        self.sent.push(Sent { post: post.clone(), started: self.now, count: None });
        post.payload = Some(Payload(payload));
        Input::Send { post, token }
    }

    fn random_input(&mut self, cluster: &mut Cluster, node: MemberNo) -> Input {
        let own: Vec<_> =
            self.survivors().filter(|(_, each)| each.node == node).map(|(index, _)| index).collect();
        match cluster.random.below(100) {
            _ if own.is_empty() => self.subscribe(cluster, node),
            0..10 => self.subscribe(cluster, node),
            10..15 => {
                let index = *cluster.random.pick(&own);
                self.subscribers[index].is_alive = false;
                Input::Unsubscribe { id: SubscriptionId(index as u64) }
            }
            15..55 => {
                let index = *cluster.random.pick(&own);
                let should_wait = cluster.random.percent(70);
                self.receive(cluster, index, should_wait)
            }
            roll => {
                let audience = if roll < 70 { Audience::One } else { Audience::All };
                let post = Post { place: random_place(&mut cluster.random), audience, payload: None };
                self.send(cluster, node, post, size_of::<usize>())
            }
        }
    }

    fn record(&mut self, stats: &mut Stats, index: usize, payload: &[u8]) -> SimResult {
        let message = usize::from_ne_bytes(*payload.first_chunk().expect("an index"));
        let post = &self.sent[message].post;
        let rivals = match post.audience {
            Audience::All => &self.subscribers[index..=index],
            Audience::One => &self.subscribers,
        };
        let is_duplicate = rivals.iter().any(|each| each.messages.contains(&message));
        if is_duplicate || !post.place.overlaps(&self.subscribers[index].place) {
            return Err(Violation::Unexpected(index, message).into());
        }
        stats.add(if post.audience == Audience::One { "received_by_one" } else { "received" }, 1);
        self.subscribers[index].messages.push(message);
        Ok(())
    }

    fn check_loss(&self) -> Result<(), Violation> {
        for (message, sent) in self.sent.iter().enumerate() {
            let is_told = |each: &Subscriber| each.messages.contains(&message) || each.has_gap_after(sent);
            let mut candidates = self.subscribers.iter().filter(|each| each.place.overlaps(&sent.post.place));
            if sent.post.audience == Audience::All {
                if let Some(index) =
                    self.subscribers.iter().position(|each| each.is_due(sent) && !is_told(each))
                {
                    return Err(Violation::SilentLoss(index, message));
                }
            } else if self.subscribers.iter().any(|each| each.is_due(sent))
                // A subscription that has ended may have had the message in its queue.
                && !candidates.any(|each| is_told(each) || !each.is_alive)
            {
                return Err(Violation::SilentLossForOne(message));
            }
        }
        Ok(())
    }

    fn check_order(&self) -> Result<(), Violation> {
        for (first, a) in self.subscribers.iter().enumerate() {
            let of_a: BTreeSet<_> = a.messages.iter().collect();
            for (second, b) in self.subscribers.iter().enumerate().take(first) {
                let of_b: BTreeSet<_> = b.messages.iter().collect();
                let common_of_a = a.messages.iter().filter(|message| of_b.contains(message));
                if !common_of_a.eq(b.messages.iter().filter(|message| of_a.contains(message))) {
                    return Err(Violation::Disorder(first, second));
                }
            }
        }
        Ok(())
    }

    /// Checks a run without faults.
    fn check_exactness(&self, stats: &mut Stats) -> Result<(), Violation> {
        for (index, subscriber) in self.survivors().filter(|(_, each)| each.last_gap.is_some()) {
            if subscriber.messages.len() < QUEUE_MESSAGES - 1 {
                return Err(Violation::NeedlessGap(index));
            }
            stats.add("overflows", 1);
        }
        for (message, sent) in self.sent.iter().enumerate() {
            let Some(count) = sent.count else { continue };
            let reached = self.subscribers.iter().filter(|each| each.messages.contains(&message)).count();
            let may_hide = |each: &&Subscriber| !each.is_alive || each.last_gap.is_some();
            let overlapping = self.subscribers.iter().filter(|each| each.place.overlaps(&sent.post.place));
            let unknown = overlapping.filter(may_hide).count();
            let is_too_many = sent.post.audience == Audience::One && count > 1;
            if is_too_many || !(reached..=reached + unknown).contains(&(count as usize)) {
                return Err(Violation::WrongCount(message, count));
            }
        }
        Ok(())
    }
}

impl Workload<MessageProtocol> for Processes {
    type Action = Action;

    fn on_start(&mut self, cluster: &mut Cluster, node: MemberNo) {
        cluster.engine(node).set_mutation(self.mutation);
        for _ in 0..ACTIONS_PER_NODE {
            let delay = cluster.random.below(PERIOD_NS);
            cluster.schedule(delay, node, Action::Random);
        }
        if self.is_flooding && node == MemberNo(0) {
            for _ in 0..QUEUE_MESSAGES + ACTIONS_PER_NODE {
                cluster.schedule(PERIOD_NS / 2, node, Action::Flood);
            }
        }
    }

    fn on_crash(&mut self, node: MemberNo) {
        self.requests.retain(|id, _| id.node != node);
        for subscriber in self.subscribers.iter_mut().filter(|subscriber| subscriber.node == node) {
            subscriber.is_alive = false;
        }
    }

    fn on_action(&mut self, cluster: &mut Cluster, node: MemberNo, action: Action) -> Option<Input> {
        Some(match action {
            Action::Random => self.random_input(cluster, node),
            Action::Flood => {
                let place = Place { inode: 0, offset: 0, bytes: u64::MAX };
                let post = Post { place, audience: Audience::All, payload: None };
                self.send(cluster, node, post, PAYLOAD_BYTES_MAX)
            }
            Action::Interrupt(token) => Input::Interrupt { token },
        })
    }

    fn handle(
        &mut self,
        cluster: &mut Cluster,
        node: MemberNo,
        event: Event<MessageProtocol>,
    ) -> SimResult<Vec<Effect<MessageProtocol>>> {
        Ok(cluster.handle(node, event))
    }

    fn on_complete(
        &mut self,
        cluster: &mut Cluster,
        id: WaiterId,
        result: Result<Answer, MessageError>,
    ) -> SimResult {
        self.now += 1;
        match (self.requests.remove(&id).ok_or(SimError::UnknownRequest(id))?, result) {
            (Request::Subscribe(index), Ok(Answer::Done)) => {
                self.subscribers[index].confirmed = Some(self.now)
            }
            (Request::Send(message), Ok(Answer::Sent(count))) => self.sent[message].count = Some(count),
            (Request::Receive(index), Ok(Answer::Received(Delivery::Message { payload, .. }))) => {
                self.record(&mut cluster.stats, index, &payload.0)?;
            }
            (Request::Receive(index), Ok(Answer::Received(Delivery::Gap))) => {
                cluster.stats.add("gaps", 1);
                self.subscribers[index].last_gap = Some(self.now);
            }
            (Request::Receive(_), Err(MessageError::Empty)) => {}
            (Request::Receive(_), Err(MessageError::Interrupted)) => cluster.stats.add("interrupted", 1),
            (Request::Subscribe(index) | Request::Receive(index), Err(MessageError::NotSubscribed))
                if !self.subscribers[index].is_alive => {}
            (_, result) => return Err(Violation::WrongResult(result).into()),
        }
        Ok(())
    }
}
