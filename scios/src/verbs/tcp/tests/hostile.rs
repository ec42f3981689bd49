//! Tests with misbehaving clients and peers on raw sockets. Only the offender's connection may be affected.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::node::{Mode, Node, Recorded};
use crate::NodeId;
use crate::auth::{Handshake, Local, Progress, Secret};
use crate::limits::{HANDSHAKES_MAX, MESSAGE_BYTES_MAX};
use crate::verbs::tcp::frame::Header;
use crate::verbs::{ConnectError, DownReason, FabricError, PROTOCOL_VERSION};

const SECRET: &str = "a secret of some length";

fn local(secret: Option<&str>) -> Arc<Local> {
    let secret = secret.map(|secret| Secret::from_bytes(secret.as_bytes()));
    Arc::new(Local::new(NodeId::random().unwrap(), "127.0.0.1:1".into(), PROTOCOL_VERSION, secret.as_ref()))
}

fn connect(node: &Node) -> TcpStream {
    let stream = TcpStream::connect(node.fabric.address()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    stream
}

/// Completes the handshake on a raw socket, so that the test can send arbitrary frames.
fn raw_peer(node: &Node) -> (TcpStream, NodeId) {
    let mut stream = connect(node);
    let local = local(None);
    let mut handshake = Handshake::initiator(&local).unwrap();
    loop {
        stream.write_all(&handshake.take_output()).unwrap();
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        match handshake.receive(&byte).unwrap().1 {
            Progress::Waiting => {}
            Progress::Identified => handshake.confirm(false).unwrap(),
            Progress::Accepted => break,
            other => panic!("{other:?}"),
        }
    }
    node.expect(Recorded::Up(local.id));
    (stream, local.id)
}

/// Reads until the other side closes.
fn rest(stream: &mut TcpStream) -> Vec<u8> {
    let mut rest = Vec::new();
    // Treat a reset as a close.
    let _ = stream.read_to_end(&mut rest);
    rest
}

fn assert_still_serves(node: &Node) {
    let (mut stream, id) = raw_peer(node);
    stream.write_all(Header::Message { bytes: 2 }.encode().bytes()).unwrap();
    stream.write_all(b"ok").unwrap();
    node.expect(Recorded::Message(b"ok".to_vec()));
    drop(stream);
    assert!(matches!(node.next(), Recorded::Down(peer, DownReason::Lost(_)) if peer == id));
}

#[test]
fn malformed_frames_close_the_connection_with_a_reason() {
    let prefix = |kind: u8, bytes: u32| [[kind, 0, 0, 0], bytes.to_le_bytes()].concat();
    let malformed: Vec<(&str, Vec<u8>)> = vec![
        ("unknown frame kind 200", prefix(200, 0)),
        ("more than the", prefix(1, MESSAGE_BYTES_MAX as u32 + 1)),
        ("reserved bits", vec![2, 0, 9, 0, 0, 0, 0, 0]),
    ];
    for spin_us in [0, 50] {
        let node = Node::new(Mode { secret: None, spin_us });
        for (what, bytes) in &malformed {
            let (mut stream, id) = raw_peer(&node);
            stream.write_all(bytes).unwrap();
            let Recorded::Down(peer, DownReason::Protocol(reason)) = node.next() else { panic!("{what}") };
            assert_eq!(peer, id);
            assert!(reason.contains(what), "{what}: {reason}");
            // The last frame is a `Bye`.
            let rest = rest(&mut stream);
            assert_eq!(rest.get(rest.len() - 8), Some(&3), "{what}: {rest:?}");
        }
        assert_still_serves(&node);
    }
}

#[test]
fn a_frame_truncated_by_eof_is_not_delivered() {
    let node = Node::new(Mode::PLAIN);
    let (mut stream, id) = raw_peer(&node);
    stream.write_all(Header::Message { bytes: 100 }.encode().bytes()).unwrap();
    stream.write_all(&[0; 99]).unwrap();
    drop(stream);
    assert!(matches!(node.next(), Recorded::Down(peer, DownReason::Lost(_)) if peer == id));
    assert_still_serves(&node);
}

#[test]
fn a_secret_mismatch_is_reported_to_the_initiator() {
    let with = Some(SECRET);
    let without = None;
    let other = Some("another secret of some length");
    type Expected = fn(String) -> ConnectError;
    let cases: [(_, _, Expected); 3] = [
        (with, other, |address| ConnectError::WrongSecret { address }),
        (without, with, |address| ConnectError::SecretRequired { address }),
        (with, without, |address| ConnectError::SecretUnexpected { address }),
    ];
    for (local, remote, expected) in cases {
        let a = Node::new(Mode { secret: local, spin_us: 50 });
        let b = Node::new(Mode { secret: remote, spin_us: 50 });
        a.fabric.connect(&b.fabric.address()).unwrap();
        a.expect(Recorded::ConnectFailed(expected(b.fabric.address())));
        assert!(b.has_no_events());
    }
}

#[test]
fn a_version_mismatch_reports_both_versions() {
    for secret in [None, Some(SECRET)] {
        let newer = |config: &mut crate::verbs::FabricConfig| {
            config.version = 99;
            config.secret = secret.map(|secret| Secret::from_bytes(secret.as_bytes()));
        };
        let a = Node::new(Mode { secret, spin_us: 50 });
        let b = Node::with(newer);
        a.fabric.connect(&b.fabric.address()).unwrap();
        let address = b.fabric.address();
        a.expect(Recorded::ConnectFailed(ConnectError::Version {
            address,
            ours: PROTOCOL_VERSION,
            theirs: 99,
        }));
        b.fabric.connect(&a.fabric.address()).unwrap();
        let address = a.fabric.address();
        b.expect(Recorded::ConnectFailed(ConnectError::Version {
            address,
            ours: 99,
            theirs: PROTOCOL_VERSION,
        }));
    }
}

#[test]
fn a_non_scifs_server_is_detected() {
    let node = Node::new(Mode::PLAIN);
    type Answer = fn(TcpStream);
    let servers: [Answer; 2] = [
        |mut stream| {
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
        },
        |mut stream| {
            let mut copy = stream.try_clone().unwrap();
            let _ = std::io::copy(&mut stream, &mut copy);
        },
    ];
    for server in servers {
        let (address, failed) = connect_to(&node, server);
        assert!(
            matches!(&failed, Recorded::ConnectFailed(ConnectError::NotSciFs { address: named, .. }) if *named == address),
            "{failed:?}"
        );
    }
}

/// Connects `node` to a listener that runs `server`. Returns the listener's address and the node's next
/// event.
fn connect_to(node: &Node, server: fn(TcpStream)) -> (String, Recorded) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let thread = std::thread::spawn(move || server(listener.accept().unwrap().0));
    node.fabric.connect(&address).unwrap();
    let seen = node.next();
    thread.join().unwrap();
    (address, seen)
}

