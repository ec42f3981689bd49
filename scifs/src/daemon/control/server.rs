//! The server side of the control socket. A single thread handles one request at a time. Each cut and
//! restore gets its own thread, and the requests of monitors share a pool.

use std::fs::{DirBuilder, remove_file};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use parking_lot::Mutex;
use scios::WorkerPool;
use serde_json::{Value, json};

use super::{
    ControlError, EXCHANGE_TIMEOUT_S, MONITOR_PREFIXES, MONITOR_QUEUE_MAX, MONITOR_THREADS_MAX,
    REQUEST_BYTES_MAX, WATCH_EXIT, cut, restore, socket_path,
};
use crate::checkpoint::cut::{ClusterSource, Credentials};

/// Maps a request of a user to its response, or to `None` if the request is unknown.
pub type Handler = dyn Fn(&str, Credentials) -> Option<Value> + Send + Sync;

/// The clients that wait for the node to exit.
#[derive(Debug, Default)]
struct Watchers {
    streams: Vec<UnixStream>,
    outcome: Option<String>,
}

impl Watchers {
    /// Sends the outcome if it is known, and forgets the clients that have hung up.
    fn notify(&mut self) {
        // Even an empty write fails on a closed connection.
        let bytes = self.outcome.as_deref().unwrap_or_default().as_bytes();
        self.streams.retain(|mut stream| stream.write(bytes).is_ok_and(|written| written == 0));
    }
}

/// A node's control socket. Dropping it stops the thread and removes the socket file.
#[derive(Debug)]
pub struct Server {
    path: PathBuf,
    stopping: Arc<AtomicBool>,
    watchers: Arc<Mutex<Watchers>>,
    cuts: Arc<OnceLock<ClusterSource>>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    /// Binds the socket for node `name`, replacing a stale socket file left by a killed node.
    pub fn start(name: &str, handler: Arc<Handler>) -> Result<Self, ControlError> {
        let path = socket_path(name);
        let listen_error = |source| ControlError::Listen { path: path.clone(), source };
        if let Some(dir) = path.parent() {
            ensure_private_dir(dir)?;
        }
        if UnixStream::connect(&path).is_ok() {
            return Err(ControlError::NameTaken { name: name.into(), path });
        }
        match remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(listen_error(error)),
            _ => {}
        }
        let listener = UnixListener::bind(&path).map_err(listen_error)?;
        let stopping = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&stopping);
        let watchers = Arc::<Mutex<Watchers>>::default();
        let shared_watchers = Arc::clone(&watchers);
        let cuts = Arc::<OnceLock<ClusterSource>>::default();
        let shared_cuts = Arc::clone(&cuts);
        let thread = std::thread::Builder::new()
            .name("control".into())
            .spawn(move || serve(&listener, &stop, &handler, &shared_watchers, &shared_cuts))
            .map_err(listen_error)?;
        Ok(Self { path, stopping, watchers, cuts, thread: Some(thread) })
    }

    /// Starts serving restores and the requests of a [`RemoteSource`](super::RemoteSource).
    pub fn serve_cuts(&self, source: ClusterSource) {
        self.cuts.get_or_init(|| source);
    }

    /// Sends `outcome` to every [`ExitWatch`](super::ExitWatch).
    pub fn report_exit(&self, outcome: &Value) {
        let mut watchers = self.watchers.lock();
        watchers.outcome = Some(outcome.to_string());
        watchers.notify();
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stopping.store(true, Ordering::Release);
        // Connect to wake the thread from `accept`. If that fails, the listener is already gone.
        if UnixStream::connect(&self.path).is_ok()
            && let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the control thread panicked");
        }
        if let Err(error) = remove_file(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "cannot remove the control socket");
        }
    }
}

/// Creates a directory with mode 0700, or verifies that only the current user can write to it. Under a shared
/// parent such as `/tmp`, another user could have created it to intercept requests.
pub fn ensure_private_dir(dir: &Path) -> Result<(), ControlError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|source| ControlError::Listen { path: dir.into(), source })?;
    if is_private_dir(dir) { Ok(()) } else { Err(ControlError::InsecureDir { dir: dir.into() }) }
}

/// Returns whether `dir` is a directory, not a symlink, that only the current user can write to.
pub fn is_private_dir(dir: &Path) -> bool {
    dir.symlink_metadata().is_ok_and(|metadata| {
        let owned = metadata.uid() == rustix::process::getuid().as_raw();
        metadata.is_dir() && owned && metadata.mode() & 0o022 == 0
    })
}

fn serve(
    listener: &UnixListener,
    stopping: &AtomicBool,
    handler: &Arc<Handler>,
    watchers: &Mutex<Watchers>,
    cuts: &OnceLock<ClusterSource>,
) {
    let monitors = WorkerPool::new("control-monitor", MONITOR_THREADS_MAX, MONITOR_QUEUE_MAX);
    for stream in listener.incoming() {
        if stopping.load(Ordering::Acquire) {
            return;
        }
        let result = stream.and_then(|stream| exchange(stream, handler, watchers, cuts, &monitors));
        if let Err(error) = result {
            tracing::debug!(%error, "control connection failed");
        }
    }
}

