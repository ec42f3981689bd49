//! A read-only HTTP server, for the `metrics=` option and for `scifs dashboard`.
//!
//! Concurrent connections, the size of a request and the duration of an exchange are all bounded.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use scios::metrics::Registry;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

/// At this limit a new connection evicts the oldest, so that idle clients cannot lock out others.
const CONNECTIONS_MAX: usize = 32;
/// Browsers send the cookies of all servers on a host, whatever their port.
const REQUEST_BYTES_MAX: usize = 32 * 1024;
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const HANDLER_THREADS_MAX: usize = 8;
/// Errors of `accept`, such as EMFILE, tend to persist.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Answers a GET or HEAD request. It may block.
type Handler = dyn Fn(&Parts) -> Response<String> + Send + Sync;

#[derive(Debug, thiserror::Error)]
#[error("cannot serve metrics on {address}: {source}; choose another metrics=HOST:PORT")]
pub struct MetricsError {
    address: String,
    source: io::Error,
}

/// Serves requests until dropped.
#[derive(Debug)]
pub struct HttpServer {
    address: SocketAddr,
    accepting: AbortHandle,
    thread: Option<JoinHandle<()>>,
}

impl HttpServer {
    pub fn start(
        address: &str,
        handler: impl Fn(&Parts) -> Response<String> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime
            .enable_all()
            .max_blocking_threads(HANDLER_THREADS_MAX)
            .thread_name("http-reply")
            .build()?;
        let listener = {
            let _context = runtime.enter();
            TcpListener::from_std(listener)?
        };
        let task = runtime.spawn(accept(listener, Arc::new(handler)));
        let accepting = task.abort_handle();
        let thread =
            std::thread::Builder::new().name("http".into()).spawn(move || _ = runtime.block_on(task))?;
        Ok(Self { address, accepting, thread: Some(thread) })
    }

    /// Serves `/metrics`, without authentication. It exposes only metric values and member names.
    pub fn for_metrics(address: &str, registry: &Arc<Registry>) -> Result<Self, MetricsError> {
        let registry = Arc::clone(registry);
        let server = Self::start(address, move |request| match request.uri.path() {
            "/metrics" => ok(OPENMETRICS, registry.snapshot().prometheus()),
            _ => error(StatusCode::NOT_FOUND, "not found; use /metrics"),
        });
        server.map_err(|source| MetricsError { address: address.into(), source })
    }

    /// Returns the bound address, including the assigned port if port 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.accepting.abort();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the HTTP thread panicked");
        }
    }
}

pub fn ok(content_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub fn error(status: StatusCode, message: &str) -> Response<String> {
    let mut response = ok("text/plain; charset=utf-8", format!("{message}\n"));
    *response.status_mut() = status;
    response
}

async fn accept(listener: TcpListener, handler: Arc<Handler>) {
    let mut connections = VecDeque::<AbortHandle>::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                connections.retain(|connection| !connection.is_finished());
                if connections.len() >= CONNECTIONS_MAX {
                    connections.pop_front().inspect(AbortHandle::abort);
                }
                connections.push_back(tokio::spawn(exchange(stream, Arc::clone(&handler))).abort_handle());
                // Let an evicted connection close before the next is accepted.
                tokio::task::yield_now().await;
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn exchange(stream: TcpStream, handler: Arc<Handler>) {
    let service = service_fn(move |request: Request<_>| {
        let (handler, (request, _)) = (Arc::clone(&handler), request.into_parts());
        tokio::task::spawn_blocking(move || match request.method {
            Method::GET | Method::HEAD => handler(&request),
            _ => error(StatusCode::METHOD_NOT_ALLOWED, "method not allowed; use GET"),
        })
    });
    let mut options = http1::Builder::new();
    options.keep_alive(false).half_close(true).max_buf_size(REQUEST_BYTES_MAX);
    let connection = options.serve_connection(TokioIo::new(stream), service);
    if let Ok(Err(error)) = tokio::time::timeout(EXCHANGE_TIMEOUT, connection).await {
        tracing::debug!(%error, "HTTP connection failed");
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use super::*;

    fn server() -> HttpServer {
        let registry = Registry::new();
        registry.counter("scifs_tests_total", "Tests.", &[]).add(7);
        HttpServer::for_metrics("127.0.0.1:0", &registry).unwrap()
    }

    fn request(server: &HttpServer, request: &[u8]) -> String {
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
        let head = request(&server, b"HEAD /metrics?x=1 HTTP/1.1\r\n\r\n");
        assert!(head.starts_with("HTTP/1.1 200 ") && head.ends_with("\r\n\r\n"), "{head}");
        assert!(request(&server, b"GET / HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 404 "));
        assert!(request(&server, b"POST /metrics HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 405 "));
        assert!(request(&server, b"\xff\0 nonsense\r\n\r\n").starts_with("HTTP/1.1 400 "));
    }

    #[test]
    fn survives_oversized_requests_and_idle_clients() {
        let server = server();
        let oversized = format!("GET /metrics HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(4 * REQUEST_BYTES_MAX));
        assert!(!request(&server, oversized.as_bytes()).contains("scifs_tests_total"));
        let _idle: Vec<_> =
            (0..2 * CONNECTIONS_MAX).map(|_| TcpStream::connect(server.address()).unwrap()).collect();
        assert!(request(&server, b"GET /metrics HTTP/1.1\r\n\r\n").contains("scifs_tests_total 7\n"));
    }

    #[test]
    fn bind_error_names_the_address() {
        let server = server();
        let address = server.address().to_string();
        let error = HttpServer::for_metrics(&address, &Registry::new()).unwrap_err().to_string();
        assert!(error.contains(&address) && error.contains("metrics=HOST:PORT"), "{error}");
    }
}