/// The server may be a restarting node, so this must not be reported as `NotSciFs`.
#[test]
fn an_immediate_close_is_reported_as_a_hangup() {
    let node = Node::new(Mode::PLAIN);
    let (address, failed) = connect_to(&node, drop);
    assert!(
        matches!(&failed, Recorded::ConnectFailed(ConnectError::HungUp { address: named, .. }) if *named == address),
        "{failed:?}"
    );
}

#[test]
fn connecting_to_a_closed_port_or_to_self_reports_the_address() {
    let node = Node::new(Mode::PLAIN);
    let gone = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    node.fabric.connect(&gone).unwrap();
    let failed = node.next();
    assert!(
        matches!(&failed, Recorded::ConnectFailed(ConnectError::Refused { address }) if *address == gone),
        "{failed:?}"
    );
    let address = node.fabric.address();
    node.fabric.connect(&address).unwrap();
    node.expect(Recorded::ConnectFailed(ConnectError::Itself { address }));
    assert!(matches!(node.fabric.connect("nonsense"), Err(FabricError::Address { .. })));
    assert!(matches!(node.fabric.connect("name.invalid:1"), Err(FabricError::Resolve { .. })));
}

#[test]
fn redialing_starts_no_handshake_until_the_first_has_stalled() {
    let node = Node::new(Mode::PLAIN);
    let [slow, last] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let dial =
        |listener: &TcpListener| node.fabric.connect(&listener.local_addr().unwrap().to_string()).unwrap();
    let stalls_at = Instant::now() + Duration::from_millis(crate::limits::HANDSHAKE_STALL_MS);
    dial(&slow);
    let (mut first, _) = slow.accept().unwrap();
    first.read_exact(&mut [0]).unwrap();
    dial(&slow);
    // The node dials in order, so a second connection would have arrived before this one.
    dial(&last);
    last.accept().unwrap();
    slow.set_nonblocking(true).unwrap();
    assert!(slow.accept().is_err() || Instant::now() >= stalls_at);
}

