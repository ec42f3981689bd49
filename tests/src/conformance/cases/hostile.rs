//! Unauthenticated clients: malformed input or idling must affect only the client's own connection.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use scios::limits::HANDSHAKES_MAX;

use crate::conformance::harness::{Harness, Node, pattern};

fn connect_raw(node: &Node) -> TcpStream {
    let stream = TcpStream::connect(node.fabric.address()).expect("connect to the node");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("set a timeout");
    stream
}

/// Reads until EOF or a reset. Returns false on a timeout or any other error.
fn is_closed_by_node(mut stream: TcpStream) -> bool {
    let mut sink = [0; 4096];
    loop {
        match stream.read(&mut sink) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(error) => return error.kind() == std::io::ErrorKind::ConnectionReset,
        }
    }
}

pub(super) fn garbage_closes_only_its_own_connection(harness: &Harness<'_>) {
    let (a, b) = harness.pair();
    let garbage: [Vec<u8>; 6] = [
        b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec(),
        vec![0; 4096],
        vec![0xff; 4096],
        pattern(1, 70_000),
        pattern(2, 3),
        Vec::new(),
    ];
    for bytes in &garbage {
        let mut stream = connect_raw(&a);
        // The node may close the connection mid-write.
        let _ = stream.write_all(bytes);
        let _ = stream.shutdown(Shutdown::Write);
        assert!(is_closed_by_node(stream), "connection still open after {} bytes of garbage", bytes.len());
        harness.round_trip(&a, &b);
    }
    assert_eq!((a.downs(b.id), b.downs(a.id)), (0, 0));
}

/// Exceeds `HANDSHAKES_MAX`, so that the node must evict the oldest unauthenticated connections.
pub(super) fn idle_clients_do_not_lock_out_peers(harness: &Harness<'_>) {
    let a = harness.node();
    let silent: Vec<_> = (0..HANDSHAKES_MAX + 10).map(|_| connect_raw(&a)).collect();
    let b = harness.node();
    harness.connect(&b, &a);
    harness.round_trip(&a, &b);
    drop(silent);
}
