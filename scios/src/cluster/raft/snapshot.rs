//! Chunked transfer of snapshots that do not fit in one message.
//!
//! The sender keeps a small window of chunks in flight so that other traffic is not starved, and the receiver
//! acks each with a cumulative byte count. Connections are ordered, so a gap means that a send failed: the
//! receiver drops the later chunks and the sender retransmits from the last ack.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use crate::NodeId;
use crate::limits::{SNAPSHOT_PART_BYTES_MAX, SNAPSHOT_PARTS_IN_FLIGHT_MAX, STATE_BYTES_MAX};

/// A Raft message or snapshot chunk that is ready to send.
#[derive(Debug)]
pub(crate) enum Outgoing {
    Raft(Box<Message>),
    Chunk { offset: u64, bytes: Vec<u8> },
}

/// Outgoing snapshot transfers, by receiver.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSender(BTreeMap<NodeId, Transfer>);

#[derive(Debug)]
struct Transfer {
    message: Message,
    /// Bytes sent so far, of which `acked` have been acknowledged.
    sent: usize,
    acked: usize,
    /// A send failed, so the unacknowledged chunks must be retransmitted.
    stalled: bool,
}

impl SnapshotSender {
    /// Returns what to send now: the message itself, or the first chunks if it carries a large snapshot.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) -> Vec<Outgoing> {
        let large = message.snapshot.as_ref().is_some_and(|s| s.data.len() > SNAPSHOT_PART_BYTES_MAX);
        if !large {
            return vec![Outgoing::Raft(Box::new(message))];
        }
        let mut transfer = Transfer { message, sent: 0, acked: 0, stalled: false };
        let first = transfer.advance();
        self.0.insert(to, transfer);
        first
    }

    /// Handles a cumulative ack and returns what to send next.
    pub(crate) fn on_ack(&mut self, from: NodeId, bytes: u64) -> Vec<Outgoing> {
        let Some(transfer) = self.0.get_mut(&from) else { return Vec::new() };
        let Some(bytes) = usize::try_from(bytes).ok().filter(|bytes| *bytes <= transfer.sent) else {
            return Vec::new();
        };
        if bytes < transfer.acked {
            // The receiver discarded its buffer because another sender started a transfer.
            transfer.sent = bytes;
        } else if bytes == transfer.acked {
            return Vec::new();
        }
        transfer.acked = bytes;
        transfer.advance()
    }

    /// Records a failed send. Returns true if a transfer to this member is active and will be retried.
    pub(crate) fn stall(&mut self, to: NodeId) -> bool {
        self.0.get_mut(&to).is_some_and(|transfer| {
            transfer.stalled = true;
            true
        })
    }

    /// Restarts stalled transfers from their last ack.
    pub(crate) fn resume(&mut self) -> Vec<(NodeId, Outgoing)> {
        let stalled = self.0.iter_mut().filter(|(_, transfer)| transfer.stalled);
        let again = stalled.flat_map(|(to, transfer)| {
            transfer.sent = transfer.acked;
            transfer.stalled = false;
            transfer.advance().into_iter().map(|outgoing| (*to, outgoing))
        });
        again.collect()
    }

    /// Keeps only the transfers for which `wanted(receiver, snapshot_index)` holds.
    pub(crate) fn retain(&mut self, wanted: impl Fn(NodeId, u64) -> bool) {
        self.0.retain(|to, transfer| wanted(*to, transfer.message.get_snapshot().get_metadata().index));
    }

    pub(crate) fn cancel(&mut self, to: NodeId) {
        self.0.remove(&to);
    }
}

impl Transfer {
    /// Fills the window. Once all chunks are acked, returns the Raft message without its snapshot data.
    fn advance(&mut self) -> Vec<Outgoing> {
        let data = &self.message.get_snapshot().data;
        if self.acked == data.len() {
            let mut message = self.message.clone();
            message.mut_snapshot().data = Vec::new().into();
            return vec![Outgoing::Raft(Box::new(message))];
        }
        let end = data.len().min(self.acked + SNAPSHOT_PARTS_IN_FLIGHT_MAX * SNAPSHOT_PART_BYTES_MAX);
        let mut chunks = Vec::new();
        while self.sent < end {
            let chunk_end = end.min(self.sent + SNAPSHOT_PART_BYTES_MAX);
            let bytes = data.get(self.sent..chunk_end).unwrap_or_default().to_vec();
            chunks.push(Outgoing::Chunk { offset: self.sent as u64, bytes });
            self.sent = chunk_end;
        }
        chunks
    }
}

/// Reassembles one snapshot. There is only one leader, so the most recent sender wins.
#[derive(Debug, Default)]
pub(crate) struct SnapshotReceiver {
    from: Option<NodeId>,
    bytes: Vec<u8>,
}

