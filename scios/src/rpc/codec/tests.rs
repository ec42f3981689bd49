//! Golden bytes, length limits and error reporting of the codec.

use ::serde::{Deserialize, Serialize};

use super::*;
use crate::NodeId;

fn written(put: impl FnOnce(&mut Writer)) -> Vec<u8> {
    let mut writer = Writer::new();
    put(&mut writer);
    writer.finish().unwrap().to_vec()
}

#[test]
fn numbers_are_little_endian() {
    let bytes = written(|w| {
        w.u8(0x01);
        w.u16(0x0203);
        w.u32(0x0405_0607);
        w.u64(0x0809_0a0b_0c0d_0e0f);
    });
    assert_eq!(bytes[..7], [0x01, 0x03, 0x02, 0x07, 0x06, 0x05, 0x04]);
    assert_eq!(bytes[7..], [0x0f, 0x0e, 0x0d, 0x0c, 0x0b, 0x0a, 0x09, 0x08]);
    let mut reader = Reader::new(&bytes);
    assert_eq!(reader.u8(), Ok(0x01));
    assert_eq!(reader.u16(), Ok(0x0203));
    assert_eq!(reader.u32(), Ok(0x0405_0607));
    assert_eq!(reader.u64(), Ok(0x0809_0a0b_0c0d_0e0f));
    assert_eq!(reader.end(), Ok(()));
}

#[test]
fn strings_and_lists_are_length_prefixed() {
    let bytes = written(|w| {
        w.u32(2);
        w.raw(b"ab");
        w.list("numbers", &[5u16, 6], 2, |w, n| w.u16(*n));
    });
    assert_eq!(bytes, [2, 0, 0, 0, b'a', b'b', 2, 0, 0, 0, 5, 0, 6, 0]);
    let mut reader = Reader::new(&bytes);
    assert_eq!(reader.text("name", 2), Ok("ab"));
    assert_eq!(reader.list("numbers", 2, Reader::u16), Ok(vec![5, 6]));
    assert_eq!(reader.end(), Ok(()));
}

#[test]
fn writer_error_persists_until_cleared() {
    let mut writer = Writer::new();
    writer.list("name", b"abc", 2, |w, byte| w.u8(*byte));
    writer.u8(1);
    assert_eq!(writer.finish(), Err(EncodeError { what: "name", length: 3, max: 2 }));
    writer.clear();
    writer.u8(1);
    assert_eq!(writer.finish(), Ok(&[1u8][..]));
}

#[test]
fn reader_reports_specific_errors() {
    assert_eq!(Reader::new(&[1, 2]).u32(), Err(DecodeError::Truncated { at: 0, needed: 4, left: 2 }));
    assert_eq!(Reader::new(&[2]).bool(), Err(DecodeError::Invalid { what: "boolean", value: 2 }));
    let too_long = Err(DecodeError::TooLong { what: "name", length: 3, max: 2 });
    assert_eq!(Reader::new(&[3, 0, 0, 0, 0, 0, 0]).text("name", 2), too_long);
    assert_eq!(Reader::new(&[1, 0, 0, 0, 0xff]).text("name", 2), Err(DecodeError::Text { what: "name" }));
    assert_eq!(Reader::new(&[0]).end(), Err(DecodeError::Trailing { bytes: 1, max: 0 }));
}

#[test]
fn list_length_beyond_the_input_is_rejected_before_allocating() {
    let claims = [0, 0, 0, 1, 7];
    let list = Reader::new(&claims).list("numbers", usize::MAX, Reader::u8);
    assert_eq!(list, Err(DecodeError::Truncated { at: 4, needed: 1 << 24, left: 1 }));
}

struct Page;

impl Message for Page {
    const KIND: u16 = 300;
    const EPOCH_BOUND: bool = true;
    const BODY_BYTES_MAX: usize = 2;
    fn encode(&self, to: &mut Writer) {
        to.u8(7);
    }
    fn decode(from: &mut Reader<'_>) -> Result<Self, DecodeError> {
        from.u8().map(|_| Self)
    }
}

#[test]
fn body_is_returned_unchanged_and_limited_per_kind() {
    let (_, body) = decode_with_body::<Page>(&[7, 1, 2]).unwrap();
    assert_eq!(body, [1, 2]);
    let trailing = decode_with_body::<Page>(&[7, 1, 2, 3]).err();
    assert_eq!(trailing, Some(DecodeError::Trailing { bytes: 3, max: 2 }));
    assert_eq!(decode::<Page>(&[7, 1]).err(), Some(DecodeError::Trailing { bytes: 1, max: 0 }));
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Name(#[serde(with = "Bounded::<2>")] String);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct List<const MAX: usize>(#[serde(with = "Bounded::<MAX>")] Vec<u16>);

#[test]
fn bounded_fields_round_trip_at_the_limit() {
    let value = (Name("ab".into()), List::<2>(vec![5, 300]));
    let bytes = written(|w| w.serialize(&value));
    assert_eq!(bytes, [2, b'a', b'b', 2, 5, 0xac, 0x02]);
    let mut reader = Reader::new(&bytes);
    assert_eq!(reader.deserialize(), Ok(value));
    assert_eq!(reader.end(), Ok(()));
}

#[test]
fn sender_rejects_bounded_fields_over_the_limit() {
    let mut writer = Writer::new();
    // The limit counts bytes, not characters.
    writer.serialize(&Name("aü".into()));
    assert_eq!(writer.finish(), Err(EncodeError { what: "string", length: 3, max: 2 }));
    writer.clear();
    writer.serialize(&List::<2>(vec![1, 2, 3]));
    assert_eq!(writer.finish(), Err(EncodeError { what: "list", length: 3, max: 2 }));
}

#[test]
fn receiver_rejects_bounded_fields_over_the_limit() {
    let too_long = |what| DecodeError::TooLong { what, length: 3, max: 2 };
    assert_eq!(Reader::new(b"\x03abc").deserialize::<Name>(), Err(too_long("string")));
    assert_eq!(Reader::new(&[3, 1, 2, 3]).deserialize::<List<2>>(), Err(too_long("list")));
    // The exceeded limit must not be reported for a later, unrelated error.
    assert!(matches!(Reader::new(&[]).deserialize::<Name>(), Err(DecodeError::Malformed(_))));
}

#[test]
fn claimed_length_beyond_the_input_is_rejected_without_allocating_it() {
    // Reserving this many items would abort the process.
    let bytes = written(|w| w.serialize(&(1u64 << 60, [1u8, 2, 3])));
    let truncated = || DecodeError::Malformed(postcard::from_bytes::<u8>(&[]).unwrap_err());
    assert_eq!(Reader::new(&bytes).deserialize::<Name>(), Err(truncated()));
    assert_eq!(Reader::new(&bytes).deserialize::<List<{ usize::MAX }>>(), Err(truncated()));
    assert!(matches!(Reader::new(&bytes).deserialize::<List<2>>(), Err(DecodeError::TooLong { max: 2, .. })));
}

#[test]
fn zero_node_id_is_rejected() {
    assert_eq!(Reader::new(&[1]).deserialize::<NodeId>().map(NodeId::get), Ok(1));
    assert!(matches!(Reader::new(&[0]).deserialize::<NodeId>(), Err(DecodeError::Malformed(_))));
}
