//! A test driver that connects two sessions through in-memory queues and a virtual clock.

use std::collections::VecDeque;
use std::time::Duration;

use crate::limits::TICK_MS;
use crate::rpc::codec::Writer;
use crate::rpc::error::CallError;
use crate::rpc::frame::ErrorCode;
use crate::rpc::session::{CallSpec, Outgoing, Received, Session, Unsent};
use crate::verbs::SendError;
use crate::{Epoch, Nanos, NodeId};

pub(super) const A: usize = 0;
pub(super) const B: usize = 1;

pub(super) const PLAIN: CallSpec =
    CallSpec { kind: 300, epoch_bound: false, idempotent: false, deadline: Duration::from_secs(1) };
pub(super) const IDEMPOTENT: CallSpec = CallSpec { idempotent: true, ..PLAIN };
pub(super) const EPOCH_BOUND: CallSpec = CallSpec { epoch_bound: true, ..PLAIN };

/// An owned copy of a session event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Request { id: u64, epoch: Epoch, epoch_bound: bool, payload: Vec<u8> },
    OneWay { epoch: Epoch, epoch_bound: bool, payload: Vec<u8> },
    Done { token: u32, result: Result<Vec<u8>, CallError> },
    Cancelled { id: u64 },
    OneWayRefused { code: ErrorCode, peer_epoch: Epoch },
}

#[derive(Debug)]
pub(super) struct Side {
    pub session: Session<u32>,
    /// Frames in flight to the other side.
    pub pipe: VecDeque<Vec<u8>>,
    pub seen: Vec<Event>,
    /// The number of sends that succeed before the pipe reports `Full`.
    pub credits: usize,
}

#[derive(Debug)]
pub(super) struct Pair {
    pub now: Nanos,
    pub sides: [Side; 2],
    pub connected: bool,
}

impl Pair {
    pub(super) fn new() -> Self {
        let side = || Side {
            session: Session::new(Epoch(1)),
            pipe: VecDeque::new(),
            seen: Vec::new(),
            credits: usize::MAX,
        };
        let mut pair = Self { now: Nanos(1_000_000_000), sides: [side(), side()], connected: false };
        pair.connect();
        pair
    }

    pub(super) fn connect(&mut self) {
        self.connected = true;
        for side in [A, B] {
            self.sides[side].session.up(self.now);
            self.flush(side);
        }
    }

    /// Closes the connection and drops all frames in flight.
    pub(super) fn disconnect(&mut self) {
        self.connected = false;
        for side in [A, B] {
            self.sides[side].pipe.clear();
            let mut out = Vec::new();
            self.sides[side].session.down(self.now, &mut out);
            self.record(side, out);
        }
    }

    pub(super) fn call(&mut self, from: usize, spec: &CallSpec, payload: &[u8], token: u32) -> u64 {
        let mut message = written(payload);
        match self.sides[from].session.call(self.now, spec, &mut message, &[], token) {
            Ok((id, Outgoing::Direct)) => {
                self.send(from, &message);
                id
            }
            Ok((id, Outgoing::Queued)) => {
                self.flush(from);
                id
            }
            Err(rejected) => {
                let token = rejected.token;
                let result = Err(rejected.error);
                self.sides[from].seen.push(Event::Done { token, result });
                0
            }
        }
    }

    pub(super) fn one_way(
        &mut self,
        from: usize,
        epoch_bound: bool,
        payload: &[u8],
    ) -> Result<(), CallError> {
        let mut message = written(payload);
        match self.sides[from].session.one_way(301, epoch_bound, &mut message, &[])? {
            Outgoing::Direct => self.send(from, &message),
            Outgoing::Queued => self.flush(from),
        }
        Ok(())
    }

    pub(super) fn reply(&mut self, from: usize, id: u64, epoch_bound: bool, payload: &[u8]) {
        let mut message = written(payload);
        match self.sides[from].session.reply(id, 302, epoch_bound, &mut message, &[]) {
            Ok(Outgoing::Direct) => self.send(from, &message),
            _ => self.flush(from),
        }
    }

    pub(super) fn cancel(&mut self, from: usize, id: u64) {
        if let Some(ended) = self.sides[from].session.cancel(id) {
            self.sides[from].seen.push(Event::Done { token: ended.token, result: Err(ended.error) });
        }
        self.flush(from);
    }

