//! A connection's receive buffer and incremental frame decoder. The buffer has a fixed size, and the decoder
//! does no I/O so that it can be fuzzed.
//!
//! Records are decrypted in place. Each moves towards the front, to follow the plaintext before it:
//!
//! ```text
//! | consumed | plaintext | gap | records | free |
//!            start       end   sealed    received
//! ```

use super::frame::{Bye, FrameError, Header, LEAD_BYTES};
use crate::auth::{Opener, RECORD_BYTES_MAX, RecordError};
use crate::limits::{MESSAGE_BYTES_MAX, PAGE_BYTES, RECEIVE_BUFFER_BYTES};

/// The largest unit that must be buffered contiguously: a header plus a message.
const WHOLE_BYTES_MAX: usize = super::frame::HEADER_BYTES_MAX + MESSAGE_BYTES_MAX;
const _: () = assert!(RECEIVE_BUFFER_BYTES >= 2 * WHOLE_BYTES_MAX + RECORD_BYTES_MAX);

/// An item produced by the decoder.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    Message(&'a [u8]),
    Ping,
    Bye(Bye),
}

pub struct Inbox {
    buffer: Box<[u8]>,
    /// The offset at which data starts when the buffer is reset or compacted.
    first: usize,
    start: usize,
    end: usize,
    /// Without an opener, these two equal `end`.
    sealed: usize,
    received: usize,
    opener: Option<Opener>,
}

impl std::fmt::Debug for Inbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inbox").field("waiting", &(self.end - self.start)).finish_non_exhaustive()
    }
}

impl Default for Inbox {
    fn default() -> Self {
        Self::new(None)
    }
}

impl Inbox {
    pub(super) fn new(opener: Option<Opener>) -> Self {
        // Zeroed allocations are faulted in lazily, so unused parts of the buffer cost no memory.
        let buffer: Box<[u8]> = vec![0; RECEIVE_BUFFER_BYTES + PAGE_BYTES].into();
        // Choose the start so that page data lands page-aligned, which lets the kernel copy it faster.
        let first = (buffer.as_ptr().addr() + LEAD_BYTES).wrapping_neg() % PAGE_BYTES;
        Self { buffer, first, start: first, end: first, sealed: first, received: first, opener }
    }

    /// Returns the free space to receive into. Never empty if all complete records and frames were consumed.
    pub fn spare(&mut self) -> &mut [u8] {
        if self.is_empty() || self.buffer.len() - self.received < WHOLE_BYTES_MAX {
            let end = self.first + (self.end - self.start);
            self.buffer.copy_within(self.start..self.end, self.first);
            self.buffer.copy_within(self.sealed..self.received, end);
            self.received = end + (self.received - self.sealed);
            (self.start, self.end, self.sealed) = (self.first, end, end);
        }
        self.buffer.get_mut(self.received..).unwrap_or_default()
    }

    /// Commits `bytes` bytes written to `spare`.
    pub fn filled(&mut self, bytes: usize) {
        self.received = (self.received + bytes).min(self.buffer.len());
        if self.opener.is_none() {
            self.end = self.received;
            self.sealed = self.received;
        }
    }

    /// Decrypts the next record. Returns false if no complete record is buffered.
    pub(super) fn open_record(&mut self) -> Result<bool, RecordError> {
        let Some(opener) = &mut self.opener else { return Ok(false) };
        let records = self.buffer.get(self.sealed..self.received).unwrap_or_default();
        let Some(bytes) = Opener::record_bytes(records)?.filter(|bytes| *bytes <= records.len()) else {
            return Ok(false);
        };
        let up_to_record = self.buffer.get_mut(self.end..self.sealed + bytes).unwrap_or_default();
        self.end += opener.open(up_to_record, self.sealed - self.end)?.len();
        self.sealed += bytes;
        Ok(true)
    }

    /// Copies in as much of `bytes` as fits and returns the number of bytes copied.
    pub fn put(&mut self, bytes: &[u8]) -> usize {
        let spare = self.spare();
        let fits = spare.len().min(bytes.len());
        if let (Some(to), Some(from)) = (spare.get_mut(..fits), bytes.get(..fits)) {
            to.copy_from_slice(from);
        }
        self.filled(fits);
        fits
    }

    /// Returns true if no data is buffered.
    pub fn is_empty(&self) -> bool {
        self.start == self.end && self.sealed == self.received
    }

