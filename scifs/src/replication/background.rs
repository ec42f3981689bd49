//! The rounds of the background tasks, which flush, save and repair all files.

use super::host::CutHost;
use super::job::{Failures, Job};
use super::limits::{FLUSH_BATCH_PAGES, REPAIR_EXTENTS_MAX, REPAIR_PAUSE};
use super::wire::ReplicationError;
use crate::namespace::replicas::{Replica, ReplicaState};
use crate::namespace::{Inode, Namespace};
use crate::procedure::mutant;

impl<H: CutHost> Job<'_, H> {
    /// Flushes the files that no other job is flushing.
    pub async fn flush_all(&mut self) -> Result<Failures, ReplicationError> {
        let mut failures = Failures::new();
        let mut batch = Vec::new();
        let mut pages = 0;
        for file in self.host.dirty_files() {
            if !batch.is_empty() && pages + file.pages >= FLUSH_BATCH_PAGES {
                failures.extend(self.flush(&batch, false).await?);
                batch.clear();
                pages = 0;
            }
            batch.push(file.inode);
            // A clean file counts too, which bounds the number of files in a batch.
            pages += file.pages.max(1);
        }
        if !batch.is_empty() {
            failures.extend(self.flush(&batch, false).await?);
        }
        Ok(failures)
    }

    /// Takes cuts of the written files. `previous_round` is the log index at which the last call ended.
    pub async fn save_all(&mut self, previous_round: &mut u64) -> Failures {
        // A cut pauses all writers of its file, so they must not each take one per interval.
        let failures = self.save_written_files(*previous_round, false).await;
        *previous_round = self.read(Namespace::applied);
        failures
    }

    /// Restores and repairs files, if this node is the oldest contributor.
    pub async fn repair_all(&mut self) -> Result<Failures, ReplicationError> {
        self.release_stale_claims().await?;
        let contributors = self.contributors()?;
        if contributors.iter().min() != Some(&self.me) {
            return Ok(Failures::new());
        }
        // This comes first, because programs are waiting for it, and it replaces all replicas of these files.
        let mut failures = self.restore_all(true).await;
        let resyncing: Vec<_> = self.read(|namespace| namespace.replicas().resyncing_files().collect());
        for inodes in resyncing.chunks(REPAIR_EXTENTS_MAX) {
            failures.extend(self.resync(inodes).await?);
        }
        let can_improve = |replicas: &[Replica], wanted: usize| {
            let count = |state| replicas.iter().filter(|replica| replica.state == state).count();
            count(ReplicaState::Complete) < wanted
                && (replicas.len() < contributors.len() || count(ReplicaState::Joining) > 0)
        };
        failures.extend(self.repair(&self.find_extents(0..=Inode::MAX, can_improve)).await?);
        failures.extend(self.save_idle_files().await);
        if self.has_met_leaving_member() && !mutant!(self.host, KeepPagesAfterEvacuation) {
            // Removing that member's replicas has requested another repair, which would choose it again.
            self.host.sleep(REPAIR_PAUSE).await;
        }
        Ok(failures)
    }

    pub(super) fn contributors(&self) -> Result<Vec<u32>, ReplicationError> {
        Ok(self
            .host
            .members()?
            .iter()
            .filter(|member| !member.is_client)
            .map(|member| member.number)
            .collect())
    }
}
