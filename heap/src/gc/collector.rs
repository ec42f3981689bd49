//! A process's participation in collections. One thread performs the leader's commands, and another leads a
//! cycle when this process's allocations make one due.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use scifs_client::Woken;
use scifs_client::threads::fork_generation;

use super::control::{Command, Control, Cycle, Phase, Urgency};
use super::leader::Leader;
use super::worker::Worker;
use super::{Host, Local};
use crate::threading::{self, Join};
use crate::{Error, Heap, chunks};

/// The threads look for work at this interval even if they are not woken.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// An allocation fails after this many cycles, even if other threads keep taking what they free.
const RETRIES_MAX: usize = 32;

/// Dropping it detaches the process, which waits for a cycle in progress. Its threads must have retired.
pub struct Collector {
    shared: Arc<Shared>,
    threads: Vec<Join>,
    fork_generation: u64,
}

struct Shared {
    heap: Heap,
    slot: usize,
    budget_bytes_min: u64,
    is_leaving: AtomicBool,
    has_left: AtomicBool,
}

impl Collector {
    /// Makes this process a participant. It waits for a cycle in progress, so its threads begin in
    /// [`Phase::Idle`].
    pub fn attach(heap: &Heap, host: Arc<dyn Host>) -> Result<Self, Error> {
        let region = heap.region();
        let leader = Leader::new(heap.region())?;
        let control = leader.control;
        let free_slot =
            || (0..region.participants).map(|index| control.slot(index)).find(|slot| slot.process.get() == 0);
        if free_slot().is_none() {
            control.participants().try_for_each(|slot| leader.evict_if_dead(slot).map(drop))?;
        }
        let slot =
            free_slot().ok_or(Error::Limit { what: "attached processes", limit: region.participants })?;
        let process = region.platform.thread()?.process().get();
        control.slots.set(control.slots.get().max(slot.index as u64 + 1));
        slot.node.set(region.node.into());
        slot.ack.set(control.command.get());
        slot.request.set(0);
        slot.process.set(process);
        let shared = Arc::new(Shared {
            heap: heap.clone(),
            slot: slot.index,
            budget_bytes_min: host.budget_bytes_min(),
            is_leaving: AtomicBool::new(false),
            has_left: AtomicBool::new(false),
        });
        let worker = Arc::clone(&shared);
        let worker = threading::spawn("scifs-gc", move || worker.serve(&*host))
            .inspect_err(|_| slot.process.set(0))?;
        drop(leader);
        let mut collector =
            Self { shared: Arc::clone(&shared), threads: vec![worker], fork_generation: fork_generation() };
        collector.threads.push(threading::spawn("scifs-gc-leader", move || shared.lead_on_request())?);
        Ok(collector)
    }

    /// Creates the state of a new thread. `phase` is that of the host's latest handshake.
    pub fn local(&self, phase: Phase) -> Result<Local, Error> {
        self.check_process()?;
        Local::new(&self.shared.heap, self.shared.slot, self.shared.budget_bytes_min, phase)
    }

    #[inline]
    pub(crate) fn check_process(&self) -> Result<(), Error> {
        if self.fork_generation == fork_generation() { Ok(()) } else { Err(Error::Forked) }
    }

    /// Frees all objects that are unreachable now, and returns free memory to the cluster. The calling thread
    /// must be available for handshakes meanwhile.
    pub fn collect(&self) -> Result<Cycle, Error> {
        self.collect_with(Urgency::Routine)
    }

    /// Like [`Self::collect`], but the cycle is at least this urgent.
    pub fn collect_with(&self, urgency: Urgency) -> Result<Cycle, Error> {
        let cycle = self.await_new_cycle(urgency)?;
        chunks::trim(self.shared.heap.region()).map(|()| cycle)
    }

    /// Returns the urgency of the cycle in progress. It is the same in all of its handshakes and processes.
    pub fn urgency(&self) -> Urgency {
        self.shared.control().urgency()
    }

    /// Waits for the cycle in progress, or abandons it if its leader has died. The calling thread must be
    /// available for handshakes meanwhile.
    pub fn await_idle(&self) -> Result<(), Error> {
        self.check_process()?;
        Leader::new(self.shared.heap.region()).map(drop)
    }

