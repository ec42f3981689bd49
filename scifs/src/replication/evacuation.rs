//! Frees a leaving node of its replicas and its unflushed writes, so that it can hand over its pages.

use super::flush::first_failure;
use super::host::{CutHost, Stage};
use super::job::Job;
use super::wire::{Outcome, ReplicationError};
use crate::namespace::Inode;
use crate::namespace::replicas::{FileExtent, ReplicaChange, ReplicaOp, ReplicaState};
use crate::procedure::mutant;

impl<H: CutHost> Job<'_, H> {
    /// Replaces this node's replicas, stops its requests and flushes its writes.
    pub async fn evacuate(&mut self) -> Outcome {
        self.host.advance(Stage::Leaving);
        self.exclude(self.me, ReplicationError::Leaving);
        let outcome = self.give_up_duties().await;
        self.host.unkeep_all().await;
        outcome
    }

    async fn give_up_duties(&mut self) -> Outcome {
        self.replace_own_replicas().await?;
        // If this node leaves with an intent, the file's next cut is merely a full one.
        if let Err(error) = first_failure(Ok(self.save_written_files(u64::MAX, true).await)) {
            tracing::debug!(%error, "failed to take a cut before leaving");
        }
        self.host.advance(Stage::Closed);
        self.host.stop_requests().await;
        self.flush_own_writes().await?;
        self.replace_own_replicas().await?;
        if !mutant!(self.host, KeepPagesAfterEvacuation) {
            self.host.advance(Stage::Evacuated);
        }
        Ok(())
    }

    async fn replace_own_replicas(&mut self) -> Outcome {
        let member = self.me;
        self.host.catch_up().await?;
        let extents = self.own_extents();
        self.change_each(&extents, |extent| ReplicaOp::Retire { extent, member }).await?;
        // The failures are ignored, because lost pages stay lost wherever their extent goes.
        self.repair(&extents).await?;
        let remaining = self.own_extents();
        let is_needed = |extent: &FileExtent| self.own_state(*extent) == Some(ReplicaState::Retiring);
        if self.shortage() == ReplicationError::Full && remaining.iter().any(is_needed) {
            return Err(ReplicationError::Full);
        }
        // Every other member already has these extents.
        self.change_each(&remaining, |extent| ReplicaOp::Remove { extent, member }).await
    }

    /// Returns the extents of which this node is a replica.
    fn own_extents(&self) -> Vec<FileExtent> {
        self.find_extents(0..=Inode::MAX, |replicas, _| {
            replicas.iter().any(|replica| replica.member == self.me)
        })
    }

    /// Commits an operation for each extent. `op` gets the extent's index.
    async fn change_each(&self, extents: &[FileExtent], op: impl Fn(u32) -> ReplicaOp) -> Outcome {
        let change = |extent: &FileExtent| ReplicaChange { inode: extent.inode, op: op(extent.index) };
        let changes: Vec<_> = extents.iter().map(change).collect();
        self.commit(&changes).await?;
        Ok(())
    }
}
