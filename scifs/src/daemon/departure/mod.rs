//! Takes a node out of the cluster without losing data.
//!
//! Each attempt checks that the pages fit elsewhere, takes the cluster-wide leave lock, hands the pages over
//! and asks for the node's removal. Between attempts the node is an ordinary member and holds no lock.
//! Nothing moves until everything fits, so a waiting node does not use up the memory of the others.
//!
//! Once every member is stopping, the first to get the lock has the final checkpoints written
//! (`shutdown.rs`), and closes the cluster to new members for good. Only then do the members leave without a
//! handover.

mod absence;
mod plan;
mod progress;
mod state;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use parking_lot::{Condvar, Mutex};
use scios::NodeId;
use scios::cluster::{ClusterPhase, Quorum, Standing, View};
use scios::node::Node;

use self::plan::{Backoff, Plan, Planner, Recipients};
use self::state::{Purpose, Shutdown, State};
use super::checkpointer::StateStatus;
use super::hooks::DaemonHooks;
use super::notify;
use super::shutdown::{ShutdownReport, ShutdownStep, StopRequest, checkpoint_members};
use crate::peers::EPOCH_FIRST;
use crate::services::{NodeServices, Services};

pub(super) use absence::Expulsions;
pub use progress::{Blocker, LeaveOutcome, LeaveProgress};

/// The interval between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Exceeds the time from deleting a file until all members have freed its pages.
pub(super) const DELETION_DELAY_MAX: Duration = Duration::from_secs(3);

/// The interval between attempts at the final checkpoints.
const CHECKPOINT_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Exceeds the time that a member takes to unmount while its files are open.
const UNMOUNT_DELAY_MAX: Duration = Duration::from_secs(10);

/// The cluster replaces and expels a failed leader within this many failure timeouts.
const FAILOVER_TIMEOUTS: u32 = 3;

/// The reason for shutting down.
#[derive(Debug)]
pub enum StopReason {
    /// A signal, a `leave` request on the control socket, a drain or a shutdown of the cluster.
    Requested,
    Unmounted,
}

/// A node's departure. One thread runs it, while others observe or force it.
#[derive(Debug)]
pub struct Departure {
    node: Arc<Node>,
    hooks: Arc<DaemonHooks>,
    state: Mutex<State>,
    /// Wakes the departure when it is forced.
    retry: Condvar,
    shortage: Backoff,
    final_checkpoints: Backoff,
    /// Makes the main thread unmount and run the departure.
    stop: OnceLock<Sender<StopReason>>,
}

impl Departure {
    pub(super) fn new(node: &Arc<Node>, hooks: &Arc<DaemonHooks>) -> Self {
        Self {
            node: Arc::clone(node),
            hooks: Arc::clone(hooks),
            state: Mutex::default(),
            retry: Condvar::new(),
            shortage: Backoff::default(),
            final_checkpoints: Backoff::default(),
            stop: OnceLock::new(),
        }
    }

    /// Reports what would block a departure that the operator requested at `requested_at`.
    pub fn check(&self, requested_at: Instant) -> LeaveProgress {
        self.shortage.reset();
        let plan = self.services().and_then(|services| self.plan(&services, requested_at));
        let blocker = match plan {
            Err(blocker) if !self.is_unused() || self.is_needed_despite(&blocker) => Some(blocker),
            _ => None,
        };
        LeaveProgress { grace_ms: self.grace_ms(blocker.as_ref()), blocker, ..LeaveProgress::default() }
    }

    /// Reports what would block a drain, and how much it would move.
    pub(super) fn check_drain(&self, requested_at: Instant) -> LeaveProgress {
        let mut progress = self.check(requested_at);
        if progress.blocker.is_none()
            && let Ok(services) = self.services()
        {
            progress.total_bytes = services.pager.queries().usage().handover_bytes;
            if matches!(self.plan(&services, requested_at), Ok(Plan::EndCluster { .. })) {
                progress.blocker = Some(Blocker::LastNode);
            }
        }
        progress
    }

    /// Lets other members stop this node through `stop`, by a drain or a shutdown.
    pub fn allow_remote_stop(&self, stop: Sender<StopReason>) {
        self.stop.get_or_init(|| stop);
    }

    /// Makes the node unmount and leave. Returns false if it is starting or already exiting.
    pub(super) fn request_stop(&self) -> bool {
        self.stop.get().is_some_and(|stop| stop.send(StopReason::Requested).is_ok())
    }

    pub(super) fn start_drain(&self) {
        if self.stop.get().is_some() && self.state.lock().on_drain() {
            self.request_stop();
        }
    }

