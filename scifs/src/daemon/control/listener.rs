//! Accepts the connections of the control socket, and chooses the thread that serves each.

use std::fs::remove_file;
use std::io::{self, BufReader};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use scifs_control::protocol::{Call, EXCHANGE_TIMEOUT, Request, Response};
use scifs_control::sockets::{ensure_private_dir, socket_path};
use scifs_control::{ControlError, Refusal};
use scios::WorkerPool;

use crate::checkpoint::cut::Credentials;
use crate::user_map;

const MONITOR_THREADS_MAX: usize = 16;
const MONITOR_QUEUE_MAX: usize = 64;

/// A client that has been authenticated.
pub(super) struct Connection {
    pub(super) socket: UnixStream,
    pub(super) user: Credentials,
}

/// Performs a request and sends its responses.
pub(super) type Handler = dyn Fn(Request, Connection) -> io::Result<()> + Send + Sync;

/// A bound control socket. Dropping it stops the thread and removes the socket file.
#[derive(Debug)]
pub(super) struct Listener {
    path: PathBuf,
    is_stopping: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Listener {
    /// Binds the socket for node `name`, replacing a stale socket file left by a killed node.
    pub(super) fn start(name: &str, handler: Arc<Handler>) -> Result<Self, ControlError> {
        let path = socket_path(name);
        let listen_error = |source| ControlError::Listen { path: path.clone(), source };
        if let Some(dir) = path.parent() {
            ensure_private_dir(dir)?;
        }
        if UnixStream::connect(&path).is_ok() {
            return Err(ControlError::NameTaken { name: name.into(), path });
        }
        if let Err(error) = remove_file(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(listen_error(error));
        }
        let listener = UnixListener::bind(&path).map_err(listen_error)?;
        let is_stopping = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&is_stopping);
        let thread = std::thread::Builder::new()
            .name("control".into())
            .spawn(move || accept_all(&listener, &shared, &handler))
            .map_err(listen_error)?;
        Ok(Self { path, is_stopping, thread: Some(thread) })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::Release);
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

fn accept_all(listener: &UnixListener, is_stopping: &AtomicBool, handler: &Arc<Handler>) {
    let monitors = WorkerPool::new("control-monitor", MONITOR_THREADS_MAX, MONITOR_QUEUE_MAX);
    for socket in listener.incoming() {
        if is_stopping.load(Ordering::Acquire) {
            return;
        }
        if let Err(error) = socket.and_then(|socket| dispatch(socket, handler, &monitors)) {
            tracing::debug!(%error, "control connection failed");
        }
    }
}

/// Reads the request of a new connection, and starts to serve it.
fn dispatch(socket: UnixStream, handler: &Arc<Handler>, monitors: &WorkerPool) -> io::Result<()> {
    let user = authenticate(&socket)?;
    socket.set_read_timeout(Some(EXCHANGE_TIMEOUT))?;
    socket.set_write_timeout(Some(EXCHANGE_TIMEOUT))?;
    let request = match Request::read_from(BufReader::new(&socket)) {
        Ok(request) => request,
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            return Response::Refused(Refusal::Malformed(error.to_string())).write_to(&socket);
        }
        Err(error) => return Err(error),
    };
    let serve = {
        let request = request.clone();
        let handler = Arc::clone(handler);
        move || {
            if let Err(error) = handler(request, Connection { socket, user }) {
                tracing::debug!(%error, "the client of a control request has gone");
            }
        }
    };
    match request {
        // Displays repeat these, and each waits for any silent member. Measuring bandwidth takes a second.
        Request::Call(Call::Sample(_) | Call::Browse { .. } | Call::Bandwidth { .. }) => {
            monitors.execute(serve).map_err(io::Error::other)?
        }
        // These last as long as it takes to copy the file system.
        Request::Cut { .. } | Request::Restore => {
            std::thread::Builder::new().name("control-stream".into()).spawn(serve)?;
        }
        // Clients rely on the other requests being served in the order in which they connected.
        Request::Call(_) | Request::WatchExit => serve(),
    }
    Ok(())
}

