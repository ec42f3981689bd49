//! Randomized simulation of two sessions with fault injection. `SCIFS_SEED=n` reproduces one run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::pair::{A, B, Event, Pair};
use crate::Epoch;
use crate::rpc::frame::FRAME_PAYLOAD_BYTES_MAX;
use crate::rpc::session::CallSpec;
use crate::testing::Random;

const SEEDS: u64 = 1_000;
const STEPS: usize = 300;

struct CallRecord {
    spec: CallSpec,
    id: u64,
    runs: u32,
    completed: bool,
}

/// One simulation run, with the global state needed to check invariants.
struct Run {
    pair: Pair,
    rng: Random,
    epochs: [Epoch; 2],
    calls: BTreeMap<u32, CallRecord>,
    next: u32,
    /// Requests that each side is serving: id → token.
    serving: [BTreeMap<u64, u32>; 2],
    /// The sequence number of the last plain and epoch-bound one-way message that each side received.
    last: [[u32; 2]; 2],
    /// The number of calls per outcome.
    outcomes: BTreeMap<String, u64>,
}

#[test]
fn every_call_completes_once_with_an_accurate_result() {
    if let Ok(seed) = std::env::var("SCIFS_SEED") {
        Run::new(seed.parse().unwrap()).run();
        return;
    }
    let mut outcomes = BTreeMap::new();
    for seed in 0..SEEDS {
        let result = std::panic::catch_unwind(|| Run::new(seed).run());
        let Ok(seen) = result else {
            panic!("SCIFS_SEED={seed} cargo test -p scios --lib rpc::session::tests::seeded")
        };
        for (outcome, count) in seen {
            *outcomes.entry(outcome).or_insert(0) += count;
        }
    }
    // Check that the simulation exercised every outcome.
    for outcome in ["Ok", "Ran twice", "TimedOut", "PeerLost", "Cancelled", "StaleEpoch"] {
        assert!(
            outcomes.get(outcome).is_some_and(|count| *count > 100),
            "too few {outcome} outcomes: {outcomes:?}"
        );
    }
}

impl Run {
    fn new(seed: u64) -> Self {
        let epochs = [Epoch(1); 2];
        let last = [[0; 2]; 2];
        let (serving, calls) = Default::default();
        let outcomes = BTreeMap::new();
        Self { pair: Pair::new(), rng: Random::new(seed), epochs, calls, next: 1, serving, last, outcomes }
    }

    fn run(mut self) -> BTreeMap<String, u64> {
        for _ in 0..STEPS {
            self.step();
            self.check();
        }
        self.settle();
        self.outcomes
    }

    fn step(&mut self) {
        let side = self.rng.below(2) as usize;
        match self.rng.below(1000) {
            0..150 => self.call(side),
            150..250 => self.one_way(side),
            250..650 => drop(self.pair.deliver(side)),
            650..850 => self.reply(side),
            850..870 => self.cancel(side),
            870..920 => self.pair.advance(Duration::from_millis(1 + self.rng.below(60))),
            920..935 => self.new_view(side),
            935..943 => self.pair.disconnect(),
            943..975 => self.pair.connect(),
            975..983 => self.pair.sides[side].credits = self.rng.below(3) as usize,
            _ => self.pair.set_credits(side, usize::MAX),
        }
    }

    fn payload(&mut self, token: u32) -> Vec<u8> {
        let extra = if self.rng.below(40) == 0 { 2 * FRAME_PAYLOAD_BYTES_MAX } else { 100 };
        let mut bytes = vec![0; 4 + self.rng.below(extra as u64) as usize];
        bytes[..4].copy_from_slice(&token.to_le_bytes());
        bytes
    }

    fn call(&mut self, side: usize) {
        let epoch_bound = self.rng.flip();
        let idempotent = self.rng.flip();
        let deadline = Duration::from_millis(1 + self.rng.below(400));
        let spec = CallSpec { kind: 300, epoch_bound, idempotent, deadline };
        let token = self.next * 2 + side as u32;
        self.next += 1;
        let payload = self.payload(token);
        self.calls.insert(token, CallRecord { spec, id: 0, runs: 0, completed: false });
        let id = self.pair.call(side, &spec, &payload, token);
        self.calls.get_mut(&token).unwrap().id = id;
    }

