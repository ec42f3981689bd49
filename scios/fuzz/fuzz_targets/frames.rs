//! Fuzzes the TCP frame decoder. The first input byte selects the chunk size in which the rest is delivered.
#![no_main]

use libfuzzer_sys::fuzz_target;
use scios::limits::{MESSAGE_BYTES_MAX, PLACED_BYTES_MAX};
use scios::verbs::tcp::frame::Header;
use scios::verbs::tcp::inbox::{Frame, Inbox};

fuzz_target!(|input: &[u8]| {
    let Some((&chunk, stream)) = input.split_first() else { return };
    let mut inbox = Inbox::default();
    for chunk in stream.chunks(usize::from(chunk).max(1)) {
        let mut rest = chunk;
        while !rest.is_empty() {
            let consumed = inbox.put(rest);
            assert!(consumed > 0, "buffer is full but holds no complete frame");
            rest = &rest[consumed..];
            loop {
                match inbox.next_frame() {
                    Ok(Some(frame)) => check(&frame),
                    Ok(None) => break,
                    // The fabric would close the connection.
                    Err(_) => return,
                }
            }
        }
    }
});

fn check(frame: &Frame<'_>) {
    match frame {
        Frame::Message(bytes) => assert!(bytes.len() <= MESSAGE_BYTES_MAX),
        Frame::Begin { header, head, payload_bytes } => {
            assert!(head.len() <= MESSAGE_BYTES_MAX && *payload_bytes <= PLACED_BYTES_MAX);
            assert_round_trip(header);
        }
        Frame::Control(header) => assert_round_trip(header),
        Frame::Payload(bytes) => assert!(!bytes.is_empty() && bytes.len() <= PLACED_BYTES_MAX),
    }
}

/// Asserts that a decoded header survives being encoded and decoded again.
fn assert_round_trip(header: &Header) {
    let encoded = header.encode();
    assert_eq!(Header::decode(encoded.bytes()), Ok(Some((*header, encoded.bytes().len()))));
}