fn exchange(
    stream: UnixStream,
    handler: &Arc<Handler>,
    watchers: &Mutex<Watchers>,
    cuts: &OnceLock<ClusterSource>,
    monitors: &WorkerPool,
) -> std::io::Result<()> {
    // The socket's mode depends on the umask, and an existing directory may be world-readable.
    let peer = getsockopt(&stream, PeerCredentials)?;
    if peer.uid() != 0 && peer.uid() != rustix::process::getuid().as_raw() {
        return Err(std::io::ErrorKind::PermissionDenied.into());
    }
    let timeout = Some(Duration::from_secs(EXCHANGE_TIMEOUT_S));
    stream.set_read_timeout(timeout)?;
    stream.set_write_timeout(timeout)?;
    let mut line = String::new();
    BufReader::new((&stream).take(REQUEST_BYTES_MAX)).read_line(&mut line)?;
    let request = line.trim_end();
    if request == WATCH_EXIT {
        let mut watchers = watchers.lock();
        watchers.streams.push(stream);
        watchers.notify();
        return Ok(());
    }
    if let Some(base) = request.strip_prefix(cut::REQUEST_PREFIX) {
        let base = serde_json::from_str(base)?;
        let Some(source) = cuts.get().cloned() else { return cut::refuse(&stream) };
        let serve = move || {
            if let Err(error) = cut::serve(&source, peer, base, &stream) {
                tracing::info!(%error, "the client of a cut has gone");
            }
        };
        return std::thread::Builder::new().name("cut-client".into()).spawn(serve).map(drop);
    }
    if request == restore::REQUEST {
        let services = cuts.get().and_then(ClusterSource::services);
        let serve = move || {
            if let Err(error) = restore::serve(services.as_deref(), peer.uid(), &stream) {
                tracing::info!(%error, "the client of a restore has gone");
            }
        };
        return std::thread::Builder::new().name("restore".into()).spawn(serve).map(drop);
    }
    let user = super::credentials(peer)?;
    if MONITOR_PREFIXES.iter().any(|prefix| request.starts_with(prefix)) {
        let (handler, request) = (Arc::clone(handler), request.to_owned());
        // A failure only means that the monitor has exited.
        return monitors
            .execute(move || _ = respond(&stream, &*handler, &request, user))
            .map_err(std::io::Error::other);
    }
    respond(&stream, &**handler, request, user)
}

fn respond(
    mut stream: &UnixStream,
    handler: &Handler,
    request: &str,
    user: Credentials,
) -> std::io::Result<()> {
    let reply =
        handler(request, user).unwrap_or_else(|| json!({ "error": format!("unknown request {request:?}") }));
    stream.write_all(reply.to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::control::request;

    /// Returns a temporary directory and a socket path below it.
    fn temp_socket() -> (tempfile::TempDir, String) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run/n.sock").display().to_string();
        (dir, path)
    }

    fn echo() -> Arc<Handler> {
        Arc::new(|request, _| (request == "status").then(|| json!({ "request": request })))
    }

    #[test]
    fn answers_known_requests_and_rejects_unknown_ones() {
        let (_dir, path) = temp_socket();
        let server = Server::start(&path, echo()).unwrap();
        assert_eq!(request(&path, "status").unwrap(), json!({ "request": "status" }));
        assert!(request(&path, "dance").unwrap()["error"].as_str().unwrap().contains("dance"));
        drop(server);
        assert!(matches!(request(&path, "status"), Err(ControlError::NoNode { .. })));
    }

    #[test]
    fn rejects_a_duplicate_name_but_replaces_a_stale_socket() {
        let (_dir, path) = temp_socket();
        let server = Server::start(&path, echo()).unwrap();
        assert!(matches!(Server::start(&path, echo()), Err(ControlError::NameTaken { .. })));
        drop(server);
        drop(UnixListener::bind(&path).unwrap());
        assert!(Path::new(&path).exists(), "the socket file outlives its listener");
        Server::start(&path, echo()).unwrap();
    }

    #[test]
    fn a_blocked_monitor_does_not_hold_up_other_requests() {
        let ((_dir, path), barrier) = (temp_socket(), Arc::new(std::sync::Barrier::new(2)));
        let sampling = Arc::clone(&barrier);
        let handler = move |request: &str, _| {
            (0..2).filter(|_| request != "status").for_each(|_| _ = sampling.wait());
            Some(json!({}))
        };
        let _server = Server::start(&path, Arc::new(handler)).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| request(&path, "sample 1").unwrap());
            barrier.wait();
            let status = request(&path, "status");
            barrier.wait();
            status.unwrap();
        });
    }

    #[test]
    fn rejects_an_oversized_request() {
        let (_dir, path) = temp_socket();
        let _server = Server::start(&path, echo()).unwrap();
        let long = "x".repeat(100_000);
        let response = request(&path, &long);
        assert!(response.is_err() || response.unwrap()["error"].is_string());
        assert_eq!(request(&path, "status").unwrap(), json!({ "request": "status" }));
    }
}
