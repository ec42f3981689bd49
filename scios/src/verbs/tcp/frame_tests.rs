//! Golden-byte and malformed-input tests for frame headers.

use super::*;

fn every_header() -> Vec<(Header, &'static [u8])> {
    // These match WIRE.md. Changing them requires a new PROTOCOL_VERSION.
    vec![
        (Header::Message { bytes: 0x0102 }, &[1, 0, 0, 0, 2, 1, 0, 0]),
        (Header::Ping, &[2, 0, 0, 0, 0, 0, 0, 0]),
        (Header::Bye(Bye::Closed), &[3, 0, 0, 0, 0, 0, 0, 0]),
        (Header::Bye(Bye::Protocol), &[3, 1, 0, 0, 0, 0, 0, 0]),
    ]
}

#[test]
fn headers_match_the_golden_bytes() {
    for (header, golden) in every_header() {
        assert_eq!(header.encode().bytes(), golden, "{header:?}");
        assert_eq!(Header::decode(golden), Ok(Some((header, golden.len()))));
    }
}

#[test]
fn a_truncated_header_is_incomplete_rather_than_invalid() {
    for (header, golden) in every_header() {
        for len in 0..golden.len() {
            assert_eq!(Header::decode(&golden[..len]), Ok(None), "{header:?} truncated to {len} bytes");
        }
    }
}

#[test]
fn an_unknown_kind_is_refused() {
    for kind in [0u8, 4, 77, 255] {
        assert_eq!(Header::decode(&[kind, 0, 0, 0, 0, 0, 0, 0]), Err(FrameError::Kind(kind)));
    }
}

#[test]
fn an_oversized_length_is_rejected_before_the_body_arrives() {
    for (kind, length) in [(1, MESSAGE_BYTES_MAX as u32 + 1), (2, 1), (3, 1)] {
        let [a, b, c, d] = length.to_le_bytes();
        let refused = Header::decode(&[kind, 0, 0, 0, a, b, c, d]);
        assert!(matches!(refused, Err(FrameError::Oversized { .. })), "{kind}: {refused:?}");
    }
}

#[test]
fn reserved_bits_are_rejected() {
    for (header, golden) in every_header() {
        let mut bytes = golden.to_vec();
        bytes[3] = 1;
        assert_eq!(Header::decode(&bytes), Err(FrameError::Reserved(golden[0])), "{header:?}");
    }
    assert_eq!(Header::decode(&[2, 0, 1, 0, 0, 0, 0, 0]), Err(FrameError::Reserved(2)), "padding of a ping");
    assert_eq!(Header::decode(&[1, 0, 57, 0, 0, 0, 0, 0]), Err(FrameError::Reserved(1)), "too much padding");
    assert_eq!(Header::decode(&[3, 2, 0, 0, 0, 0, 0, 0]), Err(FrameError::Reserved(3)));
}

#[test]
fn padding_counts_toward_the_header_and_is_ignored() {
    let header = Header::Message { bytes: 4096 };
    let golden = b"\x01\0\x05\0\0\x10\0\0\0\0\0\0\0";
    assert_eq!(header.encode_padded(5).bytes(), golden);
    assert_eq!(Header::decode(golden), Ok(Some((header, golden.len()))));
    assert_eq!(Header::decode(&golden[..12]), Ok(None));
    assert_eq!(Header::Ping.encode_padded(5).bytes(), Header::Ping.encode().bytes());
    assert_eq!(header.encode_padded(1000).bytes().len(), HEADER_BYTES_MAX);
}
