//! A simulated daemon, which performs the effects of the departure engine.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use scifs::coherence::MemberNo;
use scifs::daemon::departure::{self, Expulsions, Host, MemberServices};
use scifs::pager::{Capacity, Usage};
use scifs::replication::{Outcome, ReplicationError};
use scifs_control::reports::checkpoint::StateStatus;
use scifs_control::reports::shutdown::{ShutdownReport, ShutdownStep};
use scios::cluster::{ClusterNode, Standing, StateMachine, View};
use scios::limits::PAGE_BYTES;
use scios::{Nanos, NodeId};

use super::disk::Disk;
use super::{Mutation, Shared};
use crate::cluster::CommandList;
use crate::model;
use crate::model::jobs::Work;
use crate::procedures::until;

const CALL_TIMEOUT: Duration = Duration::from_millis(500);
const JOB_TIMEOUT: Duration = Duration::from_secs(4);

/// As in the pager.
const HANDOVER_RETRY_AFTER: Duration = Duration::from_millis(50);
const HANDOVER_STALL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Life {
    #[default]
    Starting,
    Mounted,
    /// Programs start no further operations.
    Unmounting,
    Leaving,
    Exited,
}

/// A handle to one process.
#[derive(Clone)]
pub(super) struct Daemon {
    pub(super) shared: Rc<Shared>,
    /// The index of its machine.
    pub(super) node: usize,
    pub(super) id: NodeId,
    pub(super) address: String,
    pub(super) is_client: bool,
    pub(super) cluster: Arc<ClusterNode<CommandList>>,
    pub(super) process: Rc<Process>,
}

#[derive(Default)]
pub(super) struct Process {
    pub(super) life: Cell<Life>,
    pub(super) disk: Option<RefCell<Disk>>,
    pub(super) expulsions: RefCell<Expulsions>,
    pub(super) is_syncing: Cell<bool>,
    /// When the departure last ended an attempt, or began the first.
    pub(super) attempted_at: Cell<Nanos>,
    pub(super) has_announced_stopping: Cell<bool>,
}

struct LeaveLock<'a>(&'a Daemon);

impl Drop for LeaveLock<'_> {
    fn drop(&mut self) {
        // The lock of a process that has ended becomes free when the others see its removal.
        if self.0.is_running() && self.0.shared.leave_lock.get() == Some(self.0.id) {
            self.0.shared.leave_lock.set(None);
        }
    }
}

impl Daemon {
    pub(super) fn life(&self) -> Life {
        self.process.life.get()
    }

    pub(super) fn is_running(&self) -> bool {
        self.life() != Life::Exited
    }

    /// Returns whether the process has started and not exited.
    pub(super) fn is_member(&self) -> bool {
        self.is_running() && self.life() != Life::Starting
    }

    /// Waits as long as a message may take.
    pub(super) async fn delay(&self) {
        let micros = self.shared.random.borrow_mut().between(1, 15_000);
        self.sleep(Duration::from_micros(micros)).await;
    }

    /// Runs a job of the replication engine.
    pub(super) async fn run_job(&self, work: Work) -> Outcome {
        let me = MemberNo(self.node as u32);
        let task = self.shared.pages.borrow_mut().replication().spawn(me, Some(me), work);
        let task = task.ok_or(ReplicationError::Unreachable)?;
        let outcome =
            self.poll(JOB_TIMEOUT, || self.shared.pages.borrow_mut().replication().take_outcome(task));
        outcome.await.unwrap_or(Err(ReplicationError::Unreachable))
    }

    /// Repeats an attempt until it has a result, or the time is over.
    async fn poll<T>(&self, timeout: Duration, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
        let deadline = self.now() + timeout;
        let mut result = None;
        until(|| {
            result = attempt();
            result.is_some() || self.now() > deadline
        })
        .await;
        result
    }

    fn inspect<T: Default>(&self, inspect: impl FnOnce(&model::host::Host) -> T) -> T {
        self.shared.pages.borrow().host(self.node).map(inspect).unwrap_or_default()
    }

    pub(super) fn is_busy(&self) -> bool {
        self.process.is_syncing.get() || self.inspect(|host| host.threads[0].current_op.is_some())
    }

    fn capacity(&self) -> Capacity {
        let bytes = if self.is_client || self.shared.is_memory_short.get() { 0 } else { u64::MAX };
        Capacity { bytes, stopping: self.process.has_announced_stopping.get() }
    }
}

impl Host for Daemon {
    type Services = Self;

    fn mutation(&self) -> Option<departure::Mutation> {
        match self.shared.mutation? {
            Mutation::Departure(mutation) => Some(mutation),
            Mutation::Replication(_) => None,
        }
    }

    fn now(&self) -> Nanos {
        self.shared.now.get()
    }

    async fn sleep(&self, duration: Duration) {
        let end = self.now() + duration;
        until(|| self.now() >= end).await;
    }

    async fn sleep_until_forced(&self, duration: Duration) {
        self.sleep(duration).await;
    }

    fn id(&self) -> NodeId {
        self.id
    }

    fn cluster(&self) -> Arc<ClusterNode<impl StateMachine>> {
        Arc::clone(&self.cluster)
    }

    fn services(&self) -> Option<Self> {
        Some(self.clone())
    }

    async fn leave(&self) {
        self.leave_and_then(async {}).await;
    }

    async fn leave_and_then(&self, removed: impl Future<Output = ()>) -> bool {
        self.cluster.leave(None);
        until(|| matches!(self.cluster.status().standing, Standing::Left | Standing::Expelled)).await;
        removed.await;
        self.process.life.set(Life::Exited);
        self.cluster.status().standing == Standing::Left
    }

