//! Performs the steps of a cut on one member, and ends a cut whose coordinator is too slow or gone.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use scifs_control::reports::checkpoint::CutId;
use scios::limits::PAGE_BYTES;
use scios::rpc::{Listener, Responder, Rpc};
use scios::{Nanos, NodeId, WorkerPool};

use super::limits::{
    EXTENTS_MAX, FREEZE_TIMEOUT_MAX, IDLE_TIMEOUT, QUEUED_STEPS_MAX, RECOVERY_TIMEOUT, THREADS,
};
use super::wire::{Outcome, Step, StepError, StepReply, StepRequest};
use crate::pager::{Extent, Holding, Snapshot, SnapshotId};
use crate::services::{NodeServices, Services};

/// Lets a node take part in cuts.
pub struct CutService {
    files: Weak<NodeServices>,
    /// The endpoint of the latest incarnation.
    rpc: Mutex<Weak<Rpc>>,
    session: Mutex<Option<Arc<Session>>>,
    pool: WorkerPool,
}

/// A member's state for one cut. The next cut can begin once the last reference is gone.
struct Session {
    cut: CutId,
    coordinator: NodeId,
    services: Arc<Services>,
    snapshot: Snapshot,
    phase: Mutex<Phase>,
    last_request: Mutex<Instant>,
    /// The extents that have not been listed yet.
    inventory: Mutex<Option<std::vec::IntoIter<(Extent, Holding)>>>,
}

#[derive(Clone, Copy)]
enum Phase {
    Preparing,
    Frozen { until: Instant },
    Thawed,
}

impl CutService {
    pub fn new(files: &Arc<NodeServices>) -> Arc<Self> {
        Arc::new(Self {
            files: Arc::downgrade(files),
            rpc: Mutex::default(),
            session: Mutex::default(),
            pool: WorkerPool::new("cut", THREADS, QUEUED_STEPS_MAX),
        })
    }

    /// Registers the service with the endpoint of a new incarnation, and ends the cut of the previous one.
    pub fn serve(self: &Arc<Self>, rpc: &Arc<Rpc>) {
        self.end_if(|_| true);
        *self.rpc.lock() = Arc::downgrade(rpc);
        rpc.serve(self, Self::on_step);
        rpc.listen(Arc::clone(self) as _);
    }

    fn on_step(self: &Arc<Self>, request: StepRequest, responder: Responder<StepRequest>) {
        let this = Arc::clone(self);
        let coordinator = responder.peer();
        responder.reply_from(&self.pool, move || {
            let mut data = Vec::new();
            let result = this.perform(coordinator, &request, &mut data);
            StepReply { result, data }
        });
    }

    /// Returns the services of the current incarnation, unless the node is rejoining.
    pub(super) fn incarnation(&self) -> Option<(Arc<Services>, Arc<Rpc>)> {
        Some((self.files.upgrade()?.current()?, self.rpc.lock().upgrade()?))
    }

    /// Performs a step. A `Read` leaves its pages in `data`. Blocks.
    pub(super) fn perform(
        &self,
        coordinator: NodeId,
        request: &StepRequest,
        data: &mut Vec<u8>,
    ) -> Result<Outcome, StepError> {
        let is_addressed =
            |session: &Session| (session.cut, session.coordinator) == (request.cut, coordinator);
        match request.step {
            Step::Begin => self.begin(request.cut, coordinator)?,
            Step::End => {
                self.end_if(is_addressed);
                return Ok(Outcome::Done);
            }
            _ => {}
        }
        let session = self.session.lock().clone().filter(|session| is_addressed(session));
        let files = self.files.upgrade().ok_or(StepError::NotServing)?;
        session.ok_or(StepError::Ended)?.perform(&request.step, &files, data)
    }

    fn begin(&self, cut: CutId, coordinator: NodeId) -> Result<(), StepError> {
        let (services, _) = self.incarnation().ok_or(StepError::NotServing)?;
        let snapshot = services.pager.snapshot().ok_or(StepError::Busy)?;
        let phase = Mutex::new(Phase::Preparing);
        let last_request = Mutex::new(Instant::now());
        let session = Session {
            cut,
            coordinator,
            services,
            snapshot,
            phase,
            last_request,
            inventory: Mutex::default(),
        };
        *self.session.lock() = Some(Arc::new(session));
        Ok(())
    }

