//! Takes the cuts of files that roll back consistently, and restores them. `CUTS.md` describes the protocol.
//!
//! This file decides when a member needs a file's claim, and obtains it. `coordinator` does the work.

mod coordinator;
mod plan;

use std::time::Duration;

use self::coordinator::Coordinator;
#[cfg(feature = "mutations")]
use super::Mutation;
use super::flush::first_failure;
use super::host::{CutHost, Stage};
use super::job::{Failures, Job};
use super::limits::{CUT_POLL_INTERVAL_MAX, CUT_POLL_INTERVAL_MIN, CUT_STEP_TIMEOUT, RETRY_DELAY};
use super::wire::{Outcome, ReplicationError};
use crate::namespace::cuts::{CutOp, FileCuts};
use crate::namespace::replicas::Replicas;
use crate::namespace::{Command, Inode, Namespace};

/// What a job needs a file's claim for.
#[derive(Clone, Copy)]
enum Goal {
    /// A cut contains all writes that completed before the log reached this index.
    Saved {
        index: u64,
    },
    Restored,
}

impl Goal {
    /// Any member's work counts, which is how concurrent syncs share a cut.
    fn is_reached(self, replicas: Replicas<'_>, inode: Inode) -> Result<bool, ReplicationError> {
        let Some(cuts) = replicas.cuts(inode) else { return Ok(true) };
        match self {
            Self::Saved { .. } if cuts.is_restoring => Err(ReplicationError::RolledBack),
            Self::Saved { index } => {
                Ok(cuts.saved.is_some_and(|saved| saved.index > index) || replicas.equals_last_cut(inode))
            }
            Self::Restored if cuts.is_restoring && replicas.has_lost_cut(inode) => {
                Err(ReplicationError::Lost)
            }
            Self::Restored => Ok(!cuts.is_restoring),
        }
    }
}