    async fn run_on_all(&self, step: ShutdownStep) -> ShutdownReport {
        let view = self.cluster.view();
        let others = view.members().map(|member| member.id).filter(|id| *id != self.id);
        let mut replies = BTreeMap::new();
        for id in others.chain([self.id]) {
            self.delay().await;
            let call =
                || self.shared.engine(id).filter(|callee| callee.host().is_member())?.on_step(step, self.id);
            replies.insert(id, self.poll(CALL_TIMEOUT, call).await);
        }
        ShutdownReport::new(&view, replies)
    }

    fn expelled_since(&self, start: Nanos, view: &View) -> Vec<String> {
        self.process.expulsions.borrow().since(start, view)
    }

    async fn refuses_connections(&self, address: &str) -> bool {
        !self.shared.any(|daemon| daemon.is_running() && daemon.address == address)
    }

    fn state_status(&self) -> Option<StateStatus> {
        Some(self.process.disk.as_ref()?.borrow().status())
    }

    fn request_checkpoint(&self) {
        if let Some(disk) = &self.process.disk {
            disk.borrow_mut().request();
        }
    }

    fn stop_checkpoints(&self) {
        if let Some(disk) = &self.process.disk {
            disk.borrow_mut().stop();
        }
    }

    fn may_stop(&self) -> bool {
        self.life() != Life::Starting
    }

    fn request_stop(&self) -> bool {
        if self.life() == Life::Mounted {
            self.process.life.set(Life::Unmounting);
        }
        self.is_member()
    }

    fn stored_bytes(&self) -> u64 {
        self.inspect(|host| host.engine.pages().filter(|held| host.has_frame(held.page)).count() * PAGE_BYTES)
            as u64
    }

    async fn publish_sizes(&self) {
        self.delay().await;
    }

    fn report_status(&self, text: &str) {
        self.shared.trace(format_args!("{text}"));
    }
}

impl MemberServices for Daemon {
    fn cluster(&self) -> &ClusterNode<impl StateMachine> {
        &*self.cluster
    }

    fn member(&self) -> Option<u32> {
        Some(self.cluster.view().member(self.id)?.number)
    }

    fn are_checkpoints_expected(&self) -> bool {
        self.shared.pages.borrow_mut().replication().namespace().checkpoints().are_expected()
    }

    async fn acquire_leave_lock(&self, keep_waiting: impl Fn() -> bool) -> Option<impl Sized> {
        loop {
            self.delay().await;
            if !keep_waiting() {
                return None;
            }
            let is_removed =
                |holder| !self.cluster.view().contains(holder) && !self.shared.view.borrow().contains(holder);
            if self.shared.leave_lock.get().is_none_or(is_removed) {
                self.shared.leave_lock.set(Some(self.id));
                return Some(LeaveLock(self));
            }
        }
    }

    fn usage(&self) -> Usage {
        self.shared.pages.borrow().usage(self.node)
    }

    fn knows_extents(&self) -> bool {
        self.inspect(|host| host.engine.extents_known() > 0)
    }

    fn has_undecided_pages(&self) -> bool {
        self.inspect(|host| {
            host.engine.retained_pages().any(|page| host.engine.page(page).is_none_or(|held| !held.is_kept))
        })
    }

    fn announce_stopping(&self) {
        self.process.has_announced_stopping.set(true);
    }

    async fn query_capacity(&self, _: bool) -> Vec<(NodeId, Option<Capacity>)> {
        let view = self.cluster.view();
        self.delay().await;
        let mut replies = Vec::new();
        for id in view.members().map(|member| member.id).filter(|id| *id != self.id) {
            let callee = self.shared.engine(id).filter(|callee| callee.host().is_running());
            replies.push((id, callee.map(|callee| callee.host().capacity())));
        }
        self.delay().await;
        replies
    }

    /// The unmount has waited for all operations.
    async fn stop_requests(&self) {}

    async fn hand_over(
        &self,
        recipients: &[(NodeId, Capacity)],
        mut proceed: impl FnMut(u64) -> bool,
    ) -> Option<u64> {
        let stalls_at = self.now() + HANDOVER_STALL_TIMEOUT;
        while proceed(0) && self.now() < stalls_at {
            let (recipient, _) = *self.shared.random.borrow_mut().pick(recipients);
            if let Some(recipient) = self.shared.engine(recipient) {
                let successor = MemberNo(recipient.host().node as u32);
                self.shared.pages.borrow_mut().with(self.node, |host, cx| host.leave(cx, successor));
            }
            let completion = || {
                let departures = self.shared.pages.borrow().handed_over_at(self.node)?;
                // A real pager is never ahead of its node's view.
                (departures <= self.cluster.view().departures).then_some(departures)
            };
            if let Some(departures) = self.poll(HANDOVER_RETRY_AFTER, completion).await {
                return Some(departures);
            }
        }
        // A closed home serves no requests until the next epoch.
        self.cluster.report_message_loss(self.cluster.view().departures);
        None
    }

    fn suspend_handover(&self) {
        self.shared.pages.borrow_mut().with(self.node, model::host::Host::cancel_leave);
    }

    fn bytes_on_all_members(&self) -> u64 {
        0
    }

    async fn flush_own_writes(&self) -> Outcome {
        self.run_job(Work::FlushOwnWrites).await
    }

    async fn evacuate(&self) -> Outcome {
        self.run_job(Work::Evacuate).await
    }
}
