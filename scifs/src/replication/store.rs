//! The replica's side of replication: fetches pages, and keeps them for as long as it is their replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crossbeam_channel::bounded;
use roaring::RoaringBitmap;
use scios::WorkerPool;
use scios::metrics::Counter;

use super::cut::LocalClaims;
use super::limits::{FETCHES_MAX, QUEUED_REQUESTS_MAX};
use super::participant::Participant;
use super::wire::{Fetch, FetchReply, Outcome, PageRun, ReplicationError};
use crate::namespace::replicas::{FileExtent, ReplicaState};
use crate::namespace::{Inode, NamespaceClient, Query, QueryResult};
use crate::pager::{File, Pager, PagerError};

pub(super) struct Store {
    pub(super) pager: Arc<Pager>,
    pub(super) namespace: Arc<NamespaceClient>,
    pub(super) participant: Arc<Participant>,
    pub(super) local_claims: LocalClaims,
    /// The log index at which the previous round of background cuts ended.
    pub(super) background_cuts_index: AtomicU64,
    pub(super) fetched_pages: Counter,
    /// This node takes on no further extents.
    is_leaving: AtomicBool,
    /// This node has stopped serving requests, so it cannot fetch any page.
    is_closed: AtomicBool,
    /// This node is closed, and others have replaced all its replicas.
    is_evacuated: AtomicBool,
    pool: WorkerPool,
}

/// The result of fetching the run at `position` in a request.
struct FetchedRun {
    position: usize,
    file: Arc<File>,
    result: Result<(), PagerError>,
}

impl Store {
    pub(super) fn new(pager: &Arc<Pager>, namespace: &Arc<NamespaceClient>) -> Arc<Self> {
        Arc::new(Self {
            pager: Arc::clone(pager),
            namespace: Arc::clone(namespace),
            participant: Participant::new(pager, namespace),
            local_claims: LocalClaims::default(),
            background_cuts_index: AtomicU64::new(0),
            fetched_pages: Counter::default(),
            is_leaving: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            is_evacuated: AtomicBool::new(false),
            pool: WorkerPool::new("replica", FETCHES_MAX, QUEUED_REQUESTS_MAX),
        })
    }