    /// Stops this node as part of a shutdown. Returns false if it is starting or already exiting.
    pub(super) fn start_shutdown(&self, request: StopRequest, coordinator: NodeId) -> bool {
        if self.stop.get().is_none() {
            return false;
        }
        self.final_checkpoints.reset();
        let must_stop = self.state.lock().on_shutdown(request, coordinator, Instant::now());
        if must_stop && !self.request_stop() {
            return false;
        }
        self.node.incarnation().cluster().set_phase(ClusterPhase::Stopping, request.newest);
        true
    }

    pub(super) fn on_cluster_ended(&self) {
        self.state.lock().on_cluster_ended();
    }

    /// Performs a step of a shutdown on all members. Blocks.
    pub fn run_on_all(&self, step: ShutdownStep) -> ShutdownReport {
        self.hooks.shutdown.run_on_all(step, &self.node)
    }

    /// Returns the status of this node's checkpoints, if it has `state=`.
    pub fn state_status(&self) -> Option<StateStatus> {
        Some(self.hooks.shutdown.checkpointer()?.status())
    }

    /// Returns the state of the departure, if it has started.
    pub fn progress(&self) -> Option<LeaveProgress> {
        self.state.lock().progress().cloned()
    }

    /// Lets the departure discard the pages that it cannot hand over.
    pub fn force(&self) {
        self.state.lock().on_force();
        self.retry.notify_all();
    }

    /// Blocks until the node has left, however long that takes. Calls `on_blocked` before each wait.
    pub fn run(&self, mut on_blocked: impl FnMut()) -> LeaveOutcome {
        let requested_at = Instant::now();
        let was_unused = self.is_unused();
        let mut has_checkpointed = false;
        self.shortage.reset();
        self.state.lock().on_unmounted();
        loop {
            let forced = self.is_forced();
            match self.attempt(requested_at, &mut has_checkpointed) {
                Ok(outcome) => return outcome,
                Err(_) if self.node.incarnation().cluster().status().standing == Standing::Left => {
                    return self.finish();
                }
                // The other members of an ended cluster may be gone, so the quorum need not return.
                Err(Blocker::NoQuorum) if self.is_ending() => return self.finish(),
                // There is nothing to lose, but a failover may have needed this node's vote.
                Err(blocker)
                    if was_unused
                        && !self.is_needed_despite(&blocker)
                        && requested_at.elapsed() > self.failover_time()
                        && self.is_unused() =>
                {
                    self.leave_if_reachable();
                    return LeaveOutcome::Graceful;
                }
                Err(_) if forced => return self.discard_pages(),
                Err(blocker) => {
                    on_blocked();
                    self.wait(blocker);
                }
            }
        }
    }

    /// Returns whether even a node without pages must wait for `blocker` to clear.
    fn is_needed_despite(&self, blocker: &Blocker) -> bool {
        match blocker {
            Blocker::Checkpoint { .. } | Blocker::Mounted { .. } | Blocker::OnlyClients { .. } => true,
            // The others will expel the node, and then know that its `state=` is missing.
            Blocker::NoQuorum => false,
            // Names and attributes need no pages, so one member must stay for them.
            Blocker::Unsaved { .. } | Blocker::StateLeft if self.is_oldest() => true,
            // The node may have to save the files of the others.
            _ => self.has_state(),
        }
    }

    fn attempt(&self, requested_at: Instant, has_checkpointed: &mut bool) -> Result<LeaveOutcome, Blocker> {
        let services = self.services()?;
        let purpose = self.state.lock().purpose().clone();
        if let Purpose::Shutdown(_) = purpose {
            // Another member may write the final checkpoints as soon as all have announced that they stop.
            services.pager.lifecycle().stop_requests();
        }
        if purpose != Purpose::Drain {
            services.pager.queries().announce_stopping();
        }
        self.plan(&services, requested_at)?;
        self.update(|progress| {
            // These are over only when pages move again or the node leaves.
            progress.blocker.take_if(|blocker| {
                !matches!(
                    blocker,
                    Blocker::Stalled { .. }
                        | Blocker::Checkpoint { .. }
                        | Blocker::Unsaved { .. }
                        | Blocker::StateLeft
                )
            });
        });
        // The member that has ended the cluster keeps the lock until the clients have left.
        let is_released = || self.node.config().is_client && self.is_ending();
        let _lock = services
            .acquire_leave_lock(|| has_quorum(&services) && !is_released())
            .ok_or(Blocker::NoQuorum)?;
        // Any epoch change before the removal invalidates the handover.
        loop {
            match self.plan(&services, requested_at)? {
                // A checkpoint takes long enough for the plan to become stale.
                Plan::HandOver(_) if !*has_checkpointed && self.has_state() => {
                    self.checkpoint_before_handover(&services)?;
                    *has_checkpointed = true;
                }
                Plan::HandOver(recipients) => {
                    let departures = self.hand_over(&services, &recipients)?;
                    if self.request_removal(&services, departures) {
                        return Ok(self.finish());
                    }
                }
                Plan::EndCluster { newest } => {
                    if self.end_cluster(&services, newest)? {
                        tracing::info!("every member is stopping, which ends the cluster");
                        return Ok(self.finish());
                    }
                    std::thread::sleep(REMOVAL_POLL_INTERVAL);
                }
            }
        }
    }

