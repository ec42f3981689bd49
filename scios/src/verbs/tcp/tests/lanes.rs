//! Tests of lanes: their independence, their threads and their encryption.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use super::node::{Node, Recorded, connect};
use crate::auth::Secret;
use crate::limits::MESSAGE_BYTES_MAX;
use crate::verbs::{ConnectError, DownReason};

fn node(lanes: u8, encrypts_lanes: bool) -> Node {
    Node::with(|config| {
        config.secret = Some(Secret::from_bytes(b"a secret of some length"));
        config.lanes = lanes;
        config.encrypts_lanes = encrypts_lanes;
        config.liveness_timeout_ms = 60_000;
    })
}

fn exchange(from: &Node, to: &Node, bytes: &[u8]) {
    from.fabric.send(to.id(), bytes, &[]).unwrap();
    to.expect(Recorded::Message(bytes.to_vec()));
}

/// Sends distinct messages of one size until `done` holds for the name of the thread that delivers them.
fn exchange_until(from: &Node, to: &Node, bytes: usize, done: impl Fn(&str) -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    for value in (0..=u8::MAX).cycle() {
        exchange(from, to, &vec![value; bytes]);
        if done(&to.delivered_by()) {
            return;
        }
        assert!(Instant::now() < deadline, "{} still delivers the messages", to.delivered_by());
    }
}

#[test]
fn lanes_open_and_close_independently() {
    let a = node(2, true);
    let b = node(2, true);
    connect(&a.lanes[1], &b.lanes[1]);
    connect(&a, &b);
    assert!(a.lanes[0].fabric.send(b.id(), b"too early", &[]).is_err());
    connect(&b.lanes[0], &a.lanes[0]);
    a.lanes[1].fabric.disconnect(b.id());
    a.lanes[1].expect(Recorded::Down(b.id(), DownReason::Closed));
    b.lanes[1].expect(Recorded::Down(a.id(), DownReason::Closed));
    exchange(&a, &b, b"main");
    exchange(&a.lanes[0], &b.lanes[0], b"lane");
    a.fabric.stop();
    b.expect(Recorded::Down(a.id(), DownReason::Closed));
    b.lanes[0].expect(Recorded::Down(a.id(), DownReason::Closed));
}

#[test]
fn a_lane_that_the_peer_lacks_is_refused() {
    let a = node(2, true);
    let b = node(1, true);
    a.lanes[1].fabric.connect(&b.fabric.address()).unwrap();
    assert!(matches!(a.lanes[1].next(), Recorded::ConnectFailed(ConnectError::HungUp { .. })));
    assert!(a.has_no_events() && b.has_no_events() && b.lanes[0].has_no_events());
}

#[test]
fn a_lane_has_its_own_thread_only_while_it_moves_bulk_data() {
    let a = node(2, true);
    let b = node(2, true);
    connect(&a, &b);
    let (from, to) = (&a.lanes[1], &b.lanes[1]);
    connect(from, to);
    for _ in 0..2 {
        exchange_until(from, to, 100, |thread| thread.starts_with("scifs-tcp"));
        exchange_until(from, to, MESSAGE_BYTES_MAX, |thread| thread == "scifs-lane-2");
    }
}

#[test]
fn a_blocked_lane_does_not_delay_the_main_connection() {
    let blocking = || {
        Node::with(|config| {
            config.lanes = 1;
            config.spin_us = 0;
            config.liveness_timeout_ms = 60_000;
        })
    };
    let a = blocking();
    let b = blocking();
    connect(&a, &b);
    connect(&a.lanes[0], &b.lanes[0]);
    exchange_until(&a.lanes[0], &b.lanes[0], 100, |thread| thread == "scifs-lane-1");
    let _stalled = b.lanes[0].stall();
    while a.lanes[0].fabric.send(b.id(), &[7; MESSAGE_BYTES_MAX], &[]).is_ok() {}
    exchange(&a, &b, b"a lease renewal");
}

/// Connects two nodes through a relay, and returns whether the relay could read a message.
fn is_readable_on_the_wire(from: &Node, to: &Node) -> bool {
    const TEXT: &[u8] = b"the contents of a page";
    let relay = TcpListener::bind("127.0.0.1:0").unwrap();
    from.fabric.connect(&relay.local_addr().unwrap().to_string()).unwrap();
    let near = relay.accept().unwrap().0;
    let far = TcpStream::connect(to.fabric.address()).unwrap();
    let forward = |mut source: TcpStream, mut sink: TcpStream| {
        let mut seen = Vec::new();
        let mut buffer = [0; 1024];
        while let Ok(bytes @ 1..) = source.read(&mut buffer) {
            seen.extend_from_slice(&buffer[..bytes]);
            // The other direction may have closed the connection.
            let _ = sink.write_all(&buffer[..bytes]);
        }
        let _ = sink.shutdown(Shutdown::Both);
        seen
    };
    let (far_copy, near_copy) = (far.try_clone().unwrap(), near.try_clone().unwrap());
    std::thread::spawn(move || forward(far_copy, near_copy));
    let tap = std::thread::spawn(move || forward(near, far));
    from.expect(Recorded::Up(to.id()));
    to.expect(Recorded::Up(from.id()));
    exchange(from, to, TEXT);
    from.fabric.disconnect(to.id());
    tap.join().unwrap().windows(TEXT.len()).any(|window| window == TEXT)
}

#[test]
fn the_network_can_read_only_lanes_that_are_not_encrypted() {
    for encrypts_lanes in [true, false] {
        let a = node(1, encrypts_lanes);
        let b = node(1, encrypts_lanes);
        assert!(!is_readable_on_the_wire(&a, &b));
        assert_eq!(is_readable_on_the_wire(&a.lanes[0], &b.lanes[0]), !encrypts_lanes);
    }
}
