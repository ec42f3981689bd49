//! Seeded mutation fuzzing of the TCP frame decoder and the handshake.
//!
//! The decoders must not panic, must stay within the per-connection memory limit and must reject malformed
//! input. `SCIOS_SEED=n` reproduces a failure. `scios/fuzz` has the coverage-guided fuzzers, and
//! `verbs/tcp/tests/hostile.rs` checks over real sockets that a decode error closes the connection.

use std::alloc::System;
use std::sync::Arc;

use cap::Cap;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use scios::NodeId;
use scios::auth::{Handshake, Local, Progress, Secret};
use scios::limits::{HANDSHAKE_BYTES_MAX, MESSAGE_BYTES_MAX, RECEIVE_BUFFER_BYTES};
use scios::verbs::tcp::frame::{Bye, Header};
use scios::verbs::tcp::inbox::{Frame, Inbox};

/// The allowance for the test's own buffers and for allocator rounding.
const TEST_OVERHEAD_BYTES: usize = 512 << 10;

/// Counts all allocations of this process.
#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

struct Random(Xoshiro256PlusPlus);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        (self.0.next_u64() % limit as u64) as usize
    }

    fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }
}

fn seed() -> u64 {
    let seed = std::env::var("SCIOS_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(20_261_121);
    println!("SCIOS_SEED={seed}");
    seed
}

/// Generates a valid frame header.
fn valid(random: &mut Random) -> Header {
    let bytes = match random.below(50) {
        0 => random.below(MESSAGE_BYTES_MAX + 1),
        _ => random.below(200),
    } as u32;
    match random.below(6) {
        0 => Header::Ping,
        1 => Header::Bye(Bye::Protocol),
        _ => Header::Message { bytes },
    }
}

/// Appends a mutated frame. Returns true if the result is definitely malformed.
fn mutated(random: &mut Random, stream: &mut Vec<u8>) -> bool {
    let header = valid(random);
    let start = stream.len();
    stream.extend_from_slice(header.encode().bytes());
    let header_bytes = stream.len() - start;
    stream.resize(stream.len() + header.body_bytes(), 0xa5);
    let frame = &mut stream[start..];
    match random.below(8) {
        // Flip random header bits.
        0 => {
            for _ in 0..=random.below(8) {
                frame[random.below(header_bytes)] ^= 1 << random.below(8);
            }
            false
        }
        // Set a length above every limit.
        1 => {
            let length = (MESSAGE_BYTES_MAX + 1 + random.below(1 << 30)) as u32;
            frame[4..8].copy_from_slice(&length.to_le_bytes());
            true
        }
        2 => {
            frame[0] = 4 + random.below(252) as u8;
            true
        }
        3 => {
            frame[3] = 1 + random.below(255) as u8;
            true
        }
        // Truncate the frame, so that the next one is parsed as its remainder.
        4 => {
            let length = random.below(frame.len());
            stream.truncate(start + length);
            false
        }
        5 => {
            for byte in frame.iter_mut() {
                *byte = random.next_u64() as u8;
            }
            false
        }
        6 => {
            let again = stream[start..].to_vec();
            stream.extend_from_slice(&again[..random.below(again.len() + 1)]);
            false
        }
        // Change only the frame kind.
        _ => {
            frame[0] = 1 + random.below(3) as u8;
            false
        }
    }
}

/// Feeds `stream` to the decoder in chunks. Returns true on an error, which would close the connection.
fn is_rejected(inbox: &mut Inbox, stream: &[u8], chunk: usize) -> bool {
    for chunk in stream.chunks(chunk) {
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
                    Err(_) => return true,
                }
            }
        }
    }
    false
}

