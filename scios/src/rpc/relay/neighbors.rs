//! The main connections over which the frames of tunnels travel, and a node's duty as their relay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::wire::{Header, Kind};
use crate::NodeId;
use crate::limits::TUNNEL_BACKLOG_BYTES_MAX;
use crate::verbs::SendError;

/// The peers to which this node has a direct main connection.
#[derive(Debug, Default)]
pub(super) struct Neighbors(BTreeMap<NodeId, Neighbor>);

#[derive(Debug, Default)]
struct Neighbor {
    backlog: VecDeque<Vec<u8>>,
    backlog_bytes: usize,
    /// A frame was dropped, so no later one may be sent on this connection.
    is_broken: bool,
    /// The neighbors that may have a tunnel to this one through this node.
    partners: BTreeSet<NodeId>,
}

impl Neighbors {
    pub(super) fn contains(&self, peer: NodeId) -> bool {
        self.0.contains_key(&peer)
    }

    pub(super) fn insert(&mut self, peer: NodeId) {
        self.0.insert(peer, Neighbor::default());
    }

    /// Forgets a neighbor, and tells the other ends of its tunnels.
    pub(super) fn remove(&mut self, peer: NodeId) {
        for partner in self.0.remove(&peer).unwrap_or_default().partners {
            if let Some(neighbor) = self.0.get_mut(&partner) {
                neighbor.partners.remove(&peer);
            }
            self.report_lost(peer, partner);
        }
    }

    fn report_lost(&mut self, from: NodeId, to: NodeId) {
        self.queue(to, Header { from, to, lane: 0, serial: 0, kind: Kind::Lost }.encode(&[]));
    }

    /// Passes on a frame between two other nodes.
    pub(super) fn forward(&mut self, Header { from, to, kind, .. }: Header, frame: &[u8]) {
        if !self.contains(to) {
            // `Close` is also the answer to `Lost`.
            if kind != Kind::Close {
                self.report_lost(to, from);
            }
            return;
        }
        for (end, partner) in [(from, to), (to, from)] {
            if let Some(neighbor) = self.0.get_mut(&end) {
                neighbor.partners.insert(partner);
            }
        }
        self.queue(to, frame.to_vec());
    }

    /// Queues a frame. It is dropped only together with the connection, which ends its tunnel.
    pub(super) fn queue(&mut self, to: NodeId, frame: Vec<u8>) {
        let Some(neighbor) = self.0.get_mut(&to) else { return };
        neighbor.is_broken |= neighbor.backlog_bytes + frame.len() > TUNNEL_BACKLOG_BYTES_MAX;
        if !neighbor.is_broken {
            neighbor.backlog_bytes += frame.len();
            neighbor.backlog.push_back(frame);
        }
    }

    /// Passes the queued frames of each neighbor to `send`, until that fails.
    pub(super) fn flush(&mut self, send: impl Fn(NodeId, &[u8]) -> Result<(), SendError>) {
        for (peer, neighbor) in &mut self.0 {
            while let Some(frame) = neighbor.backlog.pop_front_if(|frame| send(*peer, frame).is_ok()) {
                neighbor.backlog_bytes -= frame.len();
            }
        }
    }

    /// Iterates over the neighbors whose backlog has overflowed. The driver must disconnect them.
    pub(super) fn broken(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(|(_, neighbor)| neighbor.is_broken).map(|(peer, _)| *peer)
    }
}
