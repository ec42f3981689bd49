//! Seeded mutation fuzzing of the receive path.

use crate::Epoch;
use crate::limits::MESSAGE_BYTES_MAX;
use crate::rpc::frame::{ErrorCode, Flags, FrameType, Header};
use crate::rpc::hostile::{Harness, feed_all};
use crate::testing::Random;

fn frame(frame_type: FrameType, flags: u8, id: u64, epoch: u64, payload: &[u8]) -> Vec<u8> {
    let deadline_us = if frame_type == FrameType::Request { 20_000 } else { 0 };
    let header = Header { frame_type, flags: Flags(flags), kind: 300, deadline_us, id, epoch: Epoch(epoch) };
    [&header.to_bytes()[..], payload].concat()
}

/// Returns valid frames of every type.
fn corpus() -> Vec<Vec<u8>> {
    let begin = [&200_000u32.to_le_bytes()[..], &[7; 1000]].concat();
    let epoch_bound = Flags::EPOCH_BOUND;
    let mut frames = vec![
        frame(FrameType::Request, 0, 5, 2, b"question"),
        frame(FrameType::Request, epoch_bound, 6, 2, b"question"),
        frame(FrameType::Request, epoch_bound, 7, 1, b"old"),
        frame(FrameType::Request, epoch_bound, 8, 3, b"new"),
        frame(FrameType::OneWay, 0, 1, 2, b"news"),
        frame(FrameType::OneWay, epoch_bound, 2, 3, &[1; MESSAGE_BYTES_MAX - 24]),
        frame(FrameType::OneWay, Flags::MORE, 3, 2, &begin),
        frame(FrameType::OneWay, Flags::MORE | Flags::CONTINUED, 3, 2, &[7; 1000]),
        frame(FrameType::OneWay, Flags::CONTINUED, 3, 2, &[7; 66_000]),
        frame(FrameType::Reply, 0, 0x1000, 2, b"answer"),
        frame(FrameType::Reply, epoch_bound, 0x1001, 3, b"answer"),
        frame(FrameType::Cancel, 0, 5, 2, b""),
        frame(FrameType::Cancel, 0, 8, 2, b""),
    ];
    for code in [ErrorCode::StaleEpoch, ErrorCode::FutureEpoch, ErrorCode::Busy, ErrorCode::Failed] {
        frames.push(frame(FrameType::Error, 0, 0x1000, 2, &code.to_payload("why")));
        frames.push(frame(FrameType::Error, Flags::ABOUT_ONE_WAY, 1, 2, &code.to_payload("")));
    }
    frames
}

fn mutate(rng: &mut Random, frame: &mut Vec<u8>) {
    for _ in 0..rng.below(4) {
        // Bias mutations towards the header, which selects most code paths.
        let near = frame.len().min(if rng.flip() { 30 } else { usize::MAX });
        if near == 0 {
            return;
        }
        let at = rng.below(near as u64) as usize;
        match rng.below(4) {
            0 => frame[at] = rng.below(256) as u8,
            1 => frame[at] ^= 1 << rng.below(8),
            2 => frame.truncate(at),
            _ => frame.insert(at, rng.below(256) as u8),
        }
    }
}

#[test]
fn mutated_frames_cause_no_panic_and_exceed_no_limit() {
    let frames = crate::sample_size(50_000, 200_000);
    let corpus = corpus();
    let mut rng = Random::new(1);
    let mut harness = Harness::new();
    let mut refused = 0;
    for _ in 0..frames {
        let mut frame = corpus[rng.below(corpus.len() as u64) as usize].clone();
        mutate(&mut rng, &mut frame);
        refused += usize::from(!harness.feed(&frame));
        assert!(harness.is_bounded());
    }
    assert!((frames / 10..frames * 9 / 10).contains(&refused), "{refused} of {frames} were rejected");
}

#[test]
fn unread_error_frames_use_bounded_memory() {
    let mut harness = Harness::new();
    let stale = frame(FrameType::OneWay, Flags::EPOCH_BOUND, 1, 1, b"");
    for _ in 0..250_000 {
        harness.feed(&stale);
    }
    assert!(harness.is_bounded());
}

#[test]
fn fuzz_entry_point_accepts_arbitrary_input() {
    let mut rng = Random::new(2);
    for length in 0..2_000 {
        let bytes: Vec<u8> = (0..length).map(|_| rng.below(256) as u8).collect();
        feed_all(&bytes);
    }
    for frame in corpus() {
        feed_all(&[&(frame.len() as u16).to_le_bytes()[..], &frame].concat());
    }
}