    fn one_way(&mut self, side: usize) {
        let epoch_bound = self.rng.flip();
        let number = self.next;
        self.next += 1;
        let payload = self.payload(number);
        // One-way messages may be lost, but never reordered or duplicated.
        let _ = self.pair.one_way(side, epoch_bound, &payload);
    }

    fn reply(&mut self, side: usize) {
        let Some((id, token)) = self.serving[side].pop_first() else { return };
        let payload = self.payload(token);
        let epoch_bound = self.rng.below(4) == 0;
        self.pair.reply(side, id, epoch_bound, &payload);
    }

    fn cancel(&mut self, side: usize) {
        let is_local = |token: &u32| (*token % 2) as usize == side;
        let Some(call) = self.calls.iter().rfind(|(token, _)| is_local(token)) else { return };
        let id = call.1.id;
        self.pair.cancel(side, id);
    }

    fn new_view(&mut self, side: usize) {
        let newest = self.epochs[A].max(self.epochs[B]);
        let catches_up = self.epochs[side] < newest;
        self.epochs[side] = if catches_up { newest } else { Epoch(newest.0 + 1) };
        let epoch = self.epochs[side];
        self.pair.sides[side].session.set_epoch(epoch);
    }

    fn check(&mut self) {
        for side in [A, B] {
            for seen in self.pair.take_events(side) {
                self.check_event(side, seen);
            }
        }
    }

    fn check_event(&mut self, side: usize, seen: Event) {
        match seen {
            Event::Request { id, epoch, epoch_bound, payload } => {
                assert!(
                    !epoch_bound || epoch == self.epochs[side],
                    "an epoch-bound request ran in another epoch"
                );
                let token = token_of(&payload);
                let call = self.calls.get_mut(&token).unwrap();
                call.runs += 1;
                if call.runs == 2 {
                    *self.outcomes.entry("Ran twice".into()).or_default() += 1;
                }
                assert!(call.runs == 1 || call.spec.idempotent, "{token} ran {} times", call.runs);
                let running = self.serving[side].insert(id, token);
                assert_eq!(running, None, "{token} ran twice at the same time");
            }
            Event::OneWay { epoch, epoch_bound, payload } => {
                assert!(
                    !epoch_bound || epoch == self.epochs[side],
                    "epoch-bound message delivered in the wrong epoch"
                );
                let number = token_of(&payload);
                let last = &mut self.last[side][usize::from(epoch_bound)];
                assert!(number > *last, "message {number} came after {last}");
                *last = number;
            }
            Event::Done { token, result } => {
                let call = self.calls.get_mut(&token).unwrap();
                assert!(!call.completed, "{token} completed twice");
                call.completed = true;
                let name = match &result {
                    Ok(_) => "Ok".into(),
                    Err(error) => format!("{error:?}").split([' ', '(']).next().unwrap().to_owned(),
                };
                *self.outcomes.entry(name).or_default() += 1;
                match result {
                    Ok(payload) => assert!(token_of(&payload) == token && call.runs > 0, "{token}"),
                    Err(error) if !error.may_have_run() => assert_eq!(call.runs, 0, "{token}: {error}"),
                    Err(_) => {}
                }
            }
            Event::Cancelled { id } => drop(self.serving[side].remove(&id)),
            Event::OneWayRefused { .. } => {}
        }
    }

    /// Advances past all deadlines and asserts that nothing is still pending.
    fn settle(&mut self) {
        for _ in 0..2 {
            self.pair.advance(Duration::from_secs(1));
            self.check();
        }
        let open: BTreeSet<_> =
            self.calls.iter().filter(|(_, call)| !call.completed).map(|(t, _)| t).collect();
        assert!(open.is_empty(), "calls {open:?} never completed");
        for side in [A, B] {
            assert_eq!(self.pair.sides[side].session.calls_in_flight(), 0);
            assert_eq!(self.pair.sides[side].session.requests_served(), 0);
        }
    }
}

fn token_of(payload: &[u8]) -> u32 {
    u32::from_le_bytes(*payload.first_chunk().unwrap())
}