impl SnapshotReceiver {
    /// Appends a chunk if it is the next in order. Returns the number of bytes held from this sender.
    pub(crate) fn on_chunk(&mut self, from: NodeId, offset: u64, bytes: &[u8]) -> u64 {
        if offset == 0 {
            self.from = Some(from);
            self.bytes.clear();
        }
        if self.from != Some(from) {
            return 0;
        }
        if offset == self.bytes.len() as u64 && self.bytes.len() + bytes.len() <= STATE_BYTES_MAX {
            self.bytes.extend_from_slice(bytes);
        }
        self.bytes.len() as u64
    }

    /// Moves the reassembled data into the snapshot message that follows the chunks.
    pub(crate) fn complete(&mut self, from: NodeId, message: &mut Message) {
        let chunked =
            message.get_msg_type() == MessageType::MsgSnapshot && message.get_snapshot().data.is_empty();
        if chunked && self.from == Some(from) {
            self.from = None;
            message.mut_snapshot().data = std::mem::take(&mut self.bytes).into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(raw: u64) -> NodeId {
        NodeId::new(raw).unwrap()
    }

    fn snapshot(bytes: usize) -> (Message, Vec<u8>) {
        let data: Vec<u8> = (0..bytes).map(|n| (n / 1000) as u8).collect();
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgSnapshot);
        message.mut_snapshot().data = data.clone().into();
        message.mut_snapshot().mut_metadata().index = 7;
        (message, data)
    }

    /// Runs a transfer, failing the sends that `lose` selects. Returns the received and the original data.
    fn deliver(bytes: usize, mut lose: impl FnMut(usize) -> bool) -> (Option<Vec<u8>>, Vec<u8>) {
        let (message, data) = snapshot(bytes);
        let mut sender = SnapshotSender::default();
        let mut chunks = SnapshotReceiver::default();
        let mut count = 0;
        let mut in_flight: std::collections::VecDeque<Outgoing> = sender.send(id(2), message).into();
        for _ in 0..10_000 {
            assert!(in_flight.len() <= SNAPSHOT_PARTS_IN_FLIGHT_MAX);
            let Some(outgoing) = in_flight.pop_front() else {
                in_flight.extend(sender.resume().into_iter().map(|(_, outgoing)| outgoing));
                if in_flight.is_empty() {
                    break;
                }
                continue;
            };
            count += 1;
            match outgoing {
                _ if lose(count) => assert!(sender.stall(id(2))),
                Outgoing::Chunk { offset, bytes } => {
                    let received = chunks.on_chunk(id(1), offset, &bytes);
                    in_flight.extend(sender.on_ack(id(2), received));
                }
                Outgoing::Raft(mut message) => {
                    chunks.complete(id(1), &mut message);
                    return (Some(message.get_snapshot().data.to_vec()), data);
                }
            }
        }
        (None, data)
    }

    #[test]
    fn snapshot_arrives_intact_within_the_window() {
        let chunk = SNAPSHOT_PART_BYTES_MAX;
        for bytes in [1, chunk, chunk + 1, 20 * chunk, 33 * chunk - 1] {
            let (arrived, data) = deliver(bytes, |_| false);
            assert!(arrived.as_ref() == Some(&data), "{bytes}");
        }
    }

    #[test]
    fn failed_chunks_are_retransmitted() {
        for seed in 0..5 {
            let mut random = crate::testing::Random::new(seed);
            let (arrived, data) = deliver(40 * SNAPSHOT_PART_BYTES_MAX, |_| random.below(3) == 0);
            assert!(arrived == Some(data), "seed {seed}");
        }
    }

    #[test]
    fn transfer_restarts_after_another_sender_interrupts_it() {
        let (message, _) = snapshot(20 * SNAPSHOT_PART_BYTES_MAX);
        let mut sender = SnapshotSender::default();
        let mut chunks = SnapshotReceiver::default();
        let first = sender.send(id(2), message);
        let Some(Outgoing::Chunk { offset: 0, bytes }) = first.first() else { panic!("{first:?}") };
        let received = chunks.on_chunk(id(1), 0, bytes);
        let second = sender.on_ack(id(2), received);
        assert!(!second.is_empty());
        chunks.on_chunk(id(3), 0, &[1]);
        let Some(Outgoing::Chunk { offset, bytes }) = first.get(1) else { panic!("{first:?}") };
        assert_eq!(chunks.on_chunk(id(1), *offset, bytes), 0);
        let again = sender.on_ack(id(2), 0);
        assert!(matches!(again.first(), Some(Outgoing::Chunk { offset: 0, .. })), "{}", again.len());
    }

    #[test]
    fn invalid_acks_are_ignored() {
        let (message, _) = snapshot(20 * SNAPSHOT_PART_BYTES_MAX);
        let mut sender = SnapshotSender::default();
        assert!(sender.on_ack(id(2), 5).is_empty());
        sender.send(id(2), message);
        assert!(sender.on_ack(id(2), u64::MAX).is_empty());
        assert!(sender.on_ack(id(2), 9 * SNAPSHOT_PART_BYTES_MAX as u64).is_empty(), "not sent yet");
        sender.retain(|to, index| (to, index) != (id(2), 7));
        assert!(!sender.stall(id(2)));
    }
}
