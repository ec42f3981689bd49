//! A member's part in the cuts and restorations of files, which `CUTS.md` describes.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use scios::WorkerPool;

use super::flush::first_failure;
use super::job::Job;
use super::limits::{CUT_LIST_PAGES_MAX, CUT_POLL_INTERVAL_MIN, CUT_STEPS_MAX, QUEUED_REQUESTS_MAX};
use super::store::Store;
use super::wire::{CollectedPages, CutAction, CutReply, CutStep, Outcome, ReplicationError};
use crate::namespace::{Inode, Namespace, NamespaceClient};
use crate::pager::{CutPages, Pager};

/// Returns whether fenced descriptors or mappings of a file on this node may still change it.
pub type FencedUsers = Box<dyn Fn(Inode) -> bool + Send + Sync>;

pub(super) struct Participant {
    pager: Arc<Pager>,
    namespace: Arc<NamespaceClient>,
    has_fenced_users: OnceLock<FencedUsers>,
    /// Held from reading a claim until the write gate reflects it, so that no cut is joined after it was
    /// left.
    transition: Mutex<()>,
    steps: WorkerPool,
    /// Separate from `steps`, because a step may be waiting for a frozen writer.
    thaws: WorkerPool,
}

/// Returns whether the claim that began at `since` can still be committed.
pub(super) fn is_running(namespace: &Namespace, inode: Inode, since: u64) -> bool {
    namespace.replicas().cuts(inode).is_some_and(|cuts| cuts.is_running(since))
}

impl Participant {
    pub(super) fn new(pager: &Arc<Pager>, namespace: &Arc<NamespaceClient>) -> Arc<Self> {
        Arc::new(Self {
            pager: Arc::clone(pager),
            namespace: Arc::clone(namespace),
            has_fenced_users: OnceLock::new(),
            transition: Mutex::new(()),
            steps: WorkerPool::new("replica-cut", CUT_STEPS_MAX, QUEUED_REQUESTS_MAX),
            thaws: WorkerPool::new("replica-thaw", 1, QUEUED_REQUESTS_MAX),
        })
    }

    /// Connects to the node's open files. Must precede the first step.
    pub(super) fn start(&self, has_fenced_users: FencedUsers) {
        self.has_fenced_users.get_or_init(|| has_fenced_users);
    }

    /// Performs a step on another thread. Drops `done` if too many are waiting.
    pub(super) fn submit(
        &self,
        store: &Arc<Store>,
        step: CutStep,
        done: impl FnOnce(CutReply) + Send + 'static,
    ) {
        let store = Arc::clone(store);
        if let Err(error) = self.steps.execute(move || done(store.participant.perform(&store, step))) {
            tracing::debug!(%error, "rejected a step of a cut");
        }
    }

    /// Works like `leave_if_ended` on another thread.
    pub(super) fn on_cut_ended(self: &Arc<Self>, inode: Inode) {
        // A step that has seen the claim running has joined by the time that this lock is free.
        let transition = self.transition.lock();
        let has_joined = self.pager.writes().joined_cut(inode).is_some();
        drop(transition);
        let this = Arc::clone(self);
        if has_joined && let Err(error) = self.thaws.execute(move || this.leave_if_ended(inode)) {
            tracing::error!(inode, %error, "failed to resume the writers of a file after a cut");
        }
    }

    /// Resumes a file's writers if the cut that this node has joined is over. The caller must hold no lock.
    pub(super) fn leave_if_ended(&self, inode: Inode) {
        let writes = self.pager.writes();
        let Some(me) = self.namespace.member() else { return };
        let transition = self.transition.lock();
        let Some(since) = writes.joined_cut(inode) else { return };
        if self.is_running(inode, since) {
            return;
        }
        let has_intent = self.namespace.read(|namespace| namespace.replicas().intent(inode, me).is_some());
        writes.leave_cut(inode, has_intent);
        drop(transition);
        writes.retry_parked();
    }

    fn is_running(&self, inode: Inode, since: u64) -> bool {
        self.namespace.read(|namespace| is_running(namespace, inode, since))
    }

    fn perform(&self, store: &Arc<Store>, CutStep { inode, since, action }: CutStep) -> CutReply {
        self.namespace.wait_for_index(since)?;
        // Any earlier claim has ended by now.
        self.leave_if_ended(inode);
        match action {
            CutAction::Collect { from, freeze } => self.collect(store, inode, since, from, freeze),
            CutAction::Settle => self.settle(inode, since),
        }
    }

    fn collect(&self, store: &Arc<Store>, inode: Inode, since: u64, from: u32, freeze: bool) -> CutReply {
        let writes = self.pager.writes();
        let transition = self.transition.lock();
        if !self.is_running(inode, since) || writes.joined_cut(inode).is_some_and(|joined| joined != since) {
            return Err(ReplicationError::Unreachable);
        }
        writes.join_cut(inode, since, freeze);
        drop(transition);

        if freeze {
            self.wait_while(inode, since, || writes.is_writing(inode))?;
        }
        // This also write-protects the pages, and publishes the stores to lazy ones.
        if from == 0 {
            first_failure(Job::new(store)?.flush(&[inode], true))?;
        }
        let CutPages { pages, next } = writes
            .take_for_cut(inode, since, from, CUT_LIST_PAGES_MAX)
            .ok_or(ReplicationError::Unreachable)?;
        Ok(CollectedPages { pages, next })
    }

    fn settle(&self, inode: Inode, since: u64) -> CutReply {
        self.wait_while(inode, since, || {
            self.has_fenced_users.get().is_some_and(|has_users| has_users(inode))
        })?;
        Ok(CollectedPages::default())
    }

    /// Polls a condition. Fails when the claim ends.
    fn wait_while(&self, inode: Inode, since: u64, condition: impl Fn() -> bool) -> Outcome {
        while condition() {
            if !self.is_running(inode, since) || self.namespace.member().is_none() {
                return Err(ReplicationError::Unreachable);
            }
            std::thread::sleep(CUT_POLL_INTERVAL_MIN);
        }
        Ok(())
    }
}
