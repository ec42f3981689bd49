//! The barriers of [`call::MEET`]. They are on rank 0 and move no page, so a
//! party on another rank passes one in a single round trip.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};

use rustix::io::{Errno, Result};
use scifs_spread_abi::{RANKS_MAX, call};

use crate::cpu::{self, Call};
use crate::lock;

#[derive(Debug)]
struct Progress {
    /// The latest round that each party has reached.
    rounds: Vec<usize>,
    /// The values of party 0 for even and odd rounds. It can be one round ahead of a party that still waits.
    values: [usize; 2],
    /// Whether each party has been roused, and has not been told so yet.
    is_roused: Vec<bool>,
}

impl Progress {
    fn complete_round(&self) -> usize {
        self.rounds.iter().copied().min().unwrap_or(0)
    }
}

#[derive(Debug)]
struct Meeting {
    progress: Mutex<Progress>,
    /// This changes whenever a round is complete or a party is roused.
    wakeups: AtomicU32,
}

impl Meeting {
    fn wake_all(&self) {
        self.wakeups.fetch_add(1, SeqCst);
        cpu::wake_all(&self.wakeups);
    }
}

#[derive(Debug, Default)]
pub(crate) struct Meetings(Mutex<BTreeMap<usize, Arc<Meeting>>>);

impl Meetings {
    fn find(&self, name: usize, parties: usize) -> Arc<Meeting> {
        let create = || {
            let parties = parties.min(RANKS_MAX);
            let progress =
                Progress { rounds: vec![0; parties], values: [0; 2], is_roused: vec![false; parties] };
            Arc::new(Meeting { progress: Mutex::new(progress), wakeups: 0.into() })
        };
        Arc::clone(lock(&self.0).entry(name).or_insert_with(create))
    }

    /// Repeating the call after a signal does no harm.
    pub(crate) fn meet(&self, call: Call) -> Result<usize> {
        let [name, parties, party, round, value, _] = call.arguments;
        let meeting = self.find(name, parties);
        let mut progress = lock(&meeting.progress);
        let before = progress.complete_round();
        *progress.rounds.get_mut(party).ok_or(Errno::INVAL)? = round;
        if party == 0 {
            progress.values[round % 2] = value;
        }
        let has_completed = progress.complete_round() > before;
        drop(progress);
        if has_completed {
            meeting.wake_all();
        }
        loop {
            let wakeups = meeting.wakeups.load(SeqCst);
            let mut progress = lock(&meeting.progress);
            if progress.complete_round() >= round {
                return Ok(progress.values[round % 2]);
            }
            if std::mem::take(&mut progress.is_roused[party]) {
                return Ok(call::ROUSED);
            }
            drop(progress);
            cpu::wait_interruptibly(&meeting.wakeups, wakeups)?;
        }
    }

    pub(crate) fn rouse(&self, call: Call) -> Result<()> {
        let [name, parties, party, ..] = call.arguments;
        let meeting = self.find(name, parties);
        *lock(&meeting.progress).is_roused.get_mut(party).ok_or(Errno::INVAL)? = true;
        meeting.wake_all();
        Ok(())
    }

    pub(crate) fn dissolve(&self, name: usize) {
        lock(&self.0).remove(&name);
    }
}
