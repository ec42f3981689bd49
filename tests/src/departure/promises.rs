//! What users may rely on. The checks see what programs and the operator see, and no state of the engine.

use std::time::Duration;

use scifs::replication::ReplicationError;
use scifs_control::reports::departure::{Blocker, LeaveOutcome};
use scios::Nanos;
use thiserror::Error;

use super::Shared;
use super::daemon::{Daemon, Life};

/// Without a failure, an attempt to leave takes less time than this.
const ATTEMPT_TIME_MAX: Duration = Duration::from_secs(4);
/// An ended cluster may lose its quorum, so that its last members each wait for their removal to time out.
const EXIT_TIME_MAX: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BrokenPromise {
    #[error("a cluster that had state= has stopped cleanly, but no image has its last {0} changes")]
    ChangesLost(u64),
    #[error("node {0} was the last with state= and has left cleanly, but its image lacks earlier changes")]
    ImageOutdated(usize),
    #[error("node {0} has left a running cluster with its pages, although nobody forced it")]
    PagesDiscarded(usize),
    #[error("the cluster has ended while a node was mounted")]
    EndedWhileMounted,
    #[error("node {0} of a healthy cluster refuses to leave, with the false reason that {1}")]
    FalseRefusal(usize, Blocker),
    #[error("node {0} of a healthy cluster neither leaves nor tells why")]
    Hang(usize),
    #[error("fsync has succeeded, but an earlier write is not on the replicas")]
    SyncIncomplete,
    #[error("fsync has failed in a healthy cluster: {0}")]
    SyncFailed(ReplicationError),
}

impl Shared {
    /// Returns whether no node has crashed or been forced out.
    pub(super) fn is_healthy(&self) -> bool {
        self.victim.get().is_none()
    }

    /// Returns whether every departure must complete or tell its true reason. A request for removal cannot be
    /// withdrawn, so a node that stays after one may keep the others from being removed. That loses no data.
    pub(super) fn must_make_progress(&self) -> bool {
        self.is_healthy() && !self.has_stale_removal.get()
    }

    fn has_state(&self) -> bool {
        self.any(|daemon| daemon.is_member() && daemon.process.disk.is_some())
    }

    pub(super) fn report(&self, broken: BrokenPromise) {
        self.broken.borrow_mut().get_or_insert(broken);
    }

    /// Checks a cluster whose members may now discard their pages.
    pub(super) fn check_end(&self) {
        if self.any(|daemon| daemon.life() == Life::Mounted) {
            self.report(BrokenPromise::EndedWhileMounted);
        }
        if let Some(saved) = self.newest_image.get()
            && saved < self.changes.get()
        {
            self.report(BrokenPromise::ChangesLost(self.changes.get() - saved));
        }
    }

    /// Checks the exit of a node that was unmounted after `changes` changes.
    pub(super) fn check_exit(&self, daemon: &Daemon, outcome: LeaveOutcome, changes: u64) {
        if !self.is_healthy() {
            return;
        }
        if !self.any(|other| other.is_running() && self.view.borrow().contains(other.id)) {
            self.check_end();
        }
        let is_outdated = daemon.process.disk.as_ref().is_some_and(|disk| disk.borrow().image() < changes);
        let has_successor = self.any(|other| other.is_running() && other.process.disk.is_some());
        if outcome == LeaveOutcome::Graceful && is_outdated && !has_successor {
            self.report(BrokenPromise::ImageOutdated(daemon.node));
        }
    }

    /// Checks the removal of a member that has not handed over its pages.
    pub(super) fn check_abrupt_removal(&self, daemon: &Daemon) {
        if self.victim.get() != Some(daemon.id) && self.pages.borrow().usage(daemon.node).retained_bytes > 0 {
            self.report(BrokenPromise::PagesDiscarded(daemon.node));
        }
    }

    /// Checks what `scifs umount` reports. Most reasons may be outdated until the cluster has settled.
    pub(super) fn check_blocker(&self, daemon: &Daemon, blocker: Blocker, has_settled: bool) {
        let is_mounted = |other: &Daemon| other.life() == Life::Mounted;
        let has_heir = self.any(|other| is_mounted(other) && !other.is_client);
        let is_true = match blocker {
            // The simulated members accept every page.
            Blocker::Stalled { .. } => false,
            _ if !has_settled => true,
            Blocker::StateLeft => self.newest_image.get().is_some() && !self.has_state() && !has_heir,
            Blocker::LastNode | Blocker::OnlyClients { .. } => !has_heir,
            Blocker::Mounted { .. } => self.any(is_mounted),
            _ => false,
        };
        if !is_true && self.must_make_progress() {
            self.report(BrokenPromise::FalseRefusal(daemon.node, blocker));
        }
    }

    pub(super) fn check_progress(&self, daemon: &Daemon, ended_at: Option<Nanos>) {
        let deadline = match ended_at {
            Some(end) => end + EXIT_TIME_MAX,
            None => daemon.process.attempted_at.get() + ATTEMPT_TIME_MAX,
        };
        if self.must_make_progress() && self.now.get() > deadline {
            self.report(BrokenPromise::Hang(daemon.node));
        }
    }
}
