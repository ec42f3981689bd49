//! The barriers of [`call::MEET`](scifs_spread_abi::call::MEET). They are on rank 0 and move no page, so a
//! party on another rank passes one in a single round trip.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use rustix::io::{Errno, Result};
use scifs_spread_abi::RANKS_MAX;

use crate::cpu::{self, Call};
use crate::lock;

#[derive(Debug)]
struct Progress {
    /// The latest round that each party has reached.
    rounds: Vec<usize>,
    /// The values of party 0 for even and odd rounds. It can be one round ahead of a party that still waits.
    values: [usize; 2],
}

impl Progress {
    fn complete_round(&self) -> usize {
        self.rounds.iter().copied().min().unwrap_or(0)
    }
}

#[derive(Debug)]
struct Meeting {
    progress: Mutex<Progress>,
    /// This changes whenever a round is complete.
    completions: AtomicU32,
}

#[derive(Debug, Default)]
pub(crate) struct Meetings(Mutex<BTreeMap<usize, Arc<Meeting>>>);

impl Meetings {
    /// Repeating the call after a signal does no harm.
    pub(crate) fn meet(&self, call: Call) -> Result<usize> {
        let [name, parties, party, round, value, _] = call.arguments;
        let create = || {
            let progress = Progress { rounds: vec![0; parties.min(RANKS_MAX)], values: [0; 2] };
            Arc::new(Meeting { progress: Mutex::new(progress), completions: 0.into() })
        };
        let meeting = Arc::clone(lock(&self.0).entry(name).or_insert_with(create));
        let mut progress = lock(&meeting.progress);
        let before = progress.complete_round();
        *progress.rounds.get_mut(party).ok_or(Errno::INVAL)? = round;
        if party == 0 {
            progress.values[round % 2] = value;
        }
        let has_completed = progress.complete_round() > before;
        drop(progress);
        if has_completed {
            meeting.completions.fetch_add(1, SeqCst);
            cpu::wake_all(&meeting.completions);
        }
        loop {
            let completions = meeting.completions.load(SeqCst);
            let progress = lock(&meeting.progress);
            if progress.complete_round() >= round {
                return Ok(progress.values[round % 2]);
            }
            drop(progress);
            cpu::wait_interruptibly(&meeting.completions, completions)?;
        }
    }

    pub(crate) fn dissolve(&self, name: usize) {
        lock(&self.0).remove(&name);
    }
}