    /// Brings this node's image up to date. A failure is only logged if another member can save the files.
    fn checkpoint_before_handover(&self, services: &Services) -> Result<(), Blocker> {
        let Some(checkpointer) = self.hooks.shutdown.checkpointer() else { return Ok(()) };
        let name = &self.node.config().name;
        let has_successor =
            services.cluster.view().members().any(|member| member.is_persistent && member.name != *name);
        let must_succeed = !has_successor && !self.is_forced();
        if must_succeed {
            self.final_checkpoints.check()?;
        }
        checkpointer.request();
        while let Some(checkpoint) = checkpointer.status().progress {
            self.update(|progress| progress.checkpoint = Some(checkpoint));
            std::thread::sleep(REMOVAL_POLL_INTERVAL);
        }
        self.update(|progress| progress.checkpoint = None);
        if must_succeed && let Some(error) = checkpointer.status().error {
            let blocker = Blocker::Checkpoint { member: name.clone(), error };
            self.final_checkpoints.on_failure(&blocker, CHECKPOINT_RETRY_INTERVAL);
            return Err(blocker);
        }
        if !has_successor {
            tracing::warn!("no other member has state=, so later changes are not saved until one joins");
        }
        Ok(())
    }

    /// Saves the files and ends the cluster. Returns false if a node has joined after member `newest`.
    fn end_cluster(&self, services: &Services, newest: u32) -> Result<bool, Blocker> {
        if !self.is_ending() {
            self.write_final_checkpoints(services)?;
        }
        // The log decides between the end and a join. Nobody discards a page before that.
        while !self.is_ending() {
            if services.cluster.view().newest() > newest {
                return Ok(false);
            }
            if !has_quorum(services) {
                return Err(Blocker::NoQuorum);
            }
            services.cluster.set_phase(ClusterPhase::Ended, newest);
            std::thread::sleep(REMOVAL_POLL_INTERVAL);
        }
        self.run_on_all(ShutdownStep::End).require_replies()?;
        Ok(true)
    }

    /// Saves the files on the members with `state=`.
    fn write_final_checkpoints(&self, services: &Services) -> Result<(), Blocker> {
        self.final_checkpoints.check()?;
        if self.run_on_all(ShutdownStep::Status).require_replies()?.states.is_empty() {
            return self.check_files_may_be_discarded(services);
        }
        // Otherwise a write could succeed and be missing from the checkpoints.
        services.pager.lifecycle().stop_requests();
        let on_progress = |checkpoint| self.update(|progress| progress.checkpoint = Some(checkpoint));
        let saved = checkpoint_members::<Blocker>(|step| Ok(self.run_on_all(step)), on_progress);
        self.update(|progress| progress.checkpoint = None);
        if let Err(blocker) = &saved {
            self.final_checkpoints.on_failure(blocker, CHECKPOINT_RETRY_INTERVAL);
        }
        saved.map(drop)
    }

    /// Fails if no member has `state=` only because that member was expelled or has left.
    fn check_files_may_be_discarded(&self, services: &Services) -> Result<(), Blocker> {
        let view = &services.cluster.view();
        absence::check_no_state_is_missing(services, view)?;
        let Some(shutdown) = self.shutdown() else { return Ok(()) };
        // A member that had only just joined may not have announced `state=`.
        let members = self.hooks.expelled_since(shutdown.began, view);
        if members.is_empty() { Ok(()) } else { Err(Blocker::Unreachable { members }) }
    }

    fn plan(&self, services: &Services, requested_at: Instant) -> Result<Plan, Blocker> {
        if !has_quorum(services) {
            return Err(Blocker::NoQuorum);
        }
        if self.is_ending() {
            return Ok(Plan::EndCluster { newest: services.cluster.view().newest() });
        }
        let purpose = self.state.lock().purpose().clone();
        let planner = Planner {
            services,
            purpose,
            is_forced: self.is_forced(),
            has_state: self.has_state(),
            expelled_meanwhile: &|view| self.hooks.expelled_since(requested_at, view),
            shortage: &self.shortage,
        };
        planner.plan()
    }

