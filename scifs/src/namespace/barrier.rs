//! The requester side of a barrier, which waits until a change has taken effect on other members.

use std::time::{Duration, Instant};

use scios::cluster::Member;
use scios::rpc::{CallError, RetryPolicy};
use scios::{NodeId, WorkerPool};

use super::attr::{Inode, ROOT};
use super::client::NamespaceClient;
use super::error::NamespaceError;
use super::wire::Barrier;

const OPERATION: &str = "wait for all members to apply a change";

/// What the other members report about the file of a barrier.
#[derive(Clone, Copy, Debug)]
pub struct RemoteUse {
    /// One of them has the file open, or is opening it based on its state before the barrier's index.
    pub is_open: bool,
    /// On one of them, mappings do not reach the end that a truncation has set.
    pub has_short_mappings: bool,
}

impl NamespaceClient {
    /// Blocks until every other contributor has applied the log up to `index` and completed that entry's
    /// events, or has left the cluster.
    ///
    /// Does not wait for this node's own events, because they may need locks that the caller holds.
    pub fn barrier(&self, index: u64) -> Result<(), NamespaceError> {
        // The inode is a placeholder, since the result is discarded.
        self.run_barrier(Barrier { index, inode: ROOT }, |member| !member.is_client).map(drop)
    }

    /// Blocks until every client has replied or has left the cluster.
    pub fn wait_for_clients(&self) -> Result<(), NamespaceError> {
        self.run_barrier(Barrier { index: 0, inode: ROOT }, |member| member.is_client).map(drop)
    }

    /// Returns whether another member has `inode` open. The local replica must be up to date. Blocks.
    pub fn is_open_elsewhere(&self, inode: Inode) -> Result<bool, NamespaceError> {
        Ok(self.barrier_for_file(0, inode)?.is_open)
    }

    /// Runs a barrier that includes the clients which have declared `inode`.
    pub fn barrier_for_file(&self, index: u64, inode: Inode) -> Result<RemoteUse, NamespaceError> {
        // A declaration that the local replica lacks follows `index`, so its client applies that entry first.
        debug_assert!(self.read(|namespace| namespace.applied() >= index));
        let is_concerned =
            |member: &Member| self.read(|namespace| namespace.declared_by(member.number).contains(inode));
        self.run_barrier(Barrier { index, inode }, is_concerned)
    }

    fn run_barrier(
        &self,
        request: Barrier,
        includes: impl Fn(&Member) -> bool,
    ) -> Result<RemoteUse, NamespaceError> {
        let started = Instant::now();
        let local_id = self.rpc().fabric().id();
        let view = self.cluster(OPERATION)?.view();
        let others = view.members().filter(|member| member.id != local_id && includes(member));
        let others: Vec<NodeId> = others.map(|member| member.id).collect();
        let _aside = WorkerPool::step_aside();
        let acks = self.rpc().call_all(others.iter().copied(), &request, self.timeout, &WhileMember(self));
        if acks.len() < others.len() {
            // Members that have left are omitted, and so are all others once this node has left.
            self.cluster(OPERATION)?;
        }
        let silent = acks.values().filter(|ack| ack.is_none()).count();
        if silent > 0 {
            let error = format!("{silent} members have not replied");
            let waited_ms = started.elapsed().as_millis() as u64;
            return Err(NamespaceError::Timeout { operation: OPERATION, waited_ms, error });
        }
        Ok(RemoteUse {
            is_open: acks.values().flatten().any(|ack| ack.is_open),
            has_short_mappings: acks.values().flatten().any(|ack| ack.has_short_mappings),
        })
    }
}

/// Repeats a call for as long as its recipient is a member.
struct WhileMember<'a>(&'a NamespaceClient);

impl RetryPolicy for WhileMember<'_> {
    const DELAY: Duration = Duration::from_millis(10);

    fn should_retry(&self, peer: NodeId, error: &CallError) -> bool {
        if self.is_awaited(peer) {
            self.0.reconnect(peer, error);
        }
        true
    }

    fn is_awaited(&self, peer: NodeId) -> bool {
        self.0.cluster(OPERATION).is_ok_and(|cluster| cluster.view().contains(peer))
    }
}