impl<H: CutHost> Job<'_, H> {
    /// Makes sure that a cut contains every completed write to a file. Returns false if the file has no cuts.
    /// Without `wait`, does nothing while the claim is taken or the file is being restored.
    pub(super) async fn save(&mut self, inode: Inode, wait: bool) -> Result<bool, ReplicationError> {
        if !self.has_cuts(inode) {
            return Ok(false);
        }
        self.host.catch_up().await?;
        let index = self.read(Namespace::applied);
        // Until then, some members may write without tracking their pages.
        if self.read(|namespace| namespace.replicas().resync(inode).is_some_and(|resync| resync.is_initial)) {
            first_failure(self.resync(&[inode]).await)?;
        }
        match self.reach(inode, Goal::Saved { index }, wait).await {
            Err(ReplicationError::RolledBack) if !wait => {}
            outcome => outcome?,
        }
        Ok(self.has_cuts(inode))
    }

    /// Takes cuts of the files that this node has written, unless they have had one after log index `index`.
    pub(super) async fn save_written_files(&mut self, index: u64, wait: bool) -> Failures {
        let mut failures = Failures::new();
        for file in self.host.dirty_files() {
            let saved = self.read(|namespace| namespace.replicas().cuts(file.inode)?.saved);
            if saved.is_none_or(|saved| saved.index <= index)
                && let Err(error) = self.save(file.inode, wait).await
            {
                failures.insert(file.inode, error);
            }
        }
        failures
    }

    /// Returns a file to its last cut if it has rolled back. Without `wait`, does nothing while the claim is
    /// taken.
    pub(super) async fn restore(&mut self, inode: Inode, wait: bool) -> Outcome {
        self.reach(inode, Goal::Restored, wait).await
    }

    /// Restores all files that have rolled back.
    pub(super) async fn restore_all(&mut self, wait: bool) -> Failures {
        let mut failures = Failures::new();
        for inode in self.find_cuts(|_, _, cuts| cuts.is_restoring) {
            if let Err(error) = self.restore(inode, wait).await {
                failures.insert(inode, error);
            }
        }
        failures
    }

    /// Takes cuts of the files that have changed but have no writer who would, such as after a truncation.
    pub(super) async fn save_idle_files(&mut self) -> Failures {
        let mut failures = Failures::new();
        let is_due = |replicas: Replicas<'_>, inode, _: &FileCuts| {
            !replicas.equals_last_cut(inode) && replicas.writers(inode).next().is_none()
        };
        for inode in self.find_cuts(is_due) {
            if let Err(error) = self.save(inode, false).await {
                failures.insert(inode, error);
            }
        }
        failures
    }

    /// Releases the claims that this node has been left with by commands that timed out.
    pub(super) async fn release_stale_claims(&self) -> Outcome {
        for inode in self.find_cuts(|_, _, cuts| cuts.claim.is_some_and(|claim| claim.member == self.me)) {
            if let Some(_local) = self.host.try_claim_locally(inode) {
                self.release(inode).await?;
            }
        }
        Ok(())
    }

    fn find_cuts(&self, select: impl Fn(Replicas<'_>, Inode, &FileCuts) -> bool) -> Vec<Inode> {
        self.read(|namespace| {
            let replicas = namespace.replicas();
            let selected = replicas.all_cuts().filter(|(inode, cuts)| select(replicas, *inode, cuts));
            selected.map(|(inode, _)| inode).collect()
        })
    }

    async fn reach(&mut self, inode: Inode, goal: Goal, wait: bool) -> Outcome {
        let started = self.host.now();
        let timeout = self.host.timeout();
        let mut step_timeout = CUT_STEP_TIMEOUT;
        let mut first_failed_at = None;
        let mut caught_up_at = started;
        while !self.read(|namespace| goal.is_reached(namespace.replicas(), inode))? {
            match self.attempt(inode, goal, step_timeout).await {
                Ok(true) => {}
                Ok(false) if !wait => break,
                Ok(false) => {
                    // The holder may take arbitrarily long, but this fails once there is no quorum.
                    if self.host.now().since(caught_up_at) > CUT_STEP_TIMEOUT {
                        self.host.catch_up().await?;
                        caught_up_at = self.host.now();
                    }
                    let interval = self.host.now().since(started) / 16;
                    self.host.sleep(interval.clamp(CUT_POLL_INTERVAL_MIN, CUT_POLL_INTERVAL_MAX)).await;
                }
                // A member that stays unreachable is expelled within the timeout.
                Err(ReplicationError::Unreachable)
                    if self.host.now().since(*first_failed_at.get_or_insert(self.host.now())) < timeout
                        && self.host.member().is_some() =>
                {
                    step_timeout = timeout.min(2 * step_timeout);
                    self.host.sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Works towards a goal with the file's claim. Returns false if another job or member has that.
    async fn attempt(
        &mut self,
        inode: Inode,
        goal: Goal,
        step_timeout: Duration,
    ) -> Result<bool, ReplicationError> {
        let host = self.host;
        if host.stage() >= Stage::Closed {
            return Err(ReplicationError::Leaving);
        }
        let Some(_local) = host.try_claim_locally(inode) else { return Ok(false) };
        let claim = |job: &Self| job.read(|namespace| namespace.replicas().cuts(inode)?.claim);
        if claim(self).is_some_and(|claim| claim.member != self.me) {
            return Ok(false);
        }
        let since = self.change_cuts(inode, CutOp::Claim { member: self.me }).await?;
        if claim(self).is_none_or(|claim| claim.since != since) {
            return Ok(false);
        }
        let outcome = match self.read(|namespace| goal.is_reached(namespace.replicas(), inode)) {
            Ok(false) => self.coordinate(inode, goal, since, step_timeout).await,
            reached => reached.map(drop),
        };
        let released = self.release(inode).await;
        // The event does the same, but the next write of this job's caller would wait for it.
        self.leave_cut_if_ended(inode);
        outcome.and(released).map(|()| true)
    }

    async fn coordinate(&mut self, inode: Inode, goal: Goal, since: u64, step_timeout: Duration) -> Outcome {
        let coordinator = Coordinator::new(self, inode, since, step_timeout)?;
        match goal {
            Goal::Saved { .. } => coordinator.save().await,
            Goal::Restored => coordinator.restore().await,
        }
    }

    /// Releases the file's claim if this node has it. The caller must have the local claim.
    async fn release(&self, inode: Inode) -> Outcome {
        if let Some(claim) = self.read(|namespace| namespace.replicas().cuts(inode)?.claim)
            && claim.member == self.me
        {
            self.change_cuts(inode, CutOp::Release { since: claim.since }).await?;
        }
        Ok(())
    }

    /// Commits an operation, and returns its log index.
    async fn change_cuts(&self, inode: Inode, op: CutOp) -> Result<u64, ReplicationError> {
        self.host.run(&Command::Cut { inode, op }).await
    }
}