#[test]
fn idle_unauthenticated_connections_are_evicted() {
    let node = Node::new(Mode::PLAIN);
    let mut silent: Vec<_> = (0..HANDSHAKES_MAX).map(|_| connect(&node)).collect();
    // Exceeding the limit closes the oldest connection immediately, without waiting for its timeout.
    silent.push(connect(&node));
    let mut oldest = silent.remove(0);
    assert!(rest(&mut oldest).is_empty());
    assert_still_serves(&node);
}

#[test]
fn a_replayed_handshake_is_rejected() {
    let node = Node::new(Mode { secret: Some(SECRET), spin_us: 50 });
    let local = local(Some(SECRET));
    let mut handshake = Handshake::initiator(&local).unwrap();
    let hello = handshake.take_output();
    let mut stream = connect(&node);
    stream.write_all(&hello).unwrap();
    let mut byte = [0];
    while handshake.receive(&read_byte(&mut stream, &mut byte)).unwrap().1 != Progress::Identified {}
    handshake.confirm(false).unwrap();
    let confirm = handshake.take_output();
    stream.write_all(&confirm).unwrap();
    node.expect(Recorded::Up(local.id));
    drop(stream);
    assert!(matches!(node.next(), Recorded::Down(..)));

    let mut replay = connect(&node);
    replay.write_all(&hello).unwrap();
    replay.write_all(&confirm).unwrap();
    // The node answers the Hello, detects the replay at the Confirm, and closes.
    rest(&mut replay);
    assert!(node.has_no_events());
}

fn read_byte(stream: &mut TcpStream, byte: &mut [u8; 1]) -> [u8; 1] {
    stream.read_exact(byte).unwrap();
    *byte
}

#[test]
fn tampering_closes_an_encrypted_connection() {
    let node = Node::new(Mode { secret: Some(SECRET), spin_us: 0 });
    let peer = Node::new(Mode { secret: Some(SECRET), spin_us: 0 });
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = proxy.local_addr().unwrap().to_string();
    let to = node.fabric.address();
    let proxy_thread = std::thread::spawn(move || {
        let mut from_peer = proxy.accept().unwrap().0;
        let mut to_node = TcpStream::connect(to).unwrap();
        let mut back_from = to_node.try_clone().unwrap();
        let mut back_to = from_peer.try_clone().unwrap();
        let back = std::thread::spawn(move || std::io::copy(&mut back_from, &mut back_to).map(drop));
        let mut buffer = [0; 65_536];
        while let Ok(got) = from_peer.read(&mut buffer) {
            // Flip a bit in the long record. In the handshake, this hits only padding, which is ignored.
            if got > 2000 {
                buffer[1000] ^= 1;
            }
            if got == 0 || to_node.write_all(&buffer[..got]).is_err() {
                break;
            }
        }
        let _ = to_node.shutdown(std::net::Shutdown::Both);
        let _ = from_peer.shutdown(std::net::Shutdown::Both);
        let _ = back.join();
    });
    peer.fabric.connect(&address).unwrap();
    peer.expect(Recorded::Up(node.id()));
    node.expect(Recorded::Up(peer.id()));
    peer.fabric.send(node.id(), &[7; 4000], &[]).unwrap();
    let Recorded::Down(_, DownReason::Protocol(reason)) = node.next() else { panic!("not noticed") };
    assert!(reason.contains("failed authentication"), "{reason}");
    assert!(matches!(peer.next(), Recorded::Down(..)));
    proxy_thread.join().unwrap();
}

