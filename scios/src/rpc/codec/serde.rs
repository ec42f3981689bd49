//! Length limits for message fields that are encoded with serde and postcard.

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use super::EncodeError;

thread_local! {
    /// The limit that failed the current call. postcard discards the text of custom errors.
    static EXCEEDED: Cell<Option<EncodeError>> = const { Cell::new(None) };
}

/// Returns the limit that made postcard fail, if that was the cause.
pub(super) fn take_exceeded_limit() -> Option<EncodeError> {
    EXCEEDED.take()
}

fn check(what: &'static str, length: usize, max: usize) -> Result<(), EncodeError> {
    if length <= max {
        return Ok(());
    }
    let error = EncodeError { what, length, max };
    EXCEEDED.set(Some(error));
    Err(error)
}

/// Limits a `Vec` to `MAX` items or a `String` to `MAX` bytes: `#[serde(with = "Bounded::<MAX>")]`.
///
/// Both the sender and the receiver enforce the limit; the receiver does so before it allocates.
#[derive(Debug)]
pub struct Bounded<const MAX: usize>;

impl<const MAX: usize> Bounded<MAX> {
    pub fn serialize<T: Length + Serialize + ?Sized, S: Serializer>(
        value: &T,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        check(T::WHAT, value.length(), MAX).map_err(ser::Error::custom)?;
        value.serialize(to)
    }

    pub fn deserialize<'de, T: DeserializeBounded<'de>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<T, D::Error> {
        T::deserialize_bounded(from, MAX)
    }
}

/// Like [`Bounded`], for `Vec<u8>` and `&[u8]`. Copies or borrows the data in one piece instead of visiting
/// each byte, which matters for snapshots and pages.
#[derive(Debug)]
pub struct BoundedBytes<const MAX: usize>;

impl<const MAX: usize> BoundedBytes<MAX> {
    pub fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        Bounded::<MAX>::serialize(&Bytes(bytes), to)
    }

    pub fn deserialize<'de, T: From<&'de [u8]>, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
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

/// A type that [`Bounded`] can serialize.
pub trait Length {
    /// The name of the type in errors.
    const WHAT: &'static str;
    fn length(&self) -> usize;
}

impl Length for String {
    const WHAT: &'static str = "string";
    fn length(&self) -> usize {
        self.len()
    }
}

impl<T> Length for Vec<T> {
    const WHAT: &'static str = "list";
    fn length(&self) -> usize {
        self.len()
    }
}

/// A type that [`Bounded`] can deserialize.
pub trait DeserializeBounded<'de>: Sized {
    fn deserialize_bounded<D: Deserializer<'de>>(from: D, max: usize) -> Result<Self, D::Error>;
}

impl<'de> DeserializeBounded<'de> for String {
    fn deserialize_bounded<D: Deserializer<'de>>(from: D, max: usize) -> Result<Self, D::Error> {
        let text = <&str>::deserialize(from)?;
        check(Self::WHAT, text.len(), max).map_err(de::Error::custom)?;
        Ok(text.to_owned())
    }
}

impl<'de, T: Deserialize<'de>> DeserializeBounded<'de> for Vec<T> {
    fn deserialize_bounded<D: Deserializer<'de>>(from: D, max: usize) -> Result<Self, D::Error> {
        from.deserialize_seq(ListVisitor { max, item: PhantomData })
    }
}

struct ListVisitor<T> {
    max: usize,
    item: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for ListVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a list of at most {} items", self.max)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
        let check = |length| check(Vec::<T>::WHAT, length, self.max).map_err(de::Error::custom);
        // postcard gives no hint if the claimed length exceeds the remaining input.
        let claimed = items.size_hint().unwrap_or(0);
        check(claimed)?;
        let mut list = Vec::with_capacity(claimed);
        while let Some(item) = items.next_element()? {
            check(list.len() + 1)?;
            list.push(item);
        }
        Ok(list)
    }
}
