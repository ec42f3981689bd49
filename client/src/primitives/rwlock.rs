//! A reader-writer lock that survives the death of readers and writers.
//!
//! A writer holds the *gate*, a mutex, and waits for the readers to leave. A reader registers and then checks
//! that the gate is free; otherwise it queues at the gate like a writer, so neither side starves. Each
//! reading process occupies a slot, which tells a writer whose liveness to check. If all slots are in use, a
//! reader registers with the daemon instead.

use std::time::Duration;

use super::host::{Host, Limit, ProcessId, ThreadId, Waiter, Woken};
use super::mutex::{Acquired, Mutex, Robustness};
use super::word::{Half, Word};
use crate::error::Error;

/// In `state`: a writer has passed all readers and has not unlocked yet.
const WRITING: u64 = 1;
/// In `state`: a reader has taken a claim since a writer last looked.
const CLAIMED: u64 = 2;
/// In `state`: a writer has cleared `CLAIMED` but has not seen the claims end.
const DRAINING: u64 = 4;

/// In a slot: the writer waits for it to become empty. The process is stored as in a [`ThreadId`].
const AWAITED: u64 = 1;
const ONE_READER: u64 = 2;
const READERS: u64 = (1 << ThreadId::PROCESS_SHIFT) - ONE_READER;

const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug)]
#[repr(C)]
pub struct RwLock<const SLOTS: usize> {
    gate: Mutex,
    state: Word,
    slots: [Word; SLOTS],
}

/// How a reader is registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// The index of a slot.
    Slot(usize),
    /// A result of [`Host::claim`].
    Claim(usize),
}

impl<const SLOTS: usize> Default for RwLock<SLOTS> {
    fn default() -> Self {
        Self {
            gate: Mutex::default(),
            state: Word::default(),
            slots: std::array::from_fn(|_| Word::default()),
        }
    }
}

fn process_of(slot: u64) -> Option<ProcessId> {
    ProcessId::new(slot >> ThreadId::PROCESS_SHIFT)
}

impl<const SLOTS: usize> RwLock<SLOTS> {
    /// Acquires a read lock. After a writer's death, all readers are told until another writer has unlocked.
    pub fn acquire_shared<H: Host + ?Sized>(
        &self,
        host: &H,
        me: ThreadId,
        limit: Limit,
        robustness: Robustness,
    ) -> Result<(Share, Acquired), Error> {
        let mut share = self.register(host, me.process())?;
        if self.gate.is_locked() {
            self.release_shared(host, share)?;
            // `WRITING` tells whether a dead owner of the gate had modified anything.
            let _ = self.gate.acquire(host, me, limit, robustness)?;
            let registered = self.register(host, me.process());
            self.gate.release(host)?;
            share = registered?;
        }
        Ok((share, outcome(self.state.load())))
    }

    fn register<H: Host + ?Sized>(&self, host: &H, process: ProcessId) -> Result<Share, Error> {
        let empty = ThreadId::new(process, 0).0;
        let join = |old| match process_of(old) {
            None => empty + ONE_READER,
            Some(reader) if reader == process && old & READERS != READERS => old + ONE_READER,
            Some(_) => old,
        };
        let first = process.get() as usize % SLOTS;
        for index in (first..SLOTS).chain(0..first) {
            let old = self.slots[index].modify(0, join);
            if join(old) != old {
                return Ok(Share::Slot(index));
            }
        }
        let claim = host.claim(self.state.address(Half::Low))?;
        self.state.modify(0, |old| old | CLAIMED);
        Ok(Share::Claim(claim))
    }

    pub fn release_shared<H: Host + ?Sized>(&self, host: &H, share: Share) -> Result<(), Error> {
        match share {
            Share::Claim(claim) => host.unclaim(claim),
            Share::Slot(index) => {
                let is_last = |old| old & READERS <= ONE_READER;
                let slot = &self.slots[index];
                let (Ok(old) | Err(old)) =
                    slot.update(|old| Some(if is_last(old) { 0 } else { old - ONE_READER }));
                if is_last(old) && old & AWAITED != 0 {
                    host.wake(slot.address(Half::Low), 1)?;
                }
            }
        }
        Ok(())
    }

    /// Acquires the write lock.
    pub fn acquire<H: Host + ?Sized>(
        &self,
        host: &H,
        me: ThreadId,
        limit: Limit,
        robustness: Robustness,
    ) -> Result<Acquired, Error> {
        let _ = self.gate.acquire(host, me, limit, robustness)?;
        match self.await_readers(&mut Waiter::new(host, limit), me.process()) {
            Ok(()) => Ok(outcome(self.state.modify(0, |old| old & !DRAINING | WRITING))),
            Err(error) => self.gate.release(host).and(Err(error)),
        }
    }

    fn await_readers<H: Host + ?Sized>(
        &self,
        waiter: &mut Waiter<'_, H>,
        me: ProcessId,
    ) -> Result<(), Error> {
        for slot in &self.slots {
            let mut should_probe = false;
            loop {
                let seen = slot.load();
                let Some(reader) = process_of(seen) else { break };
                should_probe |= waiter.remaining().is_err();
                if should_probe && reader != me && !waiter.host.is_alive(reader)? {
                    let _ = slot.replace(seen, 0);
                } else if slot.replace(seen, seen | AWAITED).is_ok() {
                    should_probe = waiter.wait(slot, Half::Low, seen | AWAITED)? == Woken::TimedOut;
                }
            }
        }
        let drain = |old| (old & (CLAIMED | DRAINING) != 0).then_some(old & !CLAIMED | DRAINING);
        if self.state.update(drain).is_ok() {
            while waiter.host.is_claimed(self.state.address(Half::Low))? {
                waiter.sleep(CLAIM_POLL_INTERVAL)?;
            }
        }
        Ok(())
    }

    /// Releases the write lock.
    pub fn release<H: Host + ?Sized>(&self, host: &H) -> Result<(), Error> {
        self.state.modify(WRITING, |old| old & !WRITING);
        self.gate.release(host)
    }
}

fn outcome(state: u64) -> Acquired {
    if state & WRITING == 0 { Acquired::Clean } else { Acquired::OwnerDied }
}