    /// Moves all pages and returns the cluster's departure count at completion.
    fn hand_over(&self, services: &Services, recipients: &Recipients) -> Result<u64, Blocker> {
        let remaining = services.pager.queries().usage().handover_bytes;
        self.update(|progress| progress.total_bytes = progress.moved_bytes + remaining);
        let stalled =
            || Blocker::Stalled { remaining_bytes: services.pager.queries().usage().handover_bytes };
        if let Err(error) = services.replicator.evacuate() {
            tracing::debug!(%error, "failed to move this node's replicas");
            if !self.is_forced() {
                return Err(if has_quorum(services) { stalled() } else { Blocker::NoQuorum });
            }
        }
        let mut last_progress = Instant::now();
        let epoch = services.pager.lifecycle().hand_over(recipients, &mut |bytes| {
            if bytes > 0 {
                last_progress = Instant::now();
                self.update(|progress| {
                    progress.moved_bytes = progress.total_bytes.min(progress.moved_bytes + bytes);
                    progress.blocker = None;
                });
            }
            let gives_up = self.is_forced() && last_progress.elapsed() > self.failover_time();
            !gives_up && has_quorum(services) && services.cluster.view().len() > 1
        });
        if !has_quorum(services) {
            return Err(Blocker::NoQuorum);
        }
        // No write can succeed any more, so these sizes are final.
        if let Some(service) = self.hooks.service() {
            service.flush_all();
        }
        epoch.map(|epoch| epoch - EPOCH_FIRST).ok_or_else(stalled)
    }

    /// Returns whether the node was removed while its handover was valid.
    fn request_removal(&self, services: &Services, departures: u64) -> bool {
        services.cluster.leave(Some(departures));
        let deadline = Instant::now() + self.failover_time() + RETRY_INTERVAL;
        loop {
            let status = services.cluster.status();
            let is_pending = status.standing == Standing::Leaving && status.view.departures == departures;
            if !is_pending || Instant::now() > deadline {
                return status.standing == Standing::Left;
            }
            std::thread::sleep(REMOVAL_POLL_INTERVAL);
        }
    }

    fn finish(&self) -> LeaveOutcome {
        let incarnation = self.node.incarnation();
        let view = incarnation.cluster().view();
        if self.is_ending() && !self.node.config().is_client {
            // A client cannot take over as the leader, so it must leave first. One that has failed is
            // expelled.
            let are_gone = || incarnation.cluster().view().members().all(|member| !member.is_client);
            if !scios::timer::poll_until(REMOVAL_POLL_INTERVAL, self.failover_time(), are_gone) {
                tracing::warn!("the cluster has ended, but some clients have not left");
            }
        }
        let mut have_stopped = true;
        let is_confirmed = self.node.leave_and_then(|| {
            self.hooks.roster.save();
            if self.is_ending()
                && let Some(shutdown) = self.shutdown()
                && shutdown.coordinators.contains(&incarnation.id())
            {
                have_stopped = self.wait_until_stopped(&view, &shutdown);
            }
        });
        if !is_confirmed || !have_stopped {
            LeaveOutcome::TimedOut
        } else if self.is_ending() {
            LeaveOutcome::Ended
        } else {
            LeaveOutcome::Graceful
        }
    }

    /// Waits until the members of an ended cluster have closed their connections, which is the last thing
    /// that they do. Returns false if they make no progress.
    fn wait_until_stopped(&self, view: &View, shutdown: &Shutdown) -> bool {
        let mut running: Vec<_> = view.members().filter(|m| !shutdown.coordinators.contains(&m.id)).collect();
        let mut last_progress = Instant::now();
        while !running.is_empty() {
            if last_progress.elapsed() > self.failover_time() * 2 {
                let names: Vec<_> = running.iter().map(|member| member.name.as_str()).collect();
                tracing::error!("the cluster has ended, but {} did not stop", names.join(", "));
                return false;
            }
            std::thread::sleep(REMOVAL_POLL_INTERVAL);
            let before = running.len();
            let incarnation = self.node.incarnation();
            running.retain(|member| incarnation.cluster().with(|cluster| cluster.is_connected(member.id)));
            if running.len() < before {
                last_progress = Instant::now();
            }
        }
        true
    }

