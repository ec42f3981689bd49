//! Decides how a node leaves, and whether the cluster ends.

use std::time::Duration;

use parking_lot::Mutex;
use scifs_control::reports::departure::{Blocker, LeaveOutcome, LeaveProgress};
use scifs_control::reports::shutdown::{CHECKPOINT_POLL_INTERVAL, ShutdownReply, ShutdownStep, StopRequest};
use scios::cluster::{ClusterPhase, Quorum, Standing, View};
use scios::{Nanos, NodeId};

use super::absence;
use super::host::{Host, MemberServices, Settings};
use super::plan::{Backoff, Plan, Planner, Recipients};
use super::state::{Purpose, Shutdown, State};
use crate::procedure::mutant;

/// The interval between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Exceeds the time from deleting a file until all members have freed its pages.
pub(in crate::daemon) const DELETION_DELAY_MAX: Duration = Duration::from_secs(3);

/// The interval between attempts at the final checkpoints.
const CHECKPOINT_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Exceeds the time that a member takes to unmount while its files are open.
const UNMOUNT_DELAY_MAX: Duration = Duration::from_secs(10);

/// The cluster replaces and expels a failed leader within this many failure timeouts.
const FAILOVER_TIMEOUTS: u32 = 3;

/// A node's departure. While [`Self::run`] is in progress, the other methods observe or redirect it.
#[derive(Debug)]
pub struct Engine<H> {
    host: H,
    settings: Settings,
    state: Mutex<State>,
    shortage: Backoff,
    final_checkpoints: Backoff,
}

impl<H: Host> Engine<H> {
    pub fn new(host: H, settings: Settings) -> Self {
        Self {
            host,
            settings,
            state: Mutex::default(),
            shortage: Backoff::default(),
            final_checkpoints: Backoff::default(),
        }
    }

    pub fn host(&self) -> &H {
        &self.host
    }

    /// Reports what would block a departure that the operator requested at `requested_at`.
    pub async fn check(&self, requested_at: Nanos) -> LeaveProgress {
        self.shortage.reset();
        let plan = match self.services() {
            Ok(services) => self.plan(&services, requested_at).await,
            Err(blocker) => Err(blocker),
        };
        let blocker = match plan {
            Err(blocker) if !self.is_unused() || self.is_needed_despite(&blocker) => Some(blocker),
            _ => None,
        };
        LeaveProgress { grace_ms: self.grace_ms(blocker.as_ref()), blocker, ..LeaveProgress::default() }
    }

    /// Reports what would block a drain, and how much it would move.
    pub async fn check_drain(&self, requested_at: Nanos) -> LeaveProgress {
        let mut progress = self.check(requested_at).await;
        if progress.blocker.is_none()
            && let Ok(services) = self.services()
        {
            progress.total_bytes = services.usage().handover_bytes;
            if matches!(self.plan(&services, requested_at).await, Ok(Plan::EndCluster { .. })) {
                progress.blocker = Some(Blocker::LastNode);
            }
        }
        progress
    }

    pub fn start_drain(&self) {
        if self.host.may_stop() && self.state.lock().on_drain() {
            self.host.request_stop();
        }
    }

    /// Stops this node as part of a shutdown. Returns false if it is starting or already exiting.
    fn start_shutdown(&self, request: StopRequest, coordinator: NodeId) -> bool {
        if !self.host.may_stop() {
            return false;
        }
        self.final_checkpoints.reset();
        let must_stop = self.state.lock().on_shutdown(request, coordinator, self.host.now());
        if must_stop && !self.host.request_stop() {
            return false;
        }
        self.host.cluster().set_phase(ClusterPhase::Stopping, request.newest);
        true
    }

