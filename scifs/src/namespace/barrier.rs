//! The requester side of a barrier, which waits until a change has taken effect on all other members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, unbounded};
use scios::NodeId;
use scios::rpc::CallError;

use super::attr::{Inode, ROOT};
use super::client::NamespaceClient;
use super::error::NamespaceError;
use super::wire::{Barrier, BarrierAck};

const OPERATION: &str = "wait for all members to apply a change";

/// The interval at which the membership is rechecked and failed calls are retried.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

type PeerReply = (NodeId, Result<BarrierAck, CallError>);

impl NamespaceClient {
    /// Blocks until every other member has applied the log up to `index` and completed that entry's events,
    /// or has left the cluster.
    ///
    /// Does not wait for this node's own events, because they may need locks that the caller holds.
    pub fn barrier(&self, index: u64) -> Result<(), NamespaceError> {
        // The inode is a placeholder, since the result is discarded.
        self.barrier_for_file(index, ROOT).map(drop)
    }

    /// Returns whether another member has `inode` open. Blocks.
    pub fn is_open_elsewhere(&self, inode: Inode) -> Result<bool, NamespaceError> {
        self.barrier_for_file(0, inode)
    }

    /// Runs a barrier and returns whether another member has `inode` open, or is opening it based on its
    /// state before `index`.
    pub fn barrier_for_file(&self, index: u64, inode: Inode) -> Result<bool, NamespaceError> {
        let started = Instant::now();
        let deadline = started + self.timeout;
        let (sender, receiver) = unbounded();
        let local_id = self.rpc().fabric().id();
        let view = self.cluster(OPERATION)?.view();
        let mut pending: BTreeSet<NodeId> =
            view.members().map(|member| member.id).filter(|id| *id != local_id).collect();
        let mut failed = BTreeMap::new();
        let (request, mut is_open) = (Barrier { index, inode }, false);
        pending.iter().for_each(|id| self.send_barrier(*id, request, deadline, &sender));
        while !pending.is_empty() {
            match receiver.recv_timeout(POLL_INTERVAL) {
                Ok((id, Ok(ack))) => {
                    is_open |= ack.is_open;
                    pending.remove(&id);
                    continue;
                }
                Ok((id, Err(error))) => {
                    failed.insert(id, (Instant::now(), error));
                }
                Err(_) => {}
            }
            let view = self.cluster(OPERATION)?.view();
            pending.retain(|id| view.contains(*id));
            if Instant::now() >= deadline && !pending.is_empty() {
                let error = format!("{} members have not replied", pending.len());
                let waited_ms = started.elapsed().as_millis() as u64;
                return Err(NamespaceError::Timeout { operation: OPERATION, waited_ms, error });
            }
            for (id, (_, error)) in failed.extract_if(.., |_, (since, _)| since.elapsed() >= POLL_INTERVAL) {
                if pending.contains(&id) {
                    self.reconnect(id, &error);
                    self.send_barrier(id, request, deadline, &sender);
                }
            }
        }
        Ok(is_open)
    }

    fn send_barrier(&self, peer: NodeId, request: Barrier, deadline: Instant, sender: &Sender<PeerReply>) {
        let sender = sender.clone();
        let left = deadline.saturating_duration_since(Instant::now());
        self.rpc().call(peer, &request, &[], left, move |reply| {
            // The receiver is gone if the barrier has already returned.
            let _ = sender.send((peer, reply.map(|reply| reply.message)));
        });
    }
}