#[test]
fn an_unresponsive_peer_times_out() {
    for spin_us in [0, 50] {
        let node = Node::with(|config| {
            config.spin_us = spin_us;
            config.liveness_timeout_ms = 200;
        });
        let (stream, id) = raw_peer(&node);
        // The socket stays open but sends nothing.
        node.expect(Recorded::Down(id, DownReason::TimedOut { timeout_ms: 200 }));
        drop(stream);
        assert_still_serves(&node);
    }
}

#[test]
fn pings_keep_an_idle_connection_up() {
    let quick = |config: &mut crate::verbs::FabricConfig| config.liveness_timeout_ms = 200;
    let a = Node::with(quick);
    let b = Node::with(quick);
    a.fabric.connect(&b.fabric.address()).unwrap();
    a.expect(Recorded::Up(b.id()));
    b.expect(Recorded::Up(a.id()));
    let begun = a.fabric.now();
    a.wait_ticks(|now| now.since(begun) > Duration::from_millis(600));
    a.fabric.send(b.id(), b"alive", &[]).unwrap();
    b.expect(Recorded::Message(b"alive".to_vec()));
    assert!(a.has_no_events() && b.has_no_events());
}

#[test]
fn reconnecting_replaces_a_half_open_connection() {
    for spin_us in [0, 50] {
        let node = Node::new(Mode { secret: None, spin_us });
        let (kept_open, id) = raw_peer(&node);
        // Reconnect with the same ID and `connected` clear, which marks the existing connection as half-open.
        let local = Arc::new(Local::new(id, "127.0.0.1:1".into(), PROTOCOL_VERSION, None));
        let mut handshake = Handshake::initiator(&local).unwrap();
        let mut stream = connect(&node);
        stream.write_all(&handshake.take_output()).unwrap();
        let mut byte = [0];
        while handshake.receive(&read_byte(&mut stream, &mut byte)).unwrap().1 != Progress::Identified {}
        handshake.confirm(false).unwrap();
        stream.write_all(&handshake.take_output()).unwrap();
        assert!(matches!(node.next(), Recorded::Down(peer, DownReason::Lost(_)) if peer == id));
        node.expect(Recorded::Up(id));
        drop(kept_open);
        assert!(node.has_no_events());
    }
}

#[test]
fn stalled_handshakes_time_out_in_both_directions() {
    let node = Node::new(Mode::PLAIN);
    // The client stalls after one byte of its Hello, and the server never responds.
    let mut stalled_client = connect(&node);
    stalled_client.write_all(b"S").unwrap();
    let stalled_server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = stalled_server.local_addr().unwrap().to_string();
    node.fabric.connect(&address).unwrap();
    let timeout_ms = crate::limits::HANDSHAKE_TIMEOUT_MS;
    node.expect(Recorded::ConnectFailed(ConnectError::Timeout { address, timeout_ms }));
    assert!(rest(&mut stalled_client).is_empty());
}

/// Busy polling must stop on a locally closed connection. Otherwise it would starve other connections and the
/// tick until the peer closes too.
#[test]
fn closing_the_hot_connection_does_not_starve_others() {
    let node = Node::new(Mode { secret: None, spin_us: 20_000_000 });
    let (mut stream, id) = raw_peer(&node);
    for n in 0..100u8 {
        stream.write_all(Header::Message { bytes: 1 }.encode().bytes()).unwrap();
        stream.write_all(&[n]).unwrap();
        node.expect(Recorded::Message(vec![n]));
    }
    node.fabric.disconnect(id);
    node.expect(Recorded::Down(id, DownReason::Closed));
    assert_still_serves(&node);
    drop(stream);
}

/// The hot connection must be returned to epoll before the receive thread blocks.
#[test]
fn the_hot_connection_still_receives_after_an_idle_period() {
    let node = Node::new(Mode { secret: None, spin_us: 1 });
    let (mut stream, _) = raw_peer(&node);
    for n in 0..200u8 {
        stream.write_all(Header::Message { bytes: 1 }.encode().bytes()).unwrap();
        stream.write_all(&[n]).unwrap();
        if n % 50 == 49 {
            let mut ticks = 0;
            let mut last = crate::Nanos::ZERO;
            while ticks < 3 {
                node.wait_ticks(|now| now > last);
                last = crate::Nanos::monotonic();
                ticks += 1;
            }
        }
        node.expect(Recorded::Message(vec![n]));
    }
}
