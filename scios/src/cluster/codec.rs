//! postcard helpers for log entries, snapshots and bulk byte fields.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::rpc::codec::{Bounded, DecodeError, EncodeError, Length, Reader, Writer};

pub(super) fn to_bytes(value: &impl Serialize) -> Result<Vec<u8>, EncodeError> {
    let mut writer = Writer::new();
    writer.serialize(value);
    writer.finish().map(<[u8]>::to_vec)
}

/// Decodes a value and rejects trailing bytes.
pub(super) fn from_bytes<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    let mut reader = Reader::new(bytes);
    let value = reader.deserialize()?;
    reader.end()?;
    Ok(value)
}

/// Like [`Bounded`], for `Vec<u8>` and `&[u8]`. Copies or borrows the data in one piece instead of visiting
/// each byte, which matters for snapshots.
pub(super) struct BoundedBytes<const MAX: usize>;

impl<const MAX: usize> BoundedBytes<MAX> {
    pub(super) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        Bounded::<MAX>::serialize(&Bytes(bytes), to)
    }

    pub(super) fn deserialize<'de, T: From<&'de [u8]>, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
        let bytes = <&[u8]>::deserialize(from)?;
        if bytes.len() > MAX {
            return Err(de::Error::invalid_length(bytes.len(), &"fewer bytes"));
        }
        Ok(bytes.into())
    }
}

struct Bytes<'a>(&'a [u8]);

impl Length for Bytes<'_> {
    const WHAT: &'static str = "byte string";
    fn length(&self) -> usize {
        self.0.len()
    }
}

impl Serialize for Bytes<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(self.0)
    }
}