    fn discard_pages(&self) -> LeaveOutcome {
        let lost_bytes = match self.services() {
            Ok(services) => services.pager.queries().usage().retained_bytes,
            Err(_) => self.node.memory().stored_bytes(),
        };
        tracing::error!(lost_bytes, "forced to leave; data held only by this node is lost");
        self.leave_if_reachable();
        LeaveOutcome::Forced { lost_bytes }
    }

    /// Saves the other members from waiting for the failure timeout.
    fn leave_if_reachable(&self) {
        if self.services().is_ok_and(|services| has_quorum(&services)) {
            self.node.leave();
        }
    }

    /// Publishes the blocker and sleeps until the next attempt.
    fn wait(&self, blocker: Blocker) {
        if let Ok(services) = self.services() {
            services.pager.lifecycle().suspend_handover();
            // A shutdown that is stuck may need a new node to take over the files.
            let is_stuck = self.shutdown().is_some() && !matches!(blocker, Blocker::Mounted { .. });
            if is_stuck && services.cluster.view().phase == ClusterPhase::Stopping {
                services.cluster.set_phase(ClusterPhase::Running, 0);
            }
        }
        let previous = self.progress().and_then(|progress| progress.blocker);
        if previous.as_ref().map(std::mem::discriminant) != Some(std::mem::discriminant(&blocker)) {
            let name = &self.node.config().name;
            let text = format!(
                "{name} stays in the cluster because {blocker}, or discard its data with: \
                 scifs leave --force {name}"
            );
            if !matches!(blocker, Blocker::Mounted { .. }) {
                tracing::warn!("{text}");
            }
            notify::status(&text);
        }
        let grace_ms = self.grace_ms(Some(&blocker));
        self.update(|progress| {
            progress.blocker = Some(blocker);
            progress.grace_ms = grace_ms;
        });
        self.retry.wait_while_for(&mut self.state.lock(), |state| !state.is_forced(), RETRY_INTERVAL);
    }

    /// Returns the services of the current incarnation. Fails while the node is rejoining.
    fn services(&self) -> Result<Arc<Services>, Blocker> {
        let incarnation = self.node.incarnation();
        let is_current = |services: &Arc<Services>| Arc::ptr_eq(&services.cluster, incarnation.cluster());
        self.hooks.service().and_then(NodeServices::current).filter(is_current).ok_or(Blocker::NoQuorum)
    }

    /// Returns whether this node neither stores a page nor knows where any is.
    fn is_unused(&self) -> bool {
        self.node.memory().stored_bytes() == 0
            && !self.services().is_ok_and(|services| services.pager.queries().knows_extents())
    }

    /// Returns whether the final checkpoints are complete. The announcement may overtake the view.
    fn is_ending(&self) -> bool {
        let is_announced = self.state.lock().is_ending();
        is_announced || self.node.incarnation().cluster().view().phase == ClusterPhase::Ended
    }

    fn is_oldest(&self) -> bool {
        let incarnation = self.node.incarnation();
        incarnation.cluster().view().contributors().next().is_some_and(|oldest| oldest.id == incarnation.id())
    }

    fn has_state(&self) -> bool {
        self.hooks.shutdown.checkpointer().is_some()
    }

    fn is_forced(&self) -> bool {
        self.state.lock().is_forced()
    }

    fn shutdown(&self) -> Option<Shutdown> {
        self.state.lock().shutdown().cloned()
    }

    fn update(&self, change: impl FnOnce(&mut LeaveProgress)) {
        if let Some(progress) = self.state.lock().progress_mut() {
            change(progress);
        }
    }

    fn failover_time(&self) -> Duration {
        self.node.config().failure_timeout * FAILOVER_TIMEOUTS
    }

    fn grace_ms(&self, blocker: Option<&Blocker>) -> u64 {
        let grace = match blocker {
            None | Some(Blocker::Checkpoint { .. } | Blocker::Unsaved { .. } | Blocker::StateLeft) => {
                Duration::ZERO
            }
            Some(Blocker::Mounted { .. }) => self.failover_time() + UNMOUNT_DELAY_MAX,
            Some(Blocker::NoMemory { .. }) => DELETION_DELAY_MAX,
            Some(_) if self.is_unused() => self.failover_time() * 2,
            Some(_) => self.failover_time(),
        };
        grace.as_millis() as u64
    }
}

/// Returns whether the cluster can act for this node, which gives up its lease when it asks to be removed.
fn has_quorum(services: &Services) -> bool {
    services.cluster.has_lease() || {
        let status = services.cluster.status();
        status.standing == Standing::Leaving && status.quorum == Quorum::Reached
    }
}
