//! Queue for data that did not fit in the socket buffer. It consists of fixed-size chunks, so growing it
//! never moves queued data. Callers enforce the size limit.

use std::collections::VecDeque;

use super::link::Frames;
use crate::limits::SEND_QUEUE_BYTES_MAX;

/// Chunk size, and thus the maximum length of one `send` during a flush.
const CHUNK_BYTES: usize = 64 << 10;

/// Maximum empty chunks cached for reuse while the connection is active.
const SPARES_MAX: usize = SEND_QUEUE_BYTES_MAX / CHUNK_BYTES;

/// A buffer whose range `start..used` has not been sent yet.
#[derive(Debug)]
pub(super) struct Chunk {
    bytes: Box<[u8]>,
    start: usize,
    used: usize,
}

impl Chunk {
    pub(super) fn rest(&self) -> &[u8] {
        self.bytes.get(self.start..self.used).unwrap_or_default()
    }
}

#[derive(Debug, Default)]
pub(super) struct SendQueue {
    chunks: VecDeque<Chunk>,
    /// Total unsent bytes, including a chunk removed by `take_front`.
    bytes: usize,
    spares: Vec<Chunk>,
}

impl SendQueue {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Appends `frames`, omitting the first `skip` bytes, which have already been sent.
    pub(super) fn push_frames(&mut self, frames: Frames<'_>, skip: usize) {
        let mut offset = skip;
        let end = frames.bytes();
        while offset < end {
            let tail_space = self.tail_space();
            let bytes = tail_space.len().min(end - offset);
            frames.read_at(offset, &mut tail_space[..bytes]);
            self.commit(bytes);
            offset += bytes;
        }
    }

    /// Returns the free space in the last chunk, appending a new chunk if there is none.
    fn tail_space(&mut self) -> &mut [u8] {
        if self.chunks.back().is_none_or(|chunk| chunk.used == CHUNK_BYTES) {
            let fresh = || Chunk { bytes: vec![0; CHUNK_BYTES].into(), start: 0, used: 0 };
            let chunk = self.spares.pop().unwrap_or_else(fresh);
            self.chunks.push_back(chunk);
        }
        self.chunks.back_mut().and_then(|chunk| chunk.bytes.get_mut(chunk.used..)).unwrap_or_default()
    }

    fn commit(&mut self, bytes: usize) {
        self.bytes += bytes;
        if let Some(chunk) = self.chunks.back_mut() {
            chunk.used += bytes;
        }
    }

    /// Removes the first chunk for sending. Its bytes count as queued until `put_back`.
    pub(super) fn take_front(&mut self) -> Option<Chunk> {
        self.chunks.pop_front()
    }

    /// Consumes `sent` bytes of a chunk from `take_front` and requeues the remainder.
    pub(super) fn put_back(&mut self, mut chunk: Chunk, sent: usize) {
        self.bytes = self.bytes.saturating_sub(sent);
        chunk.start += sent;
        if chunk.start < chunk.used {
            self.chunks.push_front(chunk);
        } else if self.spares.len() < SPARES_MAX {
            self.spares.push(Chunk { start: 0, used: 0, ..chunk });
        }
    }

    /// Frees the cached chunks.
    pub(super) fn shrink(&mut self) {
        self.spares = Vec::new();
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Region;

    #[test]
    fn queue_yields_exactly_the_unsent_bytes() {
        let region = Region::new("test", 200_000).unwrap();
        let body: Vec<u8> = (0..200_000u32).map(|i| i as u8).collect();
        region.whole().write_from(&body).unwrap();
        let slices = [region.slice(0, 100_000).unwrap(), region.slice(100_000, 100_000).unwrap()];
        let whole = [b"header".as_slice(), b"head", &body, b"tail"].concat();
        for skip in [0, 3, 6, 8, 10, 11, 99_999, 100_011, 200_009, 200_010, 200_013, 200_014] {
            let mut queue = SendQueue::default();
            let frames = Frames { heads: [b"header", b"head"], body: &slices, tail: b"tail" };
            queue.push_frames(frames, skip);
            assert_eq!(queue.bytes(), whole.len() - skip);
            let mut out = Vec::new();
            while let Some(chunk) = queue.take_front() {
                assert!(!queue.is_empty());
                let some = chunk.rest().len().min(30_000);
                out.extend_from_slice(&chunk.rest()[..some]);
                queue.put_back(chunk, some);
            }
            assert!(out == whole[skip..], "skip {skip}");
            assert!(queue.is_empty());
        }
    }
}