    /// Decodes the next frame. Returns `None` if more data is needed.
    pub fn next_frame(&mut self) -> Result<Option<Frame<'_>>, FrameError> {
        let waiting = self.buffer.get(self.start..self.end).unwrap_or_default();
        let Some((header, header_bytes)) = Header::decode(waiting)? else { return Ok(None) };
        let frame_bytes = header_bytes + header.body_bytes();
        let Some(body) = waiting.get(header_bytes..frame_bytes) else { return Ok(None) };
        self.start += frame_bytes;
        Ok(Some(match header {
            Header::Message { .. } => Frame::Message(body),
            Header::Ping => Frame::Ping,
            Header::Bye(reason) => Frame::Bye(reason),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_is_independent_of_fragmentation() {
        let mut stream = Vec::new();
        stream.extend_from_slice(Header::Message { bytes: 5 }.encode().bytes());
        stream.extend_from_slice(b"hello");
        stream.extend_from_slice(Header::Message { bytes: 3 }.encode_padded(7).bytes());
        stream.extend_from_slice(b"pad");
        stream.extend_from_slice(Header::Ping.encode().bytes());
        for piece in 1..stream.len() {
            let mut inbox = Inbox::default();
            let mut seen = Vec::new();
            for bytes in stream.chunks(piece) {
                assert_eq!(inbox.put(bytes), bytes.len());
                while let Some(frame) = inbox.next_frame().unwrap() {
                    seen.push(match frame {
                        Frame::Message(bytes) => String::from_utf8_lossy(bytes).into_owned(),
                        other => format!("{other:?}"),
                    });
                }
            }
            assert_eq!(seen, ["hello", "pad", "Ping"], "pieces of {piece}");
            assert!(inbox.is_empty());
        }
    }

    #[test]
    fn page_data_is_page_aligned_in_the_buffer() {
        let mut inbox = Inbox::default();
        for head_bytes in [LEAD_BYTES - 64, LEAD_BYTES - 8] {
            let header = Header::Message { bytes: (head_bytes + PAGE_BYTES) as u32 };
            let frame = header.encode_padded(LEAD_BYTES - 8 - head_bytes);
            for part in [frame.bytes(), &vec![1; head_bytes], &[2; PAGE_BYTES]] {
                assert_eq!(inbox.put(part), part.len());
            }
            let Ok(Some(Frame::Message(message))) = inbox.next_frame() else { panic!("no message") };
            let (_, page) = message.split_at(head_bytes);
            assert!(page == [2; PAGE_BYTES] && page.as_ptr().addr().is_multiple_of(PAGE_BYTES));
        }
    }

    #[test]
    fn encrypted_frames_survive_any_split_into_records_and_segments() {
        let sizes = [MESSAGE_BYTES_MAX, 1, 4096, MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX, 77].repeat(3);
        let message = |bytes: usize| (0..bytes).map(|i| (i % 251) as u8).collect::<Vec<u8>>();
        let frame = |bytes: &usize| {
            [Header::Message { bytes: *bytes as u32 }.encode().bytes(), &message(*bytes)].concat()
        };
        let plain: Vec<u8> = sizes.iter().flat_map(frame).collect();
        for (record, segment) in
            [(7, 100_003), (1000, 1), (50_001, 65_537), (plain.len(), 3001), (plain.len(), 1 << 20)]
        {
            let (mut sealer, opener) = crate::auth::record_layer();
            let stream: Vec<u8> = plain.chunks(record).flat_map(|part| sealer.seal(part).unwrap()).collect();
            let mut inbox = Inbox::new(Some(opener));
            let mut rest = stream.as_slice();
            let mut expected = sizes.iter();
            while !rest.is_empty() {
                let put = inbox.put(&rest[..rest.len().min(segment)]);
                assert!(put > 0, "buffer is full but yields no frame");
                rest = &rest[put..];
                while inbox.open_record().unwrap() {
                    while let Some(frame) = inbox.next_frame().unwrap() {
                        assert!(frame == Frame::Message(&message(*expected.next().unwrap())));
                    }
                }
            }
            assert!(expected.next().is_none() && inbox.is_empty(), "{record}, {segment}");
        }
    }

    #[test]
    fn a_maximum_size_frame_always_fits() {
        let mut inbox = Inbox::default();
        let bytes = vec![7; MESSAGE_BYTES_MAX];
        let mut stream = Vec::new();
        for _ in 0..9 {
            stream.extend_from_slice(Header::Message { bytes: bytes.len() as u32 }.encode().bytes());
            stream.extend_from_slice(&bytes);
        }
        let mut messages = 0;
        let mut rest = stream.as_slice();
        while !rest.is_empty() {
            let put = inbox.put(rest.get(..rest.len().min(50_001)).unwrap());
            assert!(put > 0, "buffer is full but yields no frame");
            rest = &rest[put..];
            while let Some(frame) = inbox.next_frame().unwrap() {
                assert_eq!(frame, Frame::Message(&bytes));
                messages += 1;
            }
        }
        assert_eq!(messages, 9);
    }
}
