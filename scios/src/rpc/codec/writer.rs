//! The message encoder.

use super::serde::take_exceeded_limit;
use super::{EncodeError, HEADER_BYTES};

/// Appends postcard values and fixed-width fields to a buffer.
#[derive(Debug)]
pub struct Writer {
    /// Starts with headroom for the frame header, so the frame can be sent without a copy.
    bytes: Vec<u8>,
    first_error: Option<EncodeError>,
}

impl Default for Writer {
    fn default() -> Self {
        Self { bytes: vec![0; HEADER_BYTES], first_error: None }
    }
}

macro_rules! put {
    ($($name:ident),*) => {$(
        #[inline]
        pub fn $name(&mut self, value: $name) {
            self.bytes.extend_from_slice(&value.to_le_bytes());
        }
    )*};
}

impl Writer {
    pub fn new() -> Self {
        Self::default()
    }

    /// Resets the writer, keeping its allocation.
    pub fn clear(&mut self) {
        self.bytes.truncate(HEADER_BYTES);
        self.first_error = None;
    }

    /// Returns the encoded message, or the error of the first field that exceeded its limit.
    pub fn finish(&self) -> Result<&[u8], EncodeError> {
        match self.first_error {
            None => Ok(self.payload()),
            Some(first_error) => Err(first_error),
        }
    }

    pub fn len(&self) -> usize {
        self.bytes.len() - HEADER_BYTES
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the frame header followed by the message.
    pub fn frame(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the message without the header, ignoring encoding errors.
    pub(in crate::rpc) fn payload(&self) -> &[u8] {
        self.bytes.get(HEADER_BYTES..).unwrap_or_default()
    }

    pub(in crate::rpc) fn set_header(&mut self, header: [u8; HEADER_BYTES]) {
        if let Some(headroom) = self.bytes.first_chunk_mut() {
            *headroom = header;
        }
    }

    pub(in crate::rpc) fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Appends a value in postcard format. [`Writer::finish`] reports a field that exceeds its limit.
    pub fn serialize<T: serde::Serialize + ?Sized>(&mut self, value: &T) {
        if postcard::to_extend(value, &mut self.bytes).is_err() {
            let unsupported = EncodeError { what: "unserializable value", length: self.len(), max: 0 };
            self.first_error.get_or_insert(take_exceeded_limit().unwrap_or(unsupported));
        }
    }

    put!(u8, u16, u32, u64);

    pub fn bool(&mut self, value: bool) {
        self.u8(u8::from(value));
    }

    /// Appends bytes without a length prefix.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Appends a length-prefixed list. Each item must encode to at least one byte.
    pub fn list<T>(
        &mut self,
        what: &'static str,
        items: &[T],
        max: usize,
        mut put: impl FnMut(&mut Self, &T),
    ) {
        if self.length(what, items.len(), max) {
            for item in items {
                put(self, item);
            }
        }
    }

    /// Appends a 32-bit length. Records an error and returns false if it exceeds `max`.
    fn length(&mut self, what: &'static str, length: usize, max: usize) -> bool {
        match u32::try_from(length) {
            Ok(short) if length <= max => {
                self.u32(short);
                true
            }
            _ => {
                self.first_error.get_or_insert(EncodeError { what, length, max });
                false
            }
        }
    }
}