    pub(super) fn begin_leaving(&self) {
        self.is_leaving.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::SeqCst)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Refuses all further fetches and local requests. Blocks.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.pager.lifecycle().stop_requests();
    }

    pub(super) fn on_evacuated(&self) {
        self.is_evacuated.store(true, Ordering::SeqCst);
    }

    /// Returns the pager's state of a file with its current layout, or `None` if it has been deleted.
    pub(super) fn file(&self, inode: Inode) -> Result<Option<Arc<File>>, PagerError> {
        let query = || match self.namespace.query_local_with_index(&Query::File { inode }) {
            Ok((index, QueryResult::File(info))) => Some((index, info)),
            _ => None,
        };
        if query().is_none() {
            return Ok(None);
        }
        // Events are ignored until the pager knows the file, so the first result may be outdated.
        let file = self.pager.file(inode)?;
        let Some((index, info)) = query() else {
            self.pager.delete_file(inode);
            return Ok(None);
        };
        self.pager.apply_info(&file, index, &info);
        Ok(Some(file))
    }

    /// Applies a file's number of replicas. If it has just become replicated, makes all further stores to it
    /// fault, and publishes the earlier ones. Blocks.
    pub(super) fn track_writes(&self, inode: Inode) {
        let resync = self.namespace.read(|namespace| namespace.replicas().resync(inode));
        // Without local state, the file has no writers here, and its first open applies the number.
        if self.pager.files().get(inode).is_none() {
            return;
        }
        let Ok(Some(_)) = self.file(inode) else { return };
        if resync.is_some_and(|resync| resync.is_initial) {
            self.pager.replicas().protect_file(inode);
            // This fails only at the end of the membership.
            let _ = self.pager.release_and_wait();
        }
    }

    pub(super) fn state_of(&self, extent: FileExtent, member: u32) -> Option<ReplicaState> {
        self.namespace.read(|namespace| {
            let replicas = namespace.replicas().of_extent(extent);
            replicas.iter().find(|replica| replica.member == member).map(|replica| replica.state)
        })
    }

    /// Returns whether this node must keep the pages of an extent as a replica.
    pub(super) fn must_keep(&self, extent: FileExtent, me: u32) -> bool {
        // For lack of other members, a repair may name an evacuated node again. It refuses every fetch, so
        // nobody relies on its pages, and keeping them would stall its handover.
        !self.is_evacuated.load(Ordering::SeqCst) && self.state_of(extent, me).is_some()
    }

    /// Stops keeping the flushed pages among `pages`, except where `me` is a replica.
    pub(super) fn unkeep(&self, file: &File, pages: &RoaringBitmap, me: u32) {
        let is_replica = |index| self.must_keep(FileExtent::new(file.inode(), index), me);
        self.pager.replicas().unkeep(file, pages, is_replica);
    }

    /// Serves a valid request on another thread. Drops `done` if too many are waiting.
    pub(super) fn submit(self: &Arc<Self>, fetch: Fetch, done: impl FnOnce(FetchReply) + Send + 'static) {
        let this = Arc::clone(self);
        let job = move || {
            let outcomes = match this.fetch(&fetch) {
                Ok(outcomes) => outcomes,
                Err(error) => vec![Err(error); fetch.runs.len()],
            };
            done(FetchReply(outcomes));
        };
        if let Err(error) = self.pool.execute(job) {
            tracing::debug!(%error, "rejected a request to fetch replicas");
        }
    }

    fn fetch(&self, Fetch { index, runs }: &Fetch) -> Result<Vec<Outcome>, ReplicationError> {
        self.namespace.wait_for_index(*index)?;
        let me = self.namespace.member().ok_or(ReplicationError::Unreachable)?;
        let mut outcomes = vec![Ok(()); runs.len()];
        let (sender, receiver) = bounded(runs.len());
        for (position, run) in runs.iter().enumerate() {
            match self.file_to_fetch(run, me) {
                Ok(Some(file)) => {
                    // This outcome remains if the pager drops the request.
                    outcomes[position] = Err(ReplicationError::Unreachable);
                    let sender = sender.clone();
                    let held = Arc::clone(&file);
                    let done = move |result| drop(sender.send(FetchedRun { position, file: held, result }));
                    self.pager.io().fetch_replicas(&file, run.first..=run.last, done);
                }
                Ok(None) => {}
                Err(error) => outcomes[position] = Err(error),
            }
        }
        drop(sender);
        for FetchedRun { position, file, result } in receiver {
            let run = &runs[position];
            outcomes[position] = match result {
                Ok(()) => {
                    self.fetched_pages.add(run.pages() as u64);
                    Ok(())
                }
                // A deleted file needs no replicas.
                Err(_) if file.is_deleted() => Ok(()),
                Err(error) => Err(error.into()),
            };
            // The event that removed this replica may have preceded the arrival of the pages.
            if !self.must_keep(run.extent(), me) {
                self.unkeep(&file, &(run.first..=run.last).collect(), me);
            }
        }
        Ok(outcomes)
    }

    /// Returns `None` if the run is no longer this node's concern.
    fn file_to_fetch(&self, run: &PageRun, me: u32) -> Result<Option<Arc<File>>, ReplicationError> {
        // Only a client asks for this, to write its changes back.
        let is_unreplicated = self.namespace.read(|namespace| namespace.replicas().wanted(run.inode) == 1);
        match self.state_of(run.extent(), me) {
            None if is_unreplicated && self.is_leaving() => Err(ReplicationError::Leaving),
            None if is_unreplicated => Ok(self.file(run.inode)?),
            None => Ok(None),
            Some(_) if self.is_closed() => Err(ReplicationError::Leaving),
            Some(ReplicaState::Joining) if self.is_leaving() => Err(ReplicationError::Leaving),
            Some(_) => Ok(self.file(run.inode)?),
        }
    }
}
