//! Non-SciFS TCP endpoints for testing connection errors.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread::JoinHandle;

use rustix::net::{AddressFamily, SocketType, bind, getsockname, socket};

use crate::conformance::backend::Endpoint;

/// Starts a server that answers every connection with HTTP 400.
pub(super) fn foreign_server() -> Endpoint {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let address = listener.local_addr().expect("an address");
    let thread = std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { continue };
            // Read the request first. Closing with unread data would send a reset and discard the response.
            let mut first = [0; 1024];
            match stream.read(&mut first) {
                Ok(n) if first.starts_with(SHUTDOWN) && n == SHUTDOWN.len() => return,
                _ => {}
            }
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n");
        }
    });
    Endpoint {
        address: address.to_string(),
        guard: Box::new(ForeignServer { address, thread: Some(thread) }),
    }
}

const SHUTDOWN: &[u8] = b"the test is over";

struct ForeignServer {
    address: SocketAddr,
    thread: Option<JoinHandle<()>>,
}

impl Drop for ForeignServer {
    fn drop(&mut self) {
        let sent = TcpStream::connect(self.address).and_then(|mut stream| stream.write_all(SHUTDOWN));
        if let (Ok(()), Some(thread)) = (sent, self.thread.take()) {
            let _ = thread.join();
        }
    }
}

/// Creates a listener that never calls `accept`. The kernel still completes the TCP handshake.
pub(super) fn silent_server() -> Endpoint {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
    let address = listener.local_addr().expect("an address").to_string();
    Endpoint { address, guard: Box::new(listener) }
}

/// Binds a port without listening, which reserves it and makes it refuse connections.
pub(super) fn closed_port() -> Endpoint {
    let socket = socket(AddressFamily::INET, SocketType::STREAM, None).expect("socket");
    let any: SocketAddr = ([127, 0, 0, 1], 0).into();
    bind(&socket, &any).expect("bind");
    let address = getsockname(&socket).expect("an address");
    let address = SocketAddr::try_from(address).expect("an IP address").to_string();
    Endpoint { address, guard: Box::new(socket) }
}
