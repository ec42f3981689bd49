//! A minimal HTTP/1.1 server for `GET /metrics`, enabled by the `metrics=` option.
//!
//! It has no authentication and exposes only metric values and member names. Concurrent connections, request
//! size and I/O time are all bounded.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use scios::metrics::Registry;

/// At this limit a new connection evicts the oldest, so that idle clients cannot lock out a scraper.
const CONNECTIONS_MAX: usize = 32;
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// Applies separately to reading the request and writing the response.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
#[error("cannot serve metrics on {address}: {source}; choose another metrics=HOST:PORT")]
pub struct MetricsError {
    address: String,
    source: io::Error,
}

/// Serves metrics until dropped.
#[derive(Debug)]
pub struct MetricsServer {
    address: SocketAddr,
    stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl MetricsServer {
    pub fn start(address: &str, registry: &Arc<Registry>) -> Result<Self, MetricsError> {
        let failed = |source| MetricsError { address: address.into(), source };
        let addresses: Vec<_> = address.to_socket_addrs().map_err(failed)?.collect();
        let listener = TcpListener::bind(addresses.as_slice()).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let stopping = Arc::new(AtomicBool::new(false));
        let (stop, registry) = (Arc::clone(&stopping), Arc::clone(registry));
        let thread = std::thread::Builder::new()
            .name("metrics".into())
            .spawn(move || serve(&listener, &stop, &registry))
            .map_err(failed)?;
        Ok(Self { address, stopping, thread: Some(thread) })
    }

    /// Returns the bound address, including the assigned port if port 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for MetricsServer {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Release);
        // Connect to wake the thread from `accept`. If that fails, leave it to exit with the process.
        if TcpStream::connect_timeout(&self.address, EXCHANGE_TIMEOUT).is_ok()
            && let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the metrics thread panicked");
        }
    }
}

fn serve(listener: &TcpListener, stopping: &AtomicBool, registry: &Arc<Registry>) {
    let mut connections: VecDeque<(Weak<TcpStream>, JoinHandle<()>)> = VecDeque::new();
    for stream in listener.incoming() {
        if stopping.load(Ordering::Acquire) {
            return;
        }
        let stream = match stream {
            Ok(stream) => Arc::new(stream),
            Err(error) => {
                // Back off, since errors such as EMFILE persist.
                tracing::warn!(%error, "cannot accept a metrics connection");
                std::thread::sleep(Duration::from_millis(100));
                continue;
            }
        };
        connections.retain(|(_, thread)| !thread.is_finished());
        if connections.len() >= CONNECTIONS_MAX
            && let Some((oldest, thread)) = connections.pop_front()
        {
            // Either failure means that the connection has already ended.
            let _ = oldest.upgrade().map(|oldest| oldest.shutdown(Shutdown::Both));
            let _ = thread.join();
        }
        let (registry, connection) = (Arc::clone(registry), Arc::downgrade(&stream));
        let work = move || {
            if let Err(error) = exchange(&stream, &registry) {
                tracing::debug!(%error, "metrics connection failed");
            }
        };
        match std::thread::Builder::new().name("metrics-reply".into()).spawn(work) {
            Ok(thread) => connections.push_back((connection, thread)),
            Err(error) => tracing::warn!(%error, "cannot spawn a metrics thread"),
        }
    }
}

fn exchange(mut stream: &TcpStream, registry: &Registry) -> io::Result<()> {
    stream.set_write_timeout(Some(EXCHANGE_TIMEOUT))?;
    let head = read_head(stream)?;
    let (status, content_type, body) = respond(&head, registry);
    let content_length = body.len();
    let with_body = !head.starts_with(b"HEAD ");
    write!(
        stream,
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {content_length}\r\nConnection: close\r\n\r\n{}",
        if with_body { &body } else { "" },
    )?;
    stream.shutdown(Shutdown::Write)
}

/// Reads the request line and headers. No supported request has a body.
fn read_head(mut stream: &TcpStream) -> io::Result<Vec<u8>> {
    let deadline = Instant::now() + EXCHANGE_TIMEOUT;
    let mut head = Vec::new();
    let mut chunk = [0; 1024];
    while !head.windows(4).any(|end| end == b"\r\n\r\n") {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        stream.set_read_timeout(Some(remaining))?;
        let count = stream.read(&mut chunk)?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        head.extend_from_slice(chunk.get(..count).unwrap_or_default());
        if head.len() > REQUEST_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
    Ok(head)
}

const PLAIN: &str = "text/plain; charset=utf-8";
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

fn respond(head: &[u8], registry: &Registry) -> (&'static str, &'static str, String) {
    let line = head.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let line = String::from_utf8_lossy(line);
    let mut fields = line.split(' ');
    let (method, target, version) = (fields.next(), fields.next(), fields.next());
    if !version.is_some_and(|version| version.starts_with("HTTP/1.")) || fields.next().is_some() {
        return ("400 Bad Request", PLAIN, "expected an HTTP/1.x request\n".into());
    }
    let path = target.and_then(|target| target.split('?').next());
    match (method, path) {
        (Some("GET" | "HEAD"), Some("/metrics")) => ("200 OK", OPENMETRICS, registry.snapshot().prometheus()),
        (Some("GET" | "HEAD"), _) => ("404 Not Found", PLAIN, "not found; use /metrics\n".into()),
        _ => ("405 Method Not Allowed", PLAIN, "method not allowed; use GET /metrics\n".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server() -> MetricsServer {
        let registry = Registry::new();
        registry.counter("scifs_tests_total", "Tests.", &[]).add(7);
        MetricsServer::start("127.0.0.1:0", &registry).unwrap()
    }

    fn request(server: &MetricsServer, request: &[u8]) -> String {
        let mut stream = TcpStream::connect(server.address()).unwrap();
        // Ignore errors: the server resets the connection if the request is too large.
        let _ = stream.write_all(request);
        let mut text = Vec::new();
        let _ = stream.read_to_end(&mut text);
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn serves_only_the_metrics_path() {
        let server = server();
        let text = request(&server, b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n");
        assert!(text.starts_with("HTTP/1.1 200 OK\r\n") && text.contains("scifs_tests_total 7\n"), "{text}");
        let head = request(&server, b"HEAD /metrics?x=1 HTTP/1.0\r\n\r\n");
        assert!(head.starts_with("HTTP/1.1 200 ") && head.ends_with("\r\n\r\n"), "{head}");
        assert!(request(&server, b"GET / HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 404 "));
        assert!(request(&server, b"POST /metrics HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 405 "));
        assert!(request(&server, b"\xff\0 nonsense\r\n\r\n").starts_with("HTTP/1.1 400 "));
    }

    #[test]
    fn survives_oversized_requests_and_idle_clients() {
        let server = server();
        assert_eq!(request(&server, &vec![b'x'; 100_000]), "");
        let _idle: Vec<_> =
            (0..2 * CONNECTIONS_MAX).map(|_| TcpStream::connect(server.address()).unwrap()).collect();
        assert!(request(&server, b"GET /metrics HTTP/1.1\r\n\r\n").contains("scifs_tests_total 7\n"));
    }

    #[test]
    fn bind_error_names_the_address() {
        let server = server();
        let address = server.address().to_string();
        let error = MetricsServer::start(&address, &Registry::new()).unwrap_err().to_string();
        assert!(error.contains(&address) && error.contains("metrics=HOST:PORT"), "{error}");
    }
}
