//! Simulated messages: submission at the sender and dispatch at the receiver.

use super::call::OwnedEvent;
use super::conn::{ConnId, FRAME_BYTES, Frame, Side, State};
use super::net::Net;
use crate::NodeId;
use crate::limits::{GATHER_SLICES_MAX, MESSAGE_BYTES_MAX, SEND_QUEUE_BYTES_MAX};
use crate::memory::RegionSlice;
use crate::verbs::SendError;

impl Net {
    pub(super) fn send(
        &mut self,
        node: usize,
        peer: NodeId,
        head: &[u8],
        body: &[RegionSlice],
    ) -> Result<(), SendError> {
        let found = self.nodes.get(node).and_then(|node| node.peers.get(&peer));
        let (conn, side) = found.copied().ok_or(SendError::NotConnected(peer))?;
        if body.len() > GATHER_SLICES_MAX {
            return Err(SendError::TooManySlices);
        }
        let bytes = head.len() + body.iter().map(RegionSlice::bytes).sum::<usize>();
        if bytes > MESSAGE_BYTES_MAX {
            return Err(SendError::TooLong { bytes, max: MESSAGE_BYTES_MAX });
        }
        let endpoint = self.endpoint_mut(conn, side).ok_or(SendError::NotConnected(peer))?;
        if endpoint.queued_bytes + FRAME_BYTES + bytes > SEND_QUEUE_BYTES_MAX {
            endpoint.wants_writable = true;
            return Err(SendError::Full);
        }
        endpoint.queued_bytes += FRAME_BYTES + bytes;
        let mut message = head.to_vec();
        for slice in body.iter() {
            message.extend(slice.to_vec());
        }
        self.transmit(conn, side, FRAME_BYTES + bytes, Frame::Message(message));
        Ok(())
    }

    pub(super) fn dispatch(&mut self, conn: ConnId, side: Side, frame: Frame) {
        match frame {
            Frame::Hello => self.on_hello(conn),
            Frame::Accept => self.on_accept(conn),
            Frame::Confirm => self.on_confirm(conn),
            Frame::Reject(error) => self.on_reject(conn, error),
            Frame::Close(reason) => self.closed_by_peer(conn, side, reason),
            Frame::Message(bytes) => {
                let Some(connection) = self.conn(conn) else { return };
                let endpoint = connection.endpoint(side);
                let peer = connection.endpoint(side.other()).id;
                if endpoint.state == State::Up {
                    self.emit(endpoint.node, OwnedEvent::Message { peer, bytes });
                }
            }
        }
    }
}
