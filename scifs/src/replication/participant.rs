//! A member's part in the cuts and restorations of files, which `CUTS.md` describes.

use super::host::CutHost;
use super::job::Job;
use super::limits::{CUT_LIST_PAGES_MAX, CUT_POLL_INTERVAL_MIN};
use super::wire::{CollectedPages, CutAction, CutReply, CutStep, Outcome, ReplicationError};
use crate::namespace::{Inode, Namespace};
use crate::pager::CutPages;

/// Returns whether the claim that began at `since` can still be committed.
pub(super) fn is_running(namespace: &Namespace, inode: Inode, since: u64) -> bool {
    namespace.replicas().cuts(inode).is_some_and(|cuts| cuts.is_running(since))
}

impl<H: CutHost> Job<'_, H> {
    /// Resumes a file's writers if the cut that this node has joined is over. The caller must hold no lock.
    pub fn leave_cut_if_ended(&self, inode: Inode) {
        let has_left = self.host.exclusively(|| {
            if self.joined_cut(inode).is_none_or(|since| self.is_running(inode, since)) {
                return false;
            }
            let has_intent = self.read(|namespace| namespace.replicas().intent(inode, self.me).is_some());
            self.host.with_ledger(|ledger| ledger.leave_cut(inode, has_intent));
            true
        });
        if has_left {
            self.host.retry_writes();
        }
    }

    fn joined_cut(&self, inode: Inode) -> Option<u64> {
        self.host.with_ledger(|ledger| ledger.joined_cut(inode))
    }

    fn is_running(&self, inode: Inode, since: u64) -> bool {
        self.host.read(|namespace| is_running(namespace, inode, since))
    }

    /// Performs a step for the member that has the claim.
    pub async fn serve_cut_step(&mut self, CutStep { inode, since, action }: CutStep) -> CutReply {
        self.host.wait_for_index(since).await?;
        // Any earlier claim has ended by now.
        self.leave_cut_if_ended(inode);
        match action {
            CutAction::Collect { from, freeze } => self.collect(inode, since, from, freeze).await,
            CutAction::Settle => self.settle(inode, since).await,
        }
    }

    async fn collect(&mut self, inode: Inode, since: u64, from: u32, freeze: bool) -> CutReply {
        // The test and the change are one transition, so that no cut is joined after it was left.
        self.host.exclusively(|| {
            if !self.is_running(inode, since) || self.joined_cut(inode).is_some_and(|joined| joined != since)
            {
                return Err(ReplicationError::Unreachable);
            }
            self.host.with_ledger(|ledger| ledger.join_cut(inode, since, freeze));
            Ok(())
        })?;

        if freeze {
            self.wait_while(inode, since, || self.host.with_ledger(|ledger| ledger.is_writing(inode)))
                .await?;
        }
        // This also write-protects the pages, and publishes the stores to lazy ones.
        if from == 0 {
            self.flush_file(inode).await?;
        }
        let CutPages { pages, next } = self
            .host
            .with_ledger(|ledger| ledger.take_for_cut(inode, since, from, CUT_LIST_PAGES_MAX))
            .ok_or(ReplicationError::Unreachable)?;
        Ok(CollectedPages { pages, next })
    }

    async fn settle(&self, inode: Inode, since: u64) -> CutReply {
        self.wait_while(inode, since, || self.host.has_fenced_users(inode)).await?;
        Ok(CollectedPages::default())
    }

    /// Polls a condition. Fails when the claim ends.
    async fn wait_while(&self, inode: Inode, since: u64, condition: impl Fn() -> bool) -> Outcome {
        while condition() {
            if !self.is_running(inode, since) || self.host.member().is_none() {
                return Err(ReplicationError::Unreachable);
            }
            self.host.sleep(CUT_POLL_INTERVAL_MIN).await;
        }
        Ok(())
    }
}