    fn await_new_cycle(&self, urgency: Urgency) -> Result<Cycle, Error> {
        self.check_process()?;
        let control = self.shared.control();
        let started = control.started.get();
        let leader = Leader::new(control.region)?;
        let completed = control.completed.get();
        // The urgency is that of the latest cycle, which counts only if its leader has not died.
        let is_urgent_enough =
            urgency == Urgency::Routine || completed == control.started.get() && control.urgency() == urgency;
        if completed > started && is_urgent_enough { Ok(control.last.get()) } else { leader.collect(urgency) }
    }

    /// Repeats an operation that fails with [`Error::Exhausted`], with a collection before each retry.
    #[inline]
    pub fn retrying<T>(&self, mut operation: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let mut retries = 0;
        let mut futile = 0;
        loop {
            match operation() {
                // What other threads allocated during one cycle can only be freed by the next.
                Err(Error::Exhausted { .. }) if retries < RETRIES_MAX && futile < 2 => retries += 1,
                result => return result,
            }
            futile = if self.await_new_cycle(Urgency::Routine)?.freed_objects == 0 { futile + 1 } else { 0 };
        }
    }
}

impl Shared {
    fn control(&self) -> Control<'_> {
        Control::new(self.heap.region())
    }

    /// Sleeps on a word. If the daemon fails, the process is about to fail too; until then, this polls.
    fn pause(&self, word: &crate::memory::Word, seen: u64) -> Woken {
        self.control().wait(word, seen, IDLE_INTERVAL).unwrap_or_else(|_| {
            self.heap.region().platform.host().sleep(IDLE_INTERVAL);
            Woken::Interrupted
        })
    }

    fn serve(&self, host: &dyn Host) {
        let control = self.control();
        let slot = control.slot(self.slot);
        let mut worker = Worker::new(&self.heap, host, self.slot);
        let mut done = slot.ack.get();
        loop {
            let command = control.command.get();
            if self.has_left.load(Ordering::SeqCst) {
                return;
            }
            if command == done {
                self.pause(control.command, done);
                continue;
            }
            let result = worker.perform(Command(command as u32).phase());
            slot.has_failed.set(result.is_err().into());
            slot.counts.set(result.unwrap_or_default());
            slot.ack.set(command);
            done = command;
            // The leader also polls.
            let _ = control.wake(slot.ack);
        }
    }

    fn lead_on_request(&self) {
        let control = self.control();
        let request = control.slot(self.slot).request;
        let mut has_collected = false;
        // An error recurs in the next allocation that needs a cycle, which reports it.
        while !self.is_leaving.load(Ordering::SeqCst) {
            if request.get() != 0 {
                let leader = Leader::new(control.region);
                request.set(0);
                has_collected |= leader.is_ok_and(|leader| {
                    control.is_due(self.budget_bytes_min) && leader.collect(Urgency::Routine).is_ok()
                });
            } else if self.pause(request, 0) == Woken::TimedOut && std::mem::take(&mut has_collected) {
                let _ = chunks::trim(control.region);
            }
        }
    }

    fn leave(&self) -> Result<(), Error> {
        let leader = Leader::new(self.heap.region());
        self.has_left.store(true, Ordering::SeqCst);
        let leader = leader?;
        leader.control.slot(self.slot).process.set(0);
        leader.control.wake(leader.control.command)
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        if self.check_process().is_err() || threading::is_stopping() {
            // The threads do not exist in a forked child.
            return self.threads.drain(..).for_each(std::mem::forget);
        }
        let control = self.shared.control();
        let request = control.slot(self.shared.slot).request;
        self.shared.is_leaving.store(true, Ordering::SeqCst);
        request.set(1);
        // If these fail, the threads exit at their next check, and the others evict the process once it is
        // gone.
        let _ = control.wake(request);
        for join in self.threads.drain(1..) {
            join();
        }
        let _ = self.shared.leave();
        for join in self.threads.drain(..) {
            join();
        }
    }
}

impl fmt::Debug for Collector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Collector").field("slot", &self.shared.slot).finish_non_exhaustive()
    }
}
