//! The message decoder.

use super::DecodeError;
use super::serde::take_exceeded_limit;

/// A cursor that decodes postcard values and fixed-width fields from untrusted input.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    left: &'a [u8],
    total: usize,
}

macro_rules! get {
    ($($name:ident),*) => {$(
        #[inline]
        pub fn $name(&mut self) -> Result<$name, DecodeError> {
            self.array().map($name::from_le_bytes)
        }
    )*};
}

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { left: bytes, total: bytes.len() }
    }

    /// Consumes all remaining input.
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.left)
    }

    /// Consumes all remaining input as a body of at most `max` bytes.
    pub fn body(&mut self, max: usize) -> Result<&'a [u8], DecodeError> {
        if self.left.len() > max {
            return Err(DecodeError::Trailing { bytes: self.left.len(), max });
        }
        Ok(self.rest())
    }

    /// Fails if any input remains.
    pub fn end(&self) -> Result<(), DecodeError> {
        match self.left.len() {
            0 => Ok(()),
            bytes => Err(DecodeError::Trailing { bytes, max: 0 }),
        }
    }

    /// Reads a value in postcard format.
    pub fn deserialize<T: serde::Deserialize<'a>>(&mut self) -> Result<T, DecodeError> {
        let (value, left) =
            postcard::take_from_bytes(self.left).map_err(|error| match take_exceeded_limit() {
                Some(super::EncodeError { what, length, max }) => DecodeError::TooLong { what, length, max },
                None => DecodeError::Malformed(error),
            })?;
        self.left = left;
        Ok(value)
    }

    get!(u8, u16, u32, u64);

    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::Invalid { what: "boolean", value: u64::from(other) }),
        }
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        match self.left.split_first_chunk::<N>() {
            Some((array, left)) => {
                self.left = left;
                Ok(*array)
            }
            None => Err(self.truncated(N)),
        }
    }

    /// Borrows the next `bytes` bytes.
    #[inline]
    pub fn raw(&mut self, bytes: usize) -> Result<&'a [u8], DecodeError> {
        match self.left.split_at_checked(bytes) {
            Some((taken, left)) => {
                self.left = left;
                Ok(taken)
            }
            None => Err(self.truncated(bytes)),
        }
    }

    /// Borrows a length-prefixed UTF-8 string.
    pub fn text(&mut self, what: &'static str, max_bytes: usize) -> Result<&'a str, DecodeError> {
        let length = self.length(what, max_bytes)?;
        std::str::from_utf8(self.raw(length)?).map_err(|_| DecodeError::Text { what })
    }

    /// Reads a length-prefixed list. The allocation is bounded by the remaining input.
    pub fn list<T>(
        &mut self,
        what: &'static str,
        max: usize,
        mut get: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let length = self.length(what, max)?;
        if length > self.left.len() {
            return Err(self.truncated(length));
        }
        let mut items = Vec::with_capacity(length);
        for _ in 0..length {
            items.push(get(self)?);
        }
        Ok(items)
    }

    fn length(&mut self, what: &'static str, max: usize) -> Result<usize, DecodeError> {
        let length = self.u32()? as usize;
        if length > max {
            return Err(DecodeError::TooLong { what, length, max });
        }
        Ok(length)
    }

    #[cold]
    fn truncated(&self, needed: usize) -> DecodeError {
        DecodeError::Truncated { at: self.total - self.left.len(), needed, left: self.left.len() }
    }
}
