//! Drives a cycle. Any thread of any process can lead one, and another takes over if it dies.

use std::time::Duration;

use scifs_client::Woken;

use super::control::{Control, Cycle, Phase, Slot, Urgency, shade};
use crate::heap::TYPED;
use crate::region::{Guard, Region, offset};
use crate::table::{Kind, Table};
use crate::{Error, chunks};

/// The leader checks at this interval whether a participant that has not answered is alive.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(20);
/// References that are shaded in one round may be marked only in the next.
const QUIET_ROUNDS: u32 = 2;
/// A host can withhold two classes of roots, and judge the second once the first has been traced.
const REVIVALS: u32 = 2;

/// Holds the lock that excludes other leaders, and processes that attach or detach.
pub(crate) struct Leader<'r> {
    pub(crate) control: Control<'r>,
    _guard: Guard<'r>,
}

impl<'r> Leader<'r> {
    /// Waits for the current cycle, or abandons it if its leader has died.
    pub(crate) fn new(region: &'r Region) -> Result<Self, Error> {
        let guard = region.lock(region.memory.base() + offset::COLLECTOR)?;
        let leader = Self { control: Control::new(region), _guard: guard };
        leader.settle().map(|()| leader)
    }

    /// Returns to the idle phase from any other, even if it was interrupted.
    fn settle(&self) -> Result<(), Error> {
        // A sweep must finish everywhere before any thread stops marking its new objects.
        self.await_acks()?;
        if self.control.current().phase() != Phase::Idle {
            self.issue(Phase::Idle)?;
        }
        Ok(())
    }

    /// Has every participant perform a phase, and returns whether all survived.
    fn issue(&self, phase: Phase) -> Result<bool, Error> {
        self.control.command.set(self.control.current().then(phase).0.into());
        self.control.wake(self.control.command)?;
        self.await_acks()
    }

    /// Waits until every participant has completed the current command or died, and returns whether all
    /// survived.
    fn await_acks(&self) -> Result<bool, Error> {
        let control = self.control;
        let mut have_all_survived = true;
        for slot in control.participants() {
            loop {
                let ack = slot.ack.get();
                if ack == control.command.get() {
                    break;
                }
                let woken = control.wait(slot.ack, ack, LIVENESS_INTERVAL)?;
                if matches!(woken, Woken::TimedOut | Woken::Interrupted) && self.evict_if_dead(slot)? {
                    have_all_survived = false;
                    break;
                }
            }
        }
        Ok(have_all_survived)
    }

    pub(super) fn evict_if_dead(&self, slot: Slot<'_>) -> Result<bool, Error> {
        let is_dead = !self.control.region.is_alive(slot.process.get())?;
        if is_dead {
            slot.process.set(0);
        }
        Ok(is_dead)
    }

    /// Performs a phase and sums up the results. Returns `None` if a participant died.
    fn perform(&self, phase: Phase) -> Result<Option<Cycle>, Error> {
        let have_all_survived = self.issue(phase)?;
        let mut sum = Cycle::default();
        for slot in self.control.participants() {
            if slot.has_failed.get() != 0 {
                return Err(Error::Collection);
            }
            sum += slot.counts.get();
        }
        Ok(have_all_survived.then_some(sum))
    }

    /// Runs one complete cycle.
    pub(super) fn collect(&self, urgency: Urgency) -> Result<Cycle, Error> {
        self.control.is_urgent.set((urgency == Urgency::Urgent).into());
        // Chunks that have stayed free since the previous cycle are not needed.
        chunks::trim(self.control.region)?;
        loop {
            let number = self.control.started.fetch_add(1) + 1;
            self.control.allocated.set(0);
            let result = self.attempt();
            self.settle()?;
            if let Some(cycle) = result? {
                self.control.last.set(cycle);
                self.control.completed.set(number);
                return Ok(cycle);
            }
        }
    }

    /// Returns `None` if a participant died, because its log and its mark stack are lost.
    fn attempt(&self) -> Result<Option<Cycle>, Error> {
        let region = self.control.region;
        for phase in [Phase::Clear, Phase::Arm, Phase::Roots] {
            if self.perform(phase)?.is_none() {
                return Ok(None);
            }
        }
        shade(region, &mut named_objects(region)?);
        // Threads may wait from the seal on, so it comes when tracing seems to be over.
        if !self.trace(1)? || self.perform(Phase::Seal)?.is_none() || !self.trace(QUIET_ROUNDS)? {
            return Ok(None);
        }
        for _ in 0..REVIVALS {
            let Some(revived) = self.perform(Phase::Revive)? else { return Ok(None) };
            if revived.live_objects > 0 && !self.trace(QUIET_ROUNDS)? {
                return Ok(None);
            }
        }
        purge_interned(region)?;
        self.perform(Phase::Sweep)
    }

    /// Marks until this many rounds in a row have found nothing. Returns whether all participants survived.
    fn trace(&self, quiet_rounds: u32) -> Result<bool, Error> {
        let mut quiet = 0;
        while quiet < quiet_rounds {
            let Some(round) = self.perform(Phase::Mark)? else { return Ok(false) };
            quiet = if round.live_objects == 0 { quiet + 1 } else { 0 };
        }
        Ok(true)
    }
}

pub(crate) fn named_objects(region: &Region) -> Result<Vec<usize>, Error> {
    let table = Table::lock(region, Kind::Names)?;
    let values = table.records()?.into_iter().map(|record| record.value().get());
    Ok(values.filter(|value| value & TYPED != 0).map(|value| (value & !TYPED) as usize).collect())
}

pub(super) fn is_marked(region: &Region, object: usize) -> bool {
    let place = region.chunk_of(object).and_then(|chunk| chunk.locate(object));
    place.is_some_and(|(stripe, bit)| stripe.marks().get() & bit != 0)
}

/// Removes the interned objects that are about to be freed.
fn purge_interned(region: &Region) -> Result<(), Error> {
    let table = Table::lock(region, Kind::Interned)?;
    for record in table.records()? {
        if !is_marked(region, record.value().get() as usize) {
            table.remove(record)?;
        }
    }
    Ok(())
}
