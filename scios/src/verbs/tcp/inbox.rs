//! A connection's receive buffer and incremental frame decoder. The buffer has a fixed size, and the decoder
//! does no I/O so that it can be fuzzed.

use super::frame::{FrameError, Header, LEAD_BYTES};
use crate::limits::{MESSAGE_BYTES_MAX, PAGE_BYTES, RECEIVE_BUFFER_BYTES};

/// The largest unit that must be buffered contiguously: a header plus a message or the head of a `Place`.
const WHOLE_BYTES_MAX: usize = super::frame::HEADER_BYTES_MAX + MESSAGE_BYTES_MAX;
const _: () = assert!(RECEIVE_BUFFER_BYTES >= 2 * WHOLE_BYTES_MAX);

/// An item produced by the decoder.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    Message(&'a [u8]),
    /// The start of a frame whose payload follows as `Payload` items. `head` is the message of a `Place`.
    Begin {
        header: Header,
        head: &'a [u8],
        payload_bytes: usize,
    },
    /// A frame without payload.
    Control(Header),
    /// The next chunk of the current payload.
    Payload(&'a [u8]),
}

pub struct Inbox {
    buffer: Box<[u8]>,
    /// The offset at which data starts when the buffer is reset or compacted.
    first: usize,
    start: usize,
    end: usize,
    /// Unconsumed payload bytes of the current frame.
    payload_left: usize,
}

impl std::fmt::Debug for Inbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inbox")
            .field("waiting", &(self.end - self.start))
            .field("payload_left", &self.payload_left)
            .finish_non_exhaustive()
    }
}

impl Default for Inbox {
    fn default() -> Self {
        // Zeroed allocations are faulted in lazily, so unused parts of the buffer cost no memory.
        let buffer: Box<[u8]> = vec![0; RECEIVE_BUFFER_BYTES + PAGE_BYTES].into();
        // Choose the start so that page data lands page-aligned, which lets the kernel copy it faster.
        let first = (buffer.as_ptr().addr() + LEAD_BYTES).wrapping_neg() % PAGE_BYTES;
        Self { buffer, first, start: first, end: first, payload_left: 0 }
    }
}

impl Inbox {
    /// Returns the free space to receive into. Never empty if `next_frame` was called until it returned
    /// `None`.
    pub fn spare(&mut self) -> &mut [u8] {
        if self.start == self.end {
            self.start = self.first;
            self.end = self.first;
        } else if self.buffer.len() - self.end < WHOLE_BYTES_MAX {
            self.buffer.copy_within(self.start..self.end, self.first);
            self.end -= self.start - self.first;
            self.start = self.first;
        }
        self.buffer.get_mut(self.end..).unwrap_or_default()
    }

    /// Commits `bytes` bytes written to `spare`.
    pub fn filled(&mut self, bytes: usize) {
        self.end = (self.end + bytes).min(self.buffer.len());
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

    /// Returns the number of payload bytes that remain in the current frame.
    pub fn payload_left(&self) -> usize {
        self.payload_left
    }

    /// Returns true if no data is buffered.
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Accounts for payload that was received directly into its destination. The buffer must be empty.
    pub fn payload_received(&mut self, bytes: usize) {
        self.payload_left = self.payload_left.saturating_sub(bytes);
    }

    /// Decodes the next frame or payload chunk. Returns `None` if more data is needed.
    pub fn next_frame(&mut self) -> Result<Option<Frame<'_>>, FrameError> {
        if self.payload_left > 0 {
            return Ok(self.next_payload());
        }
        let waiting = self.buffer.get(self.start..self.end).unwrap_or_default();
        let Some((header, header_bytes)) = Header::decode(waiting)? else { return Ok(None) };
        let whole_bytes = match header {
            Header::Message { bytes } => bytes as usize,
            Header::Place { head_bytes, .. } => head_bytes as usize,
            _ => 0,
        };
        let Some(whole) = waiting.get(header_bytes..header_bytes + whole_bytes) else { return Ok(None) };
        self.start += header_bytes + whole_bytes;
        Ok(Some(match header {
            Header::Message { .. } => Frame::Message(whole),
            Header::Write { .. } | Header::WriteImm { .. } | Header::Place { .. } | Header::Data { .. } => {
                self.payload_left = header.body_bytes() - whole_bytes;
                Frame::Begin { header, head: whole, payload_bytes: self.payload_left }
            }
            _ => Frame::Control(header),
        }))
    }

    fn next_payload(&mut self) -> Option<Frame<'_>> {
        let taken = self.payload_left.min(self.end - self.start);
        if taken == 0 {
            return None;
        }
        let from = self.start;
        self.start += taken;
        self.payload_left -= taken;
        self.buffer.get(from..from + taken).map(Frame::Payload)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verbs::tcp::frame::Target;

    #[test]
    fn decoding_is_independent_of_fragmentation() {
        let target = Target { key: 1, at: 2 };
        let mut stream = Vec::new();
        stream.extend_from_slice(Header::Message { bytes: 5 }.encode().bytes());
        stream.extend_from_slice(b"hello");
        stream.extend_from_slice(Header::Place { head_bytes: 4, target, bytes: 6 }.encode().bytes());
        stream.extend_from_slice(b"headplaced");
        stream.extend_from_slice(Header::Ping.encode().bytes());
        for piece in 1..stream.len() {
            let mut inbox = Inbox::default();
            let mut seen = Vec::new();
            let mut placed = Vec::new();
            for bytes in stream.chunks(piece) {
                assert_eq!(inbox.put(bytes), bytes.len());
                while let Some(frame) = inbox.next_frame().unwrap() {
                    match frame {
                        Frame::Message(bytes) => seen.push(format!("message {}", bytes.len())),
                        Frame::Begin { head, payload_bytes, .. } => {
                            seen.push(format!("place {} {payload_bytes}", String::from_utf8_lossy(head)));
                        }
                        Frame::Control(header) => seen.push(format!("{header:?}")),
                        Frame::Payload(bytes) => placed.extend_from_slice(bytes),
                    }
                }
            }
            assert_eq!(seen, ["message 5", "place head 6", "Ping"], "pieces of {piece}");
            assert_eq!(placed, b"placed");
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