    fn end_if(&self, matches: impl FnOnce(&Session) -> bool) {
        let session = self.session.lock().take_if(|session| matches(session));
        session.inspect(|session| _ = session.thaw());
    }
}

impl Session {
    fn perform(&self, step: &Step, files: &NodeServices, data: &mut Vec<u8>) -> Result<Outcome, StepError> {
        let started = Instant::now();
        *self.last_request.lock() = started;
        let require = |condition: bool, error| condition.then_some(Outcome::Done).ok_or(error);
        match step {
            Step::Begin => require(
                self.snapshot.settle(|| started.elapsed() < RECOVERY_TIMEOUT),
                StepError::EpochChanged,
            ),
            Step::Protect => Ok(Outcome::Protected(self.snapshot.protect())),
            Step::Freeze { timeout_ms } => {
                self.freeze(Duration::from_millis((*timeout_ms).into()).min(FREEZE_TIMEOUT_MAX));
                require(
                    self.snapshot.quiesce(|| self.is_frozen()) && files.frontend().publish_writes(),
                    StepError::Thawed,
                )
            }
            Step::Arm { base, keep } => {
                require(self.is_frozen(), StepError::Thawed)?;
                let id = SnapshotId { requester: self.coordinator, number: self.cut.0 };
                let has_base = self.snapshot.arm(id, *base, keep);
                require(self.snapshot.settle(|| self.is_frozen()), StepError::Thawed)?;
                Ok(Outcome::Armed { has_base })
            }
            Step::Seal => {
                self.snapshot.seal();
                Ok(Outcome::Done)
            }
            Step::Thaw { epoch } => {
                let was_quiescent = self.snapshot.end_protection();
                require(self.thaw() && was_quiescent, StepError::Thawed)?;
                require(self.services.pager.epoch() == *epoch, StepError::EpochChanged)
            }
            Step::Inventory => {
                let mut inventory = self.inventory.lock();
                let extents = match &mut *inventory {
                    Some(extents) => extents,
                    None => inventory.insert(self.snapshot.inventory()?.into_iter()),
                };
                Ok(Outcome::Inventory(extents.take(EXTENTS_MAX).collect()))
            }
            Step::Skip(pages) => {
                self.snapshot.skip(pages);
                Ok(Outcome::Done)
            }
            Step::Read(pages) => {
                data.resize(usize::from(*pages) * PAGE_BYTES, 0);
                Ok(Outcome::Read(self.snapshot.read(data)?))
            }
            Step::Renew | Step::End => Ok(Outcome::Done),
        }
    }

    fn freeze(&self, timeout: Duration) {
        let mut phase = self.phase.lock();
        if matches!(*phase, Phase::Preparing) {
            *phase = Phase::Frozen { until: Instant::now() + timeout };
            self.services.pager.writes().freeze();
        }
    }

    fn is_frozen(&self) -> bool {
        matches!(*self.phase.lock(), Phase::Frozen { until } if Instant::now() < until)
    }

    /// Resumes the writers for good, and returns whether they were frozen.
    fn thaw(&self) -> bool {
        let was_frozen =
            matches!(std::mem::replace(&mut *self.phase.lock(), Phase::Thawed), Phase::Frozen { .. });
        if was_frozen {
            self.services.pager.writes().thaw();
        }
        was_frozen
    }

    fn is_abandoned(&self) -> bool {
        self.last_request.lock().elapsed() > IDLE_TIMEOUT || !self.services.peers.is_member(self.coordinator)
    }
}

impl Listener for CutService {
    fn tick(&self, _: Nanos) {
        let Some(session) = self.session.lock().clone() else { return };
        let phase = *session.phase.lock();
        if matches!(phase, Phase::Frozen { until } if Instant::now() >= until) && session.thaw() {
            tracing::info!("resumed the writers because a cut took too long");
        }
        if session.is_abandoned() {
            tracing::warn!(coordinator = %session.coordinator, "ended an abandoned cut");
            self.end_if(|current| current.cut == session.cut);
            // Freeing the copies may take long. If the pool rejects the job, this thread does it.
            let _ = self.pool.execute(move || drop(session));
        }
    }
}

impl fmt::Debug for CutService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CutService").finish_non_exhaustive()
    }
}
