//! Node lifecycle and fault injection: start, stop, crash, pause and network partitions.

use std::sync::Arc;

use super::closing::CloseKind;
use super::conn::{ConnId, FRAME_BYTES, Frame, Side, State};
use super::net::Net;
use super::node::NodeState;
use super::queue::SimEvent;
use crate::Nanos;
use crate::verbs::{DownReason, FabricError, Handler};

impl Net {
    pub(super) fn start(&mut self, node: usize, handler: Arc<dyn Handler>) -> Result<(), FabricError> {
        let first_tick = self.random.up_to(self.config.tick_ms * 1_000_000);
        let Some(this) = self.nodes.get_mut(node).filter(|node| node.state == NodeState::New) else {
            return Err(FabricError::Stopped);
        };
        this.state = NodeState::Running;
        this.handler = Some(handler);
        this.running.store(true, std::sync::atomic::Ordering::Relaxed);
        self.queue.schedule(Nanos(self.now.0 + first_tick), SimEvent::Tick { node });
        self.unblock();
        Ok(())
    }

    /// Stops a node gracefully, notifying its peers.
    pub(super) fn stop(&mut self, node: usize) -> Option<Arc<dyn Handler>> {
        for (conn, side) in self.sides_of(node) {
            self.begin_close(conn, side, DownReason::Closed, CloseKind::Close(DownReason::Closed));
            self.close_silently(conn, side);
        }
        self.terminate_node(node, NodeState::Exited)
    }

    /// Crashes a node, dropping a random suffix of the frames it has in flight.
    pub(super) fn crash(&mut self, node: usize) -> Option<Arc<dyn Handler>> {
        let resets = self.config.crash_resets;
        for (conn, side) in self.sides_of(node) {
            let kept = self.random.any();
            if let Some(endpoint) = self.endpoint_mut(conn, side) {
                let frames = &mut endpoint.outgoing.frames;
                frames.truncate((kept % (frames.len() as u64 + 1)) as usize);
            }
            self.close_silently(conn, side);
            if resets {
                self.reset(conn, side);
            }
        }
        self.terminate_node(node, if resets { NodeState::Exited } else { NodeState::HostDown })
    }

    fn terminate_node(&mut self, node: usize, state: NodeState) -> Option<Arc<dyn Handler>> {
        let handler = self.nodes.get_mut(node).and_then(|node| node.terminate(state));
        self.update_all_liveness();
        for conn in 0..self.conns.len() {
            self.remove_if_closed(conn);
        }
        handler
    }

    /// Closes one side without delivering any events.
    fn close_silently(&mut self, conn: ConnId, side: Side) {
        if let Some(endpoint) = self.endpoint_mut(conn, side) {
            endpoint.state = State::Closed;
        }
    }

    fn reset(&mut self, conn: ConnId, side: Side) {
        let reason = DownReason::Lost("connection reset by peer".into());
        self.transmit(conn, side, FRAME_BYTES, Frame::Close(reason));
    }

    fn sides_of(&self, node: usize) -> Vec<(ConnId, Side)> {
        let side = |(conn, slot): (ConnId, &Option<Box<super::conn::Conn>>)| {
            let connection = slot.as_ref()?;
            let side = connection.side_of(node)?;
            (connection.endpoint(side).state != State::Closed).then_some((conn, side))
        };
        self.conns.iter().enumerate().filter_map(side).collect()
    }

    /// Models a host reboot, which resets the connections of the node that ran there.
    pub(super) fn reboot_host(&mut self, failed_node: usize) {
        if let Some(node) = self.nodes.get_mut(failed_node).filter(|node| node.state == NodeState::HostDown) {
            node.state = NodeState::Exited;
        }
        for conn in 0..self.conns.len() {
            let Some(side) = self.conn(conn).and_then(|c| c.side_of(failed_node)) else { continue };
            self.reset(conn, side);
        }
        self.unblock();
    }

    pub(super) fn pause(&mut self, node: usize) {
        if let Some(node) = self.nodes.get_mut(node).filter(|node| node.state == NodeState::Running) {
            node.paused = true;
        }
        self.update_all_liveness();
    }

    pub(super) fn resume(&mut self, node: usize) {
        let Some(node) = self.nodes.get_mut(node) else { return };
        node.paused = false;
        for event in std::mem::take(&mut node.deferred) {
            self.queue.schedule(self.now, event);
        }
        self.update_all_liveness();
        self.unblock();
    }

    pub(super) fn block(&mut self, from: &[usize], to: &[usize]) {
        for from in from {
            self.blocked.extend(to.iter().filter(|to| *to != from).map(|to| (*from, *to)));
        }
        self.update_all_liveness();
    }

    pub(super) fn open(&mut self, from: &[usize], to: &[usize]) {
        self.blocked.retain(|(f, t)| !(from.contains(f) && to.contains(t)));
        self.update_all_liveness();
        self.unblock();
    }

    pub(super) fn heal(&mut self) {
        self.blocked.clear();
        self.update_all_liveness();
        self.unblock();
    }

    pub(super) fn disconnect(&mut self, node: usize, peer: crate::NodeId) {
        let found = self.nodes.get(node).and_then(|node| node.peers.get(&peer)).copied();
        if let Some((conn, side)) = found {
            self.begin_close(conn, side, DownReason::Closed, CloseKind::Close(DownReason::Closed));
        }
    }
}
