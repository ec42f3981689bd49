//! Fuzzes the TCP frame decoder. The first input byte selects the chunk size in which the rest is delivered.
#![no_main]

use libfuzzer_sys::fuzz_target;
use scios::limits::MESSAGE_BYTES_MAX;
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
                    Ok(Some(Frame::Message(bytes))) => assert!(bytes.len() <= MESSAGE_BYTES_MAX),
                    Ok(Some(Frame::Ping | Frame::Bye(_))) => {}
                    Ok(None) => break,
                    // The fabric would close the connection.
                    Err(_) => return,
                }
            }
        }
    }
});