    /// Performs a step of a shutdown for the member `from`. Returns `None` if this node cannot stop now.
    pub fn on_step(&self, step: ShutdownStep, from: NodeId) -> Option<ShutdownReply> {
        match step {
            ShutdownStep::Status => {}
            ShutdownStep::Checkpoint => self.host.request_checkpoint(),
            ShutdownStep::Stop(request) => {
                if !self.start_shutdown(request, from) {
                    return None;
                }
            }
            ShutdownStep::End => {
                self.host.stop_checkpoints();
                self.state.lock().on_cluster_ended();
            }
        }
        Some(ShutdownReply(self.host.state_status()))
    }

    /// Returns the state of the departure, if it has started.
    pub fn progress(&self) -> Option<LeaveProgress> {
        self.state.lock().progress().cloned()
    }

    /// Lets the departure discard the pages that it cannot hand over.
    pub fn force(&self) {
        self.state.lock().on_force();
    }

    /// Runs until the node has left, however long that takes. Calls `on_blocked` before each wait.
    pub async fn run(&self, mut on_blocked: impl FnMut()) -> LeaveOutcome {
        let requested_at = self.host.now();
        let was_unused = self.is_unused();
        let mut has_checkpointed = false;
        self.shortage.reset();
        self.state.lock().on_unmounted();
        loop {
            let forced = self.is_forced();
            match self.attempt(requested_at, &mut has_checkpointed).await {
                Ok(outcome) => return outcome,
                Err(_) if self.host.cluster().status().standing == Standing::Left => {
                    return self.finish().await;
                }
                // The other members of an ended cluster may be gone, so the quorum need not return.
                Err(Blocker::NoQuorum) if self.is_ending() => return self.finish().await,
                // There is nothing to lose, but a failover may have needed this node's vote.
                Err(blocker)
                    if was_unused
                        && !self.is_needed_despite(&blocker)
                        && self.host.now().since(requested_at) > self.failover_time()
                        && self.is_unused() =>
                {
                    self.leave_if_reachable().await;
                    return LeaveOutcome::Graceful;
                }
                Err(_) if forced => return self.discard_pages().await,
                Err(blocker) => {
                    on_blocked();
                    self.wait(blocker).await;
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
            // The node may have to save the files of the others.
            _ if self.has_state() => true,
            // Names and attributes need no pages, so one member must stay for them.
            _ if !self.is_oldest() || mutant!(self.host, AbandonNames) => false,
            Blocker::Unsaved { .. } | Blocker::StateLeft => true,
            // Any other blocker may hide one of those two.
            _ => {
                self.services().is_ok_and(|services| services.are_checkpoints_expected())
                    && !mutant!(self.host, AbandonNamesOnOtherBlocker)
            }
        }
    }

    async fn attempt(
        &self,
        requested_at: Nanos,
        has_checkpointed: &mut bool,
    ) -> Result<LeaveOutcome, Blocker> {
        let services = self.services()?;
        let purpose = self.state.lock().purpose().clone();
        if let Purpose::Shutdown(_) = purpose {
            // Another member may write the final checkpoints as soon as all have announced that they stop.
            services.stop_requests().await;
        }
        if purpose != Purpose::Drain {
            services.announce_stopping();
        }
        self.plan(&services, requested_at).await?;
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
        let is_released = || self.settings.is_client && self.is_ending();
        let _lock = services
            .acquire_leave_lock(|| has_quorum(&services) && !is_released())
            .await
            .ok_or(Blocker::NoQuorum)?;
        // Any epoch change before the removal invalidates the handover.
        loop {
            match self.plan(&services, requested_at).await? {
                // A checkpoint takes long enough for the plan to become stale.
                Plan::HandOver(_) if !*has_checkpointed && self.has_state() => {
                    self.checkpoint_before_handover(&services).await?;
                    *has_checkpointed = true;
                }
                Plan::HandOver(recipients) => {
                    let departures = self.hand_over(&services, &recipients).await?;
                    if self.request_removal(&services, departures).await {
                        return Ok(self.finish().await);
                    }
                }
                Plan::EndCluster { newest } => {
                    if self.end_cluster(&services, newest).await? {
                        tracing::info!("every member is stopping, which ends the cluster");
                        return Ok(self.finish().await);
                    }
                    self.host.sleep(REMOVAL_POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Brings this node's image up to date. A failure is only logged if another member can save the files.
    async fn checkpoint_before_handover(&self, services: &H::Services) -> Result<(), Blocker> {
        let name = &self.settings.name;
        let has_successor =
            services.cluster().view().members().any(|member| member.is_persistent && member.name != *name);
        let must_succeed =
            !has_successor && !self.is_forced() && !mutant!(self.host, LeaveAfterFailedCheckpoint);
        if must_succeed {
            self.final_checkpoints.check(self.host.now())?;
        }
        self.host.request_checkpoint();
        while let Some(checkpoint) = self.host.state_status().and_then(|status| status.progress) {
            self.update(|progress| progress.checkpoint = Some(checkpoint));
            self.host.sleep(REMOVAL_POLL_INTERVAL).await;
        }
        self.update(|progress| progress.checkpoint = None);
        if must_succeed && let Some(error) = self.host.state_status().and_then(|status| status.error) {
            let blocker = Blocker::Checkpoint { member: name.clone(), error };
            self.final_checkpoints.on_failure(&blocker, self.host.now() + CHECKPOINT_RETRY_INTERVAL);
            return Err(blocker);
        }
        if !has_successor {
            tracing::warn!("no other member has state=, so later changes are not saved until one joins");
        }
        Ok(())
    }

    /// Saves the files and ends the cluster. Returns false if a node has joined after member `newest`.
    async fn end_cluster(&self, services: &H::Services, newest: u32) -> Result<bool, Blocker> {
        if !self.is_ending() {
            self.write_final_checkpoints(services).await?;
        }
        // The log decides between the end and a join. Nobody discards a page before that.
        while !self.is_ending() {
            if services.cluster().view().newest() > newest {
                return Ok(false);
            }
            if !has_quorum(services) {
                return Err(Blocker::NoQuorum);
            }
            services.cluster().set_phase(ClusterPhase::Ended, newest);
            self.host.sleep(REMOVAL_POLL_INTERVAL).await;
        }
        self.host.run_on_all(ShutdownStep::End).await.require_replies()?;
        Ok(true)
    }

    /// Saves the files on the members with `state=`.
    async fn write_final_checkpoints(&self, services: &H::Services) -> Result<(), Blocker> {
        self.final_checkpoints.check(self.host.now())?;
        if self.host.run_on_all(ShutdownStep::Status).await.require_replies()?.states.is_empty() {
            return self.check_files_may_be_discarded(services);
        }
        // Otherwise a write could succeed and be missing from the checkpoints.
        services.stop_requests().await;
        let saved = self.checkpoint_members().await;
        self.update(|progress| progress.checkpoint = None);
        if let Err(blocker) = &saved {
            self.final_checkpoints.on_failure(blocker, self.host.now() + CHECKPOINT_RETRY_INTERVAL);
        }
        saved
    }

    async fn checkpoint_members(&self) -> Result<(), Blocker> {
        let mut report = self.host.run_on_all(ShutdownStep::Checkpoint).await.require_replies()?;
        while let Some(checkpoint) = report.checkpoint_progress()? {
            self.update(|progress| progress.checkpoint = Some(checkpoint));
            self.host.sleep(CHECKPOINT_POLL_INTERVAL).await;
            report = self.host.run_on_all(ShutdownStep::Status).await.require_replies()?;
        }
        Ok(())
    }

    /// Fails if no member has `state=` only because that member was expelled or has left.
    fn check_files_may_be_discarded(&self, services: &H::Services) -> Result<(), Blocker> {
        let view = &services.cluster().view();
        absence::check_no_state_is_missing(&self.host, services, view)?;
        let Some(shutdown) = self.shutdown() else { return Ok(()) };
        // A member that had only just joined may not have announced `state=`.
        let members = self.host.expelled_since(shutdown.began, view);
        if members.is_empty() { Ok(()) } else { Err(Blocker::Unreachable { members }) }
    }

    async fn plan(&self, services: &H::Services, requested_at: Nanos) -> Result<Plan, Blocker> {
        if !has_quorum(services) {
            return Err(Blocker::NoQuorum);
        }
        if self.is_ending() {
            return Ok(Plan::EndCluster { newest: services.cluster().view().newest() });
        }
        let purpose = self.state.lock().purpose().clone();
        let planner = Planner {
            host: &self.host,
            services,
            purpose,
            is_forced: self.is_forced(),
            has_state: self.has_state(),
            is_client: self.settings.is_client,
            requested_at,
            shortage: &self.shortage,
        };
        planner.plan().await
    }

    /// Moves all pages and returns the cluster's departure count at completion.
    async fn hand_over(&self, services: &H::Services, recipients: &Recipients) -> Result<u64, Blocker> {
        let remaining = services.usage().handover_bytes;
        self.update(|progress| progress.total_bytes = progress.moved_bytes + remaining);
        let stalled = || Blocker::Stalled { remaining_bytes: services.usage().handover_bytes };
        if let Err(error) = services.evacuate().await {
            tracing::debug!(%error, "failed to move this node's replicas");
            if !self.is_forced() {
                return Err(if has_quorum(services) { stalled() } else { Blocker::NoQuorum });
            }
        }
        let mut last_progress = self.host.now();
        let departures = services
            .hand_over(recipients, |bytes| {
                if bytes > 0 {
                    last_progress = self.host.now();
                    self.update(|progress| {
                        progress.moved_bytes = progress.total_bytes.min(progress.moved_bytes + bytes);
                        progress.blocker = None;
                    });
                }
                let gives_up =
                    self.is_forced() && self.host.now().since(last_progress) > self.failover_time();
                !gives_up && has_quorum(services) && services.cluster().view().len() > 1
            })
            .await;
        if !has_quorum(services) {
            return Err(Blocker::NoQuorum);
        }
        // No write can succeed any more, so these sizes are final.
        self.host.publish_sizes().await;
        departures.ok_or_else(stalled)
    }

    /// Returns whether the node was removed while its handover was valid.
    async fn request_removal(&self, services: &H::Services, departures: u64) -> bool {
        services.cluster().leave(Some(departures));
        let deadline = self.host.now() + self.failover_time() + RETRY_INTERVAL;
        loop {
            let status = services.cluster().status();
            let is_pending = status.standing == Standing::Leaving && status.view.departures == departures;
            if !is_pending || self.host.now() > deadline {
                return status.standing == Standing::Left;
            }
            self.host.sleep(REMOVAL_POLL_INTERVAL).await;
        }
    }

    async fn finish(&self) -> LeaveOutcome {
        let id = self.host.id();
        let view = self.host.cluster().view();
        if self.is_ending() && !self.settings.is_client {
            self.wait_for_clients().await;
        }
        let mut have_stopped = true;
        let removed = async {
            if self.is_ending()
                && let Some(shutdown) = self.shutdown()
                && shutdown.coordinators.contains(&id)
            {
                have_stopped = self.wait_until_stopped(&view, &shutdown).await;
            }
        };
        let is_confirmed = self.host.leave_and_then(removed).await;
        if !is_confirmed || !have_stopped {
            LeaveOutcome::TimedOut
        } else if self.is_ending() {
            LeaveOutcome::Ended
        } else {
            LeaveOutcome::Graceful
        }
    }

    /// Lets the clients of an ended cluster leave first, because they cannot take over as the leader. One
    /// that has failed is expelled.
    async fn wait_for_clients(&self) {
        let cluster = self.host.cluster();
        let deadline = self.host.now() + self.failover_time();
        while cluster.view().members().any(|member| member.is_client) {
            if self.host.now() >= deadline {
                tracing::warn!("the cluster has ended, but some clients have not left");
                return;
            }
            self.host.sleep(REMOVAL_POLL_INTERVAL).await;
        }
    }

    /// Waits until the members of an ended cluster have closed their connections, which is the last thing
    /// that they do. Returns false if they make no progress.
    async fn wait_until_stopped(&self, view: &View, shutdown: &Shutdown) -> bool {
        let mut running: Vec<_> = view.members().filter(|m| !shutdown.coordinators.contains(&m.id)).collect();
        let mut last_progress = self.host.now();
        while !running.is_empty() {
            if self.host.now().since(last_progress) > self.failover_time() * 2 {
                let names: Vec<_> = running.iter().map(|member| member.name.as_str()).collect();
                tracing::error!("the cluster has ended, but {} did not stop", names.join(", "));
                return false;
            }
            self.host.sleep(REMOVAL_POLL_INTERVAL).await;
            let before = running.len();
            running.retain(|member| self.host.cluster().with(|cluster| cluster.is_connected(member.id)));
            if running.len() < before {
                last_progress = self.host.now();
            }
        }
        true
    }

    async fn discard_pages(&self) -> LeaveOutcome {
        let lost_bytes = match self.services() {
            Ok(services) => services.usage().retained_bytes,
            Err(_) => self.host.stored_bytes(),
        };
        tracing::error!(lost_bytes, "forced to leave; data held only by this node is lost");
        self.leave_if_reachable().await;
        LeaveOutcome::Forced { lost_bytes }
    }

    /// Saves the other members from waiting for the failure timeout.
    async fn leave_if_reachable(&self) {
        if self.services().is_ok_and(|services| has_quorum(&services)) {
            self.host.leave().await;
        }
    }

    /// Publishes the blocker and sleeps until the next attempt.
    async fn wait(&self, blocker: Blocker) {
        if let Ok(services) = self.services() {
            services.suspend_handover();
            // A shutdown that is stuck may need a new node to take over the files.
            let is_stuck = self.shutdown().is_some() && !matches!(blocker, Blocker::Mounted { .. });
            if is_stuck && services.cluster().view().phase == ClusterPhase::Stopping {
                services.cluster().set_phase(ClusterPhase::Running, 0);
            }
        }
        let previous = self.progress().and_then(|progress| progress.blocker);
        if previous.as_ref().map(std::mem::discriminant) != Some(std::mem::discriminant(&blocker)) {
            let name = &self.settings.name;
            let text = format!(
                "{name} stays in the cluster because {blocker}, or discard its data with: \
                 scifs leave --force {name}"
            );
            if !matches!(blocker, Blocker::Mounted { .. }) {
                tracing::warn!("{text}");
            }
            self.host.report_status(&text);
        }
        let grace_ms = self.grace_ms(Some(&blocker));
        self.update(|progress| {
            progress.blocker = Some(blocker);
            progress.grace_ms = grace_ms;
        });
        if !self.is_forced() {
            self.host.sleep_until_forced(RETRY_INTERVAL).await;
        }
    }

    /// Returns the services of the current incarnation. Fails while the node is rejoining.
    fn services(&self) -> Result<H::Services, Blocker> {
        self.host.services().ok_or(Blocker::NoQuorum)
    }

    /// Returns whether this node neither stores a page nor knows where any is.
    fn is_unused(&self) -> bool {
        self.host.stored_bytes() == 0 && !self.services().is_ok_and(|services| services.knows_extents())
    }

    /// Returns whether the final checkpoints are complete. The announcement may overtake the view.
    fn is_ending(&self) -> bool {
        let is_announced = self.state.lock().is_ending();
        is_announced || self.host.cluster().view().phase == ClusterPhase::Ended
    }

    fn is_oldest(&self) -> bool {
        self.host.cluster().view().contributors().next().is_some_and(|oldest| oldest.id == self.host.id())
    }

    fn has_state(&self) -> bool {
        self.host.state_status().is_some()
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
        self.settings.failure_timeout * FAILOVER_TIMEOUTS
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
fn has_quorum(services: &impl MemberServices) -> bool {
    services.cluster().has_lease() || {
        let status = services.cluster().status();
        status.standing == Standing::Leaving && status.quorum == Quorum::Reached
    }
}