/// Returns the user and the groups of a client, if it is root or the node's own user.
fn authenticate(socket: &UnixStream) -> io::Result<Credentials> {
    // The socket's mode depends on the umask, and an existing directory may be world-readable.
    let peer = getsockopt(socket, PeerCredentials)?;
    if peer.uid() != 0 && peer.uid() != rustix::process::getuid().as_raw() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    // A peer other than root is the node's own user, and so has its supplementary groups.
    let groups = rustix::process::getgroups()?.into_iter().map(|group| group.as_raw()).chain([peer.gid()]);
    let uid = if peer.uid() == 0 { 0 } else { user_map::uid(peer.uid()) };
    Ok(Credentials { uid, groups: groups.map(user_map::gid).collect() })
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::Barrier;

    use super::*;
    use scifs_control::Client;
    use scifs_control::reports::sample::Access;

    /// Returns a temporary directory and a socket path below it.
    fn temp_socket() -> (tempfile::TempDir, String) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run/n.sock").display().to_string();
        (dir, path)
    }

    fn acknowledge_all() -> Arc<Handler> {
        Arc::new(|_, connection| Response::Done.write_to(&connection.socket))
    }

    fn send_line(path: &str, line: &str) -> io::Result<Response> {
        let mut socket = UnixStream::connect(path)?;
        socket.write_all(format!("{line}\n").as_bytes())?;
        Response::read_from(&mut BufReader::new(socket))
    }

    #[test]
    fn answers_known_requests_and_rejects_unknown_ones() {
        let (_dir, path) = temp_socket();
        let listener = Listener::start(&path, acknowledge_all()).unwrap();
        let client = Client::new(&path);
        client.leave().unwrap();
        assert!(matches!(client.status(), Err(ControlError::UnexpectedResponse)));
        let response = send_line(&path, r#""dance""#).unwrap();
        assert!(
            matches!(response, Response::Refused(Refusal::Malformed(reason)) if reason.contains("dance"))
        );
        drop(listener);
        assert!(matches!(client.leave(), Err(ControlError::NoNode { .. })));
    }

    #[test]
    fn rejects_a_duplicate_name_but_replaces_a_stale_socket() {
        let (_dir, path) = temp_socket();
        let listener = Listener::start(&path, acknowledge_all()).unwrap();
        assert!(matches!(Listener::start(&path, acknowledge_all()), Err(ControlError::NameTaken { .. })));
        drop(listener);
        drop(UnixListener::bind(&path).unwrap());
        assert!(Path::new(&path).exists(), "the socket file outlives its listener");
        Listener::start(&path, acknowledge_all()).unwrap();
    }

    #[test]
    fn a_blocked_monitor_does_not_hold_up_other_requests() {
        let (_dir, path) = temp_socket();
        let barrier = Arc::new(Barrier::new(2));
        let sampling = Arc::clone(&barrier);
        let handler = move |request, connection: Connection| {
            if let Request::Call(Call::Sample(_)) = request {
                sampling.wait();
                sampling.wait();
                return Response::Refused(Refusal::Rejoining).write_to(&connection.socket);
            }
            Response::Done.write_to(&connection.socket)
        };
        let _listener = Listener::start(&path, Arc::new(handler)).unwrap();
        let client = Client::new(&path);
        std::thread::scope(|scope| {
            let monitor = scope.spawn(|| client.sample(Access::All));
            barrier.wait();
            let other = client.leave();
            barrier.wait();
            other.unwrap();
            assert!(matches!(monitor.join().unwrap(), Err(ControlError::Refused(Refusal::Rejoining))));
        });
    }

    #[test]
    fn rejects_an_oversized_request() {
        let (_dir, path) = temp_socket();
        let _listener = Listener::start(&path, acknowledge_all()).unwrap();
        // The node closes the connection without reading the rest, which may discard its response.
        let response = send_line(&path, &format!(r#"{}{{"call":"leave"}}"#, " ".repeat(100_000)));
        assert!(matches!(response, Err(_) | Ok(Response::Refused(Refusal::Malformed(_)))));
        Client::new(&path).leave().unwrap();
    }
}
