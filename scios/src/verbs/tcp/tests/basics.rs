//! Tests of messages and disconnects, with and without encryption.

use super::node::{Mode, Node, Recorded, pair};
use crate::limits::{MESSAGE_BYTES_MAX, SEND_QUEUE_BYTES_MAX};
use crate::memory::Region;
use crate::verbs::{DownReason, SendError};

/// Runs `test` with and without encryption, both with busy polling and with reader threads.
fn in_all_modes(test: impl Fn(Mode)) {
    for secret in [None, Some("a secret of some length")] {
        for spin_us in [0, 50] {
            test(Mode { secret, spin_us });
        }
    }
}

#[test]
fn messages_of_every_length_arrive_whole_and_in_order() {
    in_all_modes(|mode| {
        let (a, b) = pair(mode);
        let region = Region::new("test", 65_536).unwrap();
        let pages: Vec<u8> = (0..65_536u32).map(|i| (i / 7) as u8).collect();
        region.whole().write_from(&pages).unwrap();
        for (head, body) in [(0, 0), (1, 0), (64, 0), (64, 4096), (0, 4096), (1024, 65_536), (66_560, 0)] {
            let head: Vec<u8> = (0..head).map(|i| i as u8).collect();
            let slices = if body == 0 { vec![] } else { vec![region.slice(0, body).unwrap()] };
            a.fabric.send(b.id(), &head, &slices).unwrap();
            let whole = [head.as_slice(), &pages[..body]].concat();
            let got = b.next();
            assert!(got == Recorded::Message(whole), "{} + {body} bytes", head.len());
        }
        let long = vec![0; MESSAGE_BYTES_MAX + 1];
        let refused = a.fabric.send(b.id(), &long, &[]);
        assert_eq!(refused, Err(SendError::TooLong { bytes: long.len(), max: MESSAGE_BYTES_MAX }));
    });
}

#[test]
fn a_fast_sender_gets_full_and_then_writable() {
    in_all_modes(|mode| {
        let (a, b) = pair(mode);
        let bytes = vec![7; MESSAGE_BYTES_MAX];
        let mut sent = 0;
        let stalled = b.stall();
        let full = loop {
            match a.fabric.send(b.id(), &bytes, &[]) {
                Ok(()) => sent += 1,
                Err(error) => break error,
            }
            assert!(sent * bytes.len() < 100 * SEND_QUEUE_BYTES_MAX, "the send queue never filled up");
        };
        drop(stalled);
        assert_eq!(full, SendError::Full);
        a.expect(Recorded::Writable);
        a.fabric.send(b.id(), b"last", &[]).unwrap();
        for _ in 0..sent {
            assert!(b.next() == Recorded::Message(bytes.clone()));
        }
        b.expect(Recorded::Message(b"last".to_vec()));
    });
}

#[test]
fn graceful_close_is_reported_on_both_sides_and_allows_reconnecting() {
    in_all_modes(|mode| {
        let (a, b) = pair(mode);
        a.fabric.disconnect(b.id());
        a.expect(Recorded::Down(b.id(), DownReason::Closed));
        b.expect(Recorded::Down(a.id(), DownReason::Closed));
        b.fabric.connect(&a.fabric.address()).unwrap();
        b.expect(Recorded::Up(a.id()));
        a.expect(Recorded::Up(b.id()));
        a.fabric.stop();
        b.expect(Recorded::Down(a.id(), DownReason::Closed));
        a.expect(Recorded::Down(b.id(), DownReason::Closed));
        assert!(a.has_no_events() && b.has_no_events());
    });
}

#[test]
fn simultaneous_connect_delivers_one_up_event() {
    for round in 0..20 {
        let a = Node::new(Mode::PLAIN);
        let b = Node::new(Mode::PLAIN);
        a.fabric.connect(&b.fabric.address()).unwrap();
        b.fabric.connect(&a.fabric.address()).unwrap();
        a.expect(Recorded::Up(b.id()));
        b.expect(Recorded::Up(a.id()));
        a.fabric.send(b.id(), b"once", &[]).unwrap();
        b.expect(Recorded::Message(b"once".to_vec()));
        b.fabric.send(a.id(), b"twice", &[]).unwrap();
        a.expect(Recorded::Message(b"twice".to_vec()));
        assert!(a.has_no_events() && b.has_no_events(), "round {round}");
    }
}

#[test]
fn connecting_to_a_connected_peer_is_a_no_op() {
    let (a, b) = pair(Mode::PLAIN);
    a.fabric.connect(&b.fabric.address()).unwrap();
    b.fabric.connect(&a.fabric.address()).unwrap();
    a.fabric.send(b.id(), b"still the same", &[]).unwrap();
    b.expect(Recorded::Message(b"still the same".to_vec()));
    assert!(a.has_no_events() && b.has_no_events());
}
