//! The replica's side of replication: fetches pages, and keeps them for as long as it is their replica.

use super::host::{Host, Stage};
use super::job::Job;
use super::wire::{Fetch, FetchReply, PageRun, ReplicationError};
use crate::namespace::replicas::{FileExtent, ReplicaState};

impl<H: Host> Job<'_, H> {
    /// Serves a valid request.
    pub async fn serve_fetch(&self, Fetch { index, runs }: &Fetch) -> FetchReply {
        if let Err(error) = self.host.wait_for_index(*index).await {
            return FetchReply(vec![Err(error); runs.len()]);
        }
        let mut outcomes = vec![Ok(()); runs.len()];
        let mut positions = Vec::new();
        for (position, run) in runs.iter().enumerate() {
            match self.must_fetch(run) {
                Ok(true) => positions.push(position),
                Ok(false) => {}
                Err(error) => outcomes[position] = Err(error),
            }
        }
        let accepted: Vec<_> = positions.iter().map(|position| runs[*position]).collect();
        let fetched = self.host.fetch_pages(&accepted).await;
        debug_assert_eq!(fetched.len(), accepted.len());
        for (position, outcome) in positions.into_iter().zip(fetched) {
            outcomes[position] = outcome;
        }
        let stage = self.host.stage();
        for run in accepted {
            // The event that removed this replica may have preceded the arrival of the pages.
            if !self.read(|namespace| stage.must_keep(namespace, run.extent(), self.me)) {
                self.host.unkeep(run.inode, &(run.first..=run.last).collect());
            }
        }
        FetchReply(outcomes)
    }

    /// Returns false if the run is no longer this node's concern.
    fn must_fetch(&self, run: &PageRun) -> Result<bool, ReplicationError> {
        // Only a client asks for this, to write its changes back.
        let is_unreplicated = !self.is_replicated(run.inode);
        let state = self.own_state(run.extent());
        let stage = self.host.stage();
        match state {
            None if is_unreplicated && stage >= Stage::Leaving => Err(ReplicationError::Leaving),
            None => Ok(is_unreplicated),
            Some(_) if stage >= Stage::Closed => Err(ReplicationError::Leaving),
            Some(ReplicaState::Joining) if stage >= Stage::Leaving => Err(ReplicationError::Leaving),
            Some(_) => Ok(true),
        }
    }

    /// Returns this node's state as a replica of an extent.
    pub(super) fn own_state(&self, extent: FileExtent) -> Option<ReplicaState> {
        self.read(|namespace| {
            let replicas = namespace.replicas().of_extent(extent);
            replicas.iter().find(|replica| replica.member == self.me).map(|replica| replica.state)
        })
    }
}
