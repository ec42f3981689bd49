//! Takes a node out of the cluster without losing data.
//!
//! Each attempt checks that the pages fit elsewhere, takes the cluster-wide leave lock, hands the pages over
//! and asks for the node's removal. Between attempts the node is an ordinary member and holds no lock.
//! Nothing moves until everything fits, so a waiting node does not use up the memory of the others.
//!
//! Once every member is stopping, the first to get the lock has the final checkpoints written
//! (`shutdown.rs`), and closes the cluster to new members for good. Only then do the members leave without a
//! handover.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use indicatif::HumanBytes;
use parking_lot::{Condvar, Mutex};
use scios::NodeId;
use scios::cluster::{ClusterPhase, Quorum, Standing, View};
use scios::node::Node;
use serde::{Deserialize, Serialize};

use super::checkpointer::StateStatus;
use super::cluster_link::EPOCH_FIRST;
use super::hooks::DaemonHooks;
use super::notify;
use super::shutdown::{ShutdownReport, ShutdownStep, checkpoint_members};
use crate::checkpoint::image::Progress;
use crate::pager::Capacity;
use crate::services::{NodeServices, Services};

/// The interval between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// While memory is missing, page counts are repeated after this multiple of their duration.
const RECOUNT_IDLE_FACTOR: u32 = 50;
const RECOUNT_INTERVAL_MAX: Duration = Duration::from_secs(10);

const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Exceeds the time from deleting a file until all members have freed its pages.
pub(super) const DELETION_DELAY_MAX: Duration = Duration::from_secs(3);

/// The interval between attempts at the final checkpoints.
const CHECKPOINT_RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Exceeds the time that a member takes to unmount while its files are open.
const UNMOUNT_DELAY_MAX: Duration = Duration::from_secs(10);

/// The cluster replaces and expels a failed leader within this many failure timeouts.
const FAILOVER_TIMEOUTS: u32 = 3;

/// Why leaving now would lose data. Part of `scifs status --json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum Blocker {
    #[error(
        "{} of memory is missing on the other members to take over its {}; delete files or add a node",
        HumanBytes(*missing_bytes),
        HumanBytes(*needed_bytes)
    )]
    NoMemory { needed_bytes: u64, missing_bytes: u64 },
    #[error(
        "the other members did not accept the last {} of its pages; delete files or add a node",
        HumanBytes(*remaining_bytes)
    )]
    Stalled { remaining_bytes: u64 },
    #[error(
        "{member} has failed, and no other member has state= to save the files; start a node with state="
    )]
    Unsaved { member: String },
    #[error("there is no response from {}; restore the connection", members.join(", "))]
    Unreachable { members: Vec<String> },
    #[error(
        "it may hold the last copy of a page that was in use when {} failed; let the node rejoin, or \
         overwrite or delete the files that `scifs check` lists",
        members.join(", ")
    )]
    Undecided { members: Vec<String> },
    #[error("it cannot reach a quorum of its cluster; restore the connection")]
    NoQuorum,
    #[error("no member would remain to keep the data; add a node")]
    LastNode,
    #[error("the checkpoint on {member} failed: {error}")]
    Checkpoint { member: String, error: String },
    #[error("the shutdown is waiting for {} to unmount; repeat scifs shutdown", members.join(", "))]
    Mounted { members: Vec<String> },
}

/// The reason for shutting down.
#[derive(Debug)]
pub enum StopReason {
    /// A signal, a `leave` request on the control socket, a drain or a shutdown of the cluster.
    Requested,
    Unmounted,
}

/// The state of a departure. Field names are part of `scifs status --json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LeaveProgress {
    pub moved_bytes: u64,
    pub total_bytes: u64,
    /// Set while the departure waits for a checkpoint.
    pub checkpoint: Option<Progress>,
    pub blocker: Option<Blocker>,
    /// How long the blocker may take to clear without the operator's help.
    pub grace_ms: u64,
}

/// How a node left its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaveOutcome {
    /// The cluster continues, and has the node's pages.
    Graceful,
    /// The cluster has ended.
    Ended,
    /// The pages are safe, but the cluster did not confirm the removal in time.
    TimedOut,
    /// The operator forced the node out before the handover was complete.
    Forced { lost_bytes: u64 },
}