    /// Delivers one frame. Returns false if none is in flight.
    pub(super) fn deliver(&mut self, to: usize) -> bool {
        let Some(frame) = self.sides[1 - to].pipe.pop_front() else { return false };
        let now = self.now;
        let received = self.sides[to].session.receive(|| now, &frame).unwrap();
        self.record(to, [received]);
        self.release(to);
        true
    }

    /// Delivers frames until both pipes are empty.
    pub(super) fn run(&mut self) {
        while self.deliver(A) | self.deliver(B) {}
    }

    /// Advances the clock one tick at a time.
    pub(super) fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = (self.now + Duration::from_millis(TICK_MS)).min(end);
            for side in [A, B] {
                let mut out = Vec::new();
                self.sides[side].session.tick(self.now, &mut out);
                self.record(side, out);
                self.release(side);
            }
        }
    }

    pub(super) fn set_credits(&mut self, side: usize, frames: usize) {
        self.sides[side].credits = frames;
        self.sides[side].session.writable();
        self.flush(side);
    }

    pub(super) fn take_events(&mut self, side: usize) -> Vec<Event> {
        std::mem::take(&mut self.sides[side].seen)
    }

    /// Asserts that the only recorded event is a request, and returns its id.
    pub(super) fn take_request(&mut self, side: usize) -> u64 {
        match &self.take_events(side)[..] {
            [Event::Request { id, .. }] => *id,
            other => panic!("expected one request, got {other:?}"),
        }
    }

    fn release(&mut self, side: usize) {
        if self.sides[side].session.start_release() {
            while let Some(received) = self.sides[side].session.next_released(self.now) {
                self.record(side, [received.unwrap()]);
            }
        }
        self.flush(side);
    }

    fn send(&mut self, from: usize, message: &Writer) {
        if let Err(why) = self.put(from, message.frame().to_vec()) {
            match self.sides[from].session.not_sent(self.now, message, &[], why) {
                Unsent::Handled => self.flush(from),
                Unsent::Completed { token, error } => {
                    self.sides[from].seen.push(Event::Done { token, result: Err(error) })
                }
                Unsent::Lost(error) => panic!("a one-way message was lost: {error}"),
            }
        }
    }

    fn flush(&mut self, from: usize) {
        let mut next = self.sides[from].session.start_sending();
        while let Some(frame) = next {
            let result = self.put(from, frame.bytes.clone());
            next = self.sides[from].session.sent(frame, result);
        }
    }

    fn put(&mut self, from: usize, frame: Vec<u8>) -> Result<(), SendError> {
        let side = &mut self.sides[from];
        if !self.connected {
            return Err(SendError::NotConnected(NodeId::new(1).unwrap()));
        }
        if side.credits == 0 {
            return Err(SendError::Full);
        }
        side.credits -= 1;
        side.pipe.push_back(frame);
        Ok(())
    }

    fn record<'a>(&mut self, side: usize, received: impl IntoIterator<Item = Received<'a, u32>>) {
        for one in received {
            let seen = match one {
                Received::Nothing => continue,
                Received::Request { id, message } => {
                    let epoch = message.epoch;
                    let epoch_bound = message.epoch_bound;
                    let payload = message.payload.to_vec();
                    Event::Request { id, epoch, epoch_bound, payload }
                }
                Received::OneWay(message) => {
                    let epoch = message.epoch;
                    let epoch_bound = message.epoch_bound;
                    let payload = message.payload.to_vec();
                    Event::OneWay { epoch, epoch_bound, payload }
                }
                Received::Completed { token, result } => {
                    Event::Done { token, result: result.map(|message| message.payload.to_vec()) }
                }
                Received::Cancelled { id, .. } => Event::Cancelled { id },
                Received::OneWayRefused { code, peer_epoch, .. } => Event::OneWayRefused { code, peer_epoch },
            };
            self.sides[side].seen.push(seen);
        }
        self.flush(side);
    }
}

pub(super) fn done(token: u32, payload: &[u8]) -> Vec<Event> {
    vec![Event::Done { token, result: Ok(payload.to_vec()) }]
}

pub(super) fn failed(token: u32, error: CallError) -> Vec<Event> {
    vec![Event::Done { token, result: Err(error) }]
}

fn written(payload: &[u8]) -> Writer {
    let mut writer = Writer::new();
    writer.raw(payload);
    writer
}