fn mutated_frames(random: &mut Random) {
    let frames = scios::sample_size(100_000, 1_000_000);
    let before = ALLOCATOR.allocated();
    let mut inbox = Inbox::default();
    let mut stream = Vec::with_capacity(4 * MESSAGE_BYTES_MAX);
    let mut rejections = 0;
    let mut known_malformed = 0;
    // A malformed frame is guaranteed to be rejected only if it starts at a frame boundary.
    let mut aligned = true;
    for frame in 0..frames {
        stream.clear();
        let malformed = mutated(random, &mut stream);
        let chunk = 1 + random.below(stream.len() + 1);
        let rejected = is_rejected(&mut inbox, &stream, chunk);
        if malformed && aligned {
            known_malformed += 1;
            assert!(rejected, "malformed frame {frame} was accepted: {:?}", &stream[..stream.len().min(48)]);
        }
        aligned = rejected || inbox.is_empty();
        if rejected {
            // Simulate a reconnect.
            rejections += 1;
            inbox = Inbox::default();
        }
        let held = ALLOCATOR.allocated().saturating_sub(before);
        assert!(
            held <= RECEIVE_BUFFER_BYTES + TEST_OVERHEAD_BYTES,
            "{held} bytes are held after frame {frame}"
        );
    }
    println!("{frames} frames: {rejections} rejected, {known_malformed} of them known to be malformed");
    assert!(rejections > frames / 4 && known_malformed > frames / 8);
}

/// Feeds mutated Hello messages to new responders.
fn mutated_handshakes(random: &mut Random) {
    let handshakes = scios::sample_size(2_000, 20_000);
    let node = |id, secret: Option<&[u8]>| {
        let secret = secret.map(Secret::from_bytes);
        let id = NodeId::new(id).expect("not zero");
        Arc::new(Local::new(id, "127.0.0.1:1".into(), 1, secret.as_ref()))
    };
    let secrets: [Option<&[u8]>; 2] = [None, Some(b"only two nodes know it")];
    let mut refused = 0;
    for round in 0..handshakes {
        let secret = secrets[round % 2];
        let mut hello = Handshake::initiator(&node(1, secret)).expect("valid initiator").take_output();
        let original = hello.clone();
        for _ in 0..=random.below(4) {
            match random.below(3) {
                0 => {
                    let at = random.below(hello.len());
                    hello[at] ^= 1 << random.below(8);
                }
                1 => hello.truncate(1 + random.below(hello.len())),
                _ => {
                    hello.resize(hello.len() + random.below(2 * HANDSHAKE_BYTES_MAX), random.next_u64() as u8)
                }
            }
        }
        let mut responder = Handshake::responder(&node(2, secret));
        let mut rest = hello.as_slice();
        let before = ALLOCATOR.allocated();
        while !rest.is_empty() {
            let Ok((consumed, progress)) = responder.receive(rest) else {
                refused += 1;
                break;
            };
            // A Hello remains valid if the mutation only appended bytes.
            let intact = hello.starts_with(&original);
            assert!(
                secret.is_none() || intact || progress == Progress::Waiting,
                "a modified Hello was accepted in round {round}"
            );
            rest = &rest[consumed..];
            assert!(consumed > 0);
        }
        let held = ALLOCATOR.allocated().saturating_sub(before);
        assert!(held <= 8 * HANDSHAKE_BYTES_MAX, "unauthenticated peer holds {held} bytes in round {round}");
    }
    println!("{handshakes} handshakes: {refused} refused");
    assert!(refused > handshakes / 4);
}

/// Must be the only test in its process, because allocations of concurrent tests would be counted too.
#[test]
fn mutated_input_is_rejected_with_bounded_memory() {
    let mut random = Random(Xoshiro256PlusPlus::seed_from_u64(seed()));
    let peak_before = ALLOCATOR.max_allocated();
    mutated_frames(&mut random);
    let peak = ALLOCATOR.max_allocated() - peak_before;
    // During a reconnect, the old and the new receive buffer briefly coexist.
    assert!(peak <= 2 * RECEIVE_BUFFER_BYTES + TEST_OVERHEAD_BYTES, "{peak} bytes were allocated at once");
    mutated_handshakes(&mut random);
}