#[derive(Debug, Default)]
struct State {
    /// Set once the departure has started.
    progress: Option<LeaveProgress>,
    forced: bool,
    /// A drain started the departure, so it must not end the cluster.
    is_drain: bool,
    /// The last shortage of memory, and when to count the pages again.
    shortage: Option<(Blocker, Instant)>,
    /// The members up to this number are shutting down, and so must not receive pages.
    shutdown: Option<u32>,
    shutdown_began: Option<Instant>,
    /// The members on which `scifs shutdown` is running. They outlast the others, to report their end.
    coordinators: BTreeSet<NodeId>,
    /// Local requests fail, so no write can be missing from a later checkpoint.
    is_sealed: bool,
    /// The checkpoint that precedes a handover has been attempted.
    has_checkpointed: bool,
    /// The last failure of the final checkpoints, and when to try again.
    failed_checkpoint: Option<(Blocker, Instant)>,
    /// The final checkpoints are complete, and other members may have discarded their pages.
    is_ending: bool,
}

/// Where the pages of this node will go.
enum Plan {
    HandOver(Vec<(NodeId, Capacity)>),
    /// Every member up to this number is stopping, so the data ends with the cluster unless another has
    /// joined.
    EndCluster {
        newest: u32,
    },
}

/// A node's departure. One thread runs it, while others observe or force it.
#[derive(Debug)]
pub struct Departure {
    node: Arc<Node>,
    hooks: Arc<DaemonHooks>,
    state: Mutex<State>,
    retry: Condvar,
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
            stop: OnceLock::new(),
        }
    }

    /// Reports what would block a departure that the operator requested at `requested_at`.
    pub fn check(&self, requested_at: Instant) -> LeaveProgress {
        self.state.lock().shortage = None;
        let plan = self.services().and_then(|services| self.plan(&services, requested_at));
        let blocker = plan.err().filter(|_| !self.is_unused());
        LeaveProgress { grace_ms: self.grace_ms(blocker.as_ref()), blocker, ..LeaveProgress::default() }
    }

    /// Reports what would block a drain, and how much it would move.
    pub(super) fn check_drain(&self, requested_at: Instant) -> LeaveProgress {
        let mut progress = self.check(requested_at);
        match self.services() {
            Ok(services) if progress.blocker.is_none() => {
                progress.total_bytes = services.pager.queries().usage().handover_bytes;
                if matches!(self.plan(&services, requested_at), Ok(Plan::EndCluster { .. })) {
                    progress.blocker = Some(Blocker::LastNode);
                }
            }
            _ => {}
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
        let mut state = self.state.lock();
        if let Some(stop) = self.stop.get().filter(|_| !state.is_drain && state.progress.is_none()) {
            state.is_drain = stop.send(StopReason::Requested).is_ok();
        }
    }

    /// Stops this node as part of a shutdown of the members up to `newest`. Fails while it is starting.
    pub(super) fn start_shutdown(&self, newest: u32, coordinator: NodeId) -> Option<()> {
        let (mut state, stop) = (self.state.lock(), self.stop.get()?);
        (state.shutdown, state.is_drain, state.failed_checkpoint) = (Some(newest), false, None);
        state.shutdown_began = Some(Instant::now());
        state.coordinators.insert(coordinator);
        match &mut state.progress {
            Some(progress) => progress.blocker = None,
            None => stop.send(StopReason::Requested).ok()?,
        }
        drop(state);
        self.node.incarnation().cluster().set_phase(ClusterPhase::Stopping, newest);
        Some(())
    }

    pub(super) fn set_ending(&self) {
        self.state.lock().is_ending = true;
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
        self.state.lock().progress.clone()
    }

    /// Lets the departure discard the pages that it cannot hand over.
    pub fn force(&self) {
        self.state.lock().forced = true;
        self.retry.notify_all();
    }

    /// Blocks until the node has left, however long that takes. Calls `on_blocked` before each wait.
    pub fn run(&self, mut on_blocked: impl FnMut()) -> LeaveOutcome {
        let (requested_at, was_unused) = (Instant::now(), self.is_unused());
        let mut state = self.state.lock();
        (state.progress, state.shortage) = (Some(LeaveProgress::default()), None);
        drop(state);
        loop {
            let forced = self.is_forced();
            match self.attempt(requested_at) {
                Ok(outcome) => return outcome,
                Err(_) if self.node.incarnation().cluster().status().standing == Standing::Left => {
                    return self.finish();
                }
                // There is nothing to lose, but a failover may have needed this node's vote.
                Err(blocker)
                    if was_unused
                        && !matches!(blocker, Blocker::Checkpoint { .. } | Blocker::Mounted { .. })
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

    fn attempt(&self, requested_at: Instant) -> Result<LeaveOutcome, Blocker> {
        let services = self.services()?;
        if self.state.lock().shutdown.is_some() {
            self.seal(&services);
        }
        if !self.is_drain() {
            services.pager.queries().announce_stopping();
        }
        self.plan(&services, requested_at)?;
        self.update(|progress| {
            // These are over only when pages move again or the node leaves.
            progress.blocker.take_if(|blocker| {
                !matches!(
                    blocker,
                    Blocker::Stalled { .. } | Blocker::Checkpoint { .. } | Blocker::Unsaved { .. }
                )
            });
        });
        let _lock = services.acquire_leave_lock(|| has_quorum(&services)).ok_or(Blocker::NoQuorum)?;
        // Any epoch change before the removal invalidates the handover.
        loop {
            match self.plan(&services, requested_at)? {
                Plan::HandOver(_) if self.checkpoint_before_handover() => {}
                Plan::HandOver(recipients) => {
                    let departures = self.hand_over(&services, &recipients)?;
                    if self.request_removal(&services, departures) {
                        return Ok(self.finish());
                    }
                }
                Plan::EndCluster { newest } if self.end_cluster(&services, newest)? => {
                    tracing::info!("every member is stopping, which ends the cluster");
                    return Ok(self.finish());
                }
                Plan::EndCluster { .. } => std::thread::sleep(REMOVAL_POLL_INTERVAL),
            }
        }
    }

    /// Fails all further local requests.
    fn seal(&self, services: &Services) {
        if !std::mem::replace(&mut self.state.lock().is_sealed, true) {
            services.pager.lifecycle().stop_requests();
        }
    }

    /// Brings this node's image up to date, once. Returns whether it has tried. The files outlive the node,
    /// so a failure is only logged.
    fn checkpoint_before_handover(&self) -> bool {
        let Some(checkpointer) = self.hooks.shutdown.checkpointer() else { return false };
        if std::mem::replace(&mut self.state.lock().has_checkpointed, true) {
            return false;
        }
        checkpointer.request();
        while let Some(checkpoint) = checkpointer.status().progress {
            self.update(|progress| progress.checkpoint = Some(checkpoint));
            std::thread::sleep(REMOVAL_POLL_INTERVAL);
        }
        self.update(|progress| progress.checkpoint = None);
        true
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
        self.run_on_all(ShutdownStep::End).require_replies().map(|_| true)
    }

    /// Saves the files on the members with `state=`.
    fn write_final_checkpoints(&self, services: &Services) -> Result<(), Blocker> {
        if let Some((blocker, until)) = self.state.lock().failed_checkpoint.clone()
            && Instant::now() < until
        {
            return Err(blocker);
        }
        if self.run_on_all(ShutdownStep::Status).require_replies()?.states.is_empty() {
            if let Some(member) = self.hooks.expelled_with_state() {
                return Err(Blocker::Unsaved { member });
            }
            // A member that has only just joined may not have announced `state=` yet.
            let began = self.state.lock().shutdown_began;
            let members = began.map(|began| self.hooks.expelled_since(began)).unwrap_or_default();
            return if members.is_empty() { Ok(()) } else { Err(Blocker::Unreachable { members }) };
        }
        self.seal(services);
        let on_progress = |checkpoint| self.update(|progress| progress.checkpoint = Some(checkpoint));
        let saved = checkpoint_members::<Blocker>(|step| Ok(self.run_on_all(step)), on_progress);
        self.update(|progress| progress.checkpoint = None);
        let retry_at = Instant::now() + CHECKPOINT_RETRY_INTERVAL;
        self.state.lock().failed_checkpoint = saved.clone().err().map(|blocker| (blocker, retry_at));
        saved.map(drop)
    }

    fn plan(&self, services: &Services, requested_at: Instant) -> Result<Plan, Blocker> {
        if !has_quorum(services) {
            return Err(Blocker::NoQuorum);
        }
        let view = services.cluster.view();
        if self.is_ending() {
            return Ok(Plan::EndCluster { newest: view.newest() });
        }
        let (mut recipients, mut unreachable) = (Vec::new(), Vec::new());
        for (id, reply) in services.pager.queries().query_capacity(false) {
            match reply {
                Some(capacity) => recipients.push((id, capacity)),
                None => unreachable.extend(services.cluster.view().member(id).map(|m| m.name.clone())),
            }
        }
        if unreachable.is_empty() && recipients.iter().all(|(_, capacity)| capacity.stopping) {
            // The operator expected these members to keep the data, and they may only be paused.
            unreachable = self.hooks.expelled_since(requested_at);
            if unreachable.is_empty() {
                let is_alone = recipients.is_empty() && self.hooks.shutdown.checkpointer().is_none();
                return match self.hooks.expelled_with_state().filter(|_| is_alone) {
                    _ if self.is_drain() => Err(Blocker::LastNode),
                    Some(member) => Err(Blocker::Unsaved { member }),
                    None => {
                        // The view may already have a member that the pager did not ask.
                        let asked = recipients.iter().filter_map(|(id, _)| Some(view.member(*id)?.number));
                        let newest = asked.chain(services.namespace.member()).max().unwrap_or(0);
                        Ok(Plan::EndCluster { newest })
                    }
                };
            }
        }
        if !unreachable.is_empty() && (recipients.is_empty() || !self.is_forced()) {
            return Err(Blocker::Unreachable { members: unreachable });
        }
        if !self.is_forced() {
            self.check_shutdown(services, &recipients)?;
            let members = services.cluster.view().absent_names();
            if !members.is_empty() && services.pager.lifecycle().has_undecided_pages() {
                return Err(Blocker::Undecided { members });
            }
            self.check_memory(services, &mut recipients)?;
        }
        Ok(Plan::HandOver(recipients))
    }

    /// Fails while members that are part of a shutdown are still mounted.
    fn check_shutdown(&self, services: &Services, others: &[(NodeId, Capacity)]) -> Result<(), Blocker> {
        let Some(newest) = self.state.lock().shutdown else { return Ok(()) };
        let view = services.cluster.view();
        let mounted =
            others.iter().filter(|(_, capacity)| !capacity.stopping).filter_map(|(id, _)| view.member(*id));
        let members: Vec<_> =
            mounted.filter(|member| member.number <= newest).map(|member| member.name.clone()).collect();
        if members.is_empty() { Ok(()) } else { Err(Blocker::Mounted { members }) }
    }

    /// Checks that this node's pages fit. Counts pages, here and then on the recipients, only if necessary.
    fn check_memory(
        &self,
        services: &Services,
        recipients: &mut [(NodeId, Capacity)],
    ) -> Result<(), Blocker> {
        let missing = |needed: u64, recipients: &[(NodeId, Capacity)]| {
            recipients.iter().fold(needed, |rest, (_, capacity)| rest.saturating_sub(capacity.bytes))
        };
        if missing(services.memory.stored_bytes(), recipients) == 0 {
            return Ok(());
        }
        let start = Instant::now();
        if let Some((blocker, _)) = self.state.lock().shortage.clone().filter(|(_, until)| start < *until) {
            return Err(blocker);
        }
        let needed_bytes = services
            .pager
            .queries()
            .usage()
            .retained_bytes
            .saturating_sub(services.replicator.bytes_on_all_members());
        if missing(needed_bytes, recipients) > 0 {
            for (id, reply) in services.pager.queries().query_capacity(true) {
                if let Some((_, capacity)) = recipients.iter_mut().find(|(member, _)| *member == id) {
                    *capacity = reply.unwrap_or(*capacity);
                }
            }
        }
        let missing_bytes = missing(needed_bytes, recipients);
        if missing_bytes == 0 {
            return Ok(());
        }
        let blocker = Blocker::NoMemory { needed_bytes, missing_bytes };
        let idle = (start.elapsed() * RECOUNT_IDLE_FACTOR).min(RECOUNT_INTERVAL_MAX);
        self.state.lock().shortage = Some((blocker.clone(), Instant::now() + idle));
        Err(blocker)
    }

    /// Moves all pages and returns the cluster's departure count at completion.
    fn hand_over(&self, services: &Services, recipients: &[(NodeId, Capacity)]) -> Result<u64, Blocker> {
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
        let mut have_stopped = true;
        let is_confirmed = self.node.leave_and_then(|| {
            self.hooks.roster.save();
            if self.is_ending() && self.state.lock().coordinators.contains(&incarnation.id()) {
                have_stopped = self.wait_until_stopped(&view);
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
    fn wait_until_stopped(&self, view: &View) -> bool {
        let coordinators = self.state.lock().coordinators.clone();
        let mut running: Vec<_> = view.members().filter(|m| !coordinators.contains(&m.id)).collect();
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
            let is_stuck =
                self.state.lock().shutdown.is_some() && !matches!(blocker, Blocker::Mounted { .. });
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
        self.update(|progress| (progress.blocker, progress.grace_ms) = (Some(blocker), grace_ms));
        self.retry.wait_while_for(&mut self.state.lock(), |state| !state.forced, RETRY_INTERVAL);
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
        let is_announced = self.state.lock().is_ending;
        is_announced || self.node.incarnation().cluster().view().phase == ClusterPhase::Ended
    }

    fn is_forced(&self) -> bool {
        self.state.lock().forced
    }

    fn is_drain(&self) -> bool {
        self.state.lock().is_drain
    }

    fn update(&self, change: impl FnOnce(&mut LeaveProgress)) {
        change(self.state.lock().progress.get_or_insert_default());
    }

    fn failover_time(&self) -> Duration {
        self.node.config().failure_timeout * FAILOVER_TIMEOUTS
    }

    fn grace_ms(&self, blocker: Option<&Blocker>) -> u64 {
        let grace = match blocker {
            None | Some(Blocker::Checkpoint { .. } | Blocker::Unsaved { .. }) => Duration::ZERO,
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
