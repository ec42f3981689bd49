//! The observer socket, through which every user of a shared mount can look at the node but not change it.
//!
//! It has an abstract name, because no directory is writable for every daemon and safe from other users. The
//! name contains the mount's device number. Requests do not go through the mount itself, since that blocks when
//! the node has no quorum, which is when users most need its status.

#![allow(unsafe_code)]

use std::io::{self, BufReader, Read};
use std::os::fd::AsRawFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::libc;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::Shutdown;
use scifs_control::Refusal;
use scifs_control::mounts::MountEntry;
use scifs_control::protocol::{Call, Request, Response};
use scios::WorkerPool;
use scios::timer::poll_until;

use crate::checkpoint::cut::Credentials;

/// The connections that are served at once. Further ones are refused, so no user waits behind another.
const CONNECTIONS_MAX: usize = 32;
const USER_CONNECTIONS_MAX: usize = 4;

/// The time for sending the whole request, and for each write of the response.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The kernel's limit on the supplementary groups of a process.
const GROUPS_MAX: usize = 65_536;

/// A node outlives its mount briefly, so it may still have the name when the device number is reused.
const BIND_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Answers a user's call.
pub(super) type Handler = dyn Fn(Call, Credentials) -> Result<Response, Refusal> + Send + Sync;

/// A bound observer socket. Dropping it frees the name.
#[derive(Debug)]
pub struct Observers {
    listener: Arc<UnixListener>,
    thread: Option<JoinHandle<()>>,
}

/// What the threads that serve connections share.
struct Service {
    mountpoint: PathBuf,
    handler: Arc<Handler>,
    /// The user of each connection that is being served.
    users: Mutex<Vec<u32>>,
}

/// Counts a connection until it is dropped.
struct Slot {
    service: Arc<Service>,
    uid: u32,
}

impl Observers {
    pub(super) fn start(mounted: &MountEntry, handler: Arc<Handler>) -> io::Result<Self> {
        let address = SocketAddr::from_abstract_name(mounted.observer_name())?;
        let mut bound = Err(io::ErrorKind::AddrInUse.into());
        poll_until(RETRY_INTERVAL, BIND_TIMEOUT, || {
            bound = UnixListener::bind_addr(&address);
            bound.is_ok()
        });
        let listener = Arc::new(bound?);
        let mountpoint = mounted.mountpoint.clone();
        let service = Arc::new(Service { mountpoint, handler, users: Mutex::default() });
        let accepting = Arc::clone(&listener);
        let thread = std::thread::Builder::new()
            .name("observers".into())
            .spawn(move || accept_all(&accepting, &service))?;
        Ok(Self { listener, thread: Some(thread) })
    }
}

impl Drop for Observers {
    fn drop(&mut self) {
        if rustix::net::shutdown(&*self.listener, Shutdown::Both).is_ok()
            && let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the thread of the observer socket panicked");
        }
    }
}

fn accept_all(listener: &UnixListener, service: &Arc<Service>) {
    let pool = WorkerPool::new("observer", CONNECTIONS_MAX, CONNECTIONS_MAX);
    for socket in listener.incoming() {
        let result = match socket {
            Ok(socket) => admit(socket, service, &pool),
            // The socket has been shut down.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => break,
            Err(error) => {
                // The connection stays queued, for example until a descriptor is free.
                std::thread::sleep(RETRY_INTERVAL);
                Err(error)
            }
        };
        if let Err(error) = result {
            tracing::debug!(%error, "an observer's connection failed");
        }
    }
    // A slow client must not delay the node's departure, and the process is about to exit.
    std::mem::forget(pool);
}

/// Passes a connection to a thread of its own, or refuses it. Does not block.
fn admit(socket: UnixStream, service: &Arc<Service>, pool: &WorkerPool) -> io::Result<()> {
    let uid = getsockopt(&socket, PeerCredentials)?.uid();
    let Some(slot) = Slot::take(service, uid) else {
        socket.set_nonblocking(true)?;
        return Response::Refused(Refusal::Busy).write_to(&socket);
    };
    let serve = move || {
        if let Err(error) = slot.service.serve(&socket) {
            tracing::debug!(%error, uid, "an observer's request failed");
        }
    };
    pool.execute(serve).map_err(io::Error::other)
}

impl Service {
    fn serve(&self, socket: &UnixStream) -> io::Result<()> {
        socket.set_write_timeout(Some(TIMEOUT))?;
        let user = credentials(socket)?;
        let reader = TimedReader { socket, deadline: Instant::now() + TIMEOUT };
        let result = match Request::read_from(BufReader::new(reader)) {
            Ok(_) if !may_reach(&self.mountpoint, &user) => {
                Err(Refusal::Failed("you may not search a directory above its mountpoint".into()))
            }
            Ok(Request::Call(call)) => (self.handler)(call, user),
            Ok(_) => Err(Refusal::ReadOnly),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Err(Refusal::Malformed(error.to_string()))
            }
            Err(error) => return Err(error),
        };
        result.unwrap_or_else(Response::Refused).write_to(socket)
    }
}

/// Reads until a deadline, so that a client cannot keep its slot by sending a byte now and then.
struct TimedReader<'a> {
    socket: &'a UnixStream,
    deadline: Instant,
}

impl Read for TimedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        self.socket.set_read_timeout(Some(remaining))?;
        self.socket.read(buffer)
    }
}

impl Slot {
    fn take(service: &Arc<Service>, uid: u32) -> Option<Self> {
        let mut users = service.users.lock();
        let user_connections = users.iter().filter(|user| **user == uid).count();
        if users.len() >= CONNECTIONS_MAX || user_connections >= USER_CONNECTIONS_MAX {
            return None;
        }
        users.push(uid);
        Some(Self { service: Arc::clone(service), uid })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut users = self.service.users.lock();
        if let Some(index) = users.iter().position(|user| *user == self.uid) {
            users.swap_remove(index);
        }
    }
}

/// Returns whether the modes of the directories above a mountpoint let a user get to it.
fn may_reach(mountpoint: &Path, user: &Credentials) -> bool {
    let is_searchable = |directory: &Path| {
        directory
            .metadata()
            .is_ok_and(|found| user.permissions(found.uid(), found.gid(), found.mode()) & 1 != 0)
    };
    user.uid == 0 || mountpoint.ancestors().skip(1).all(is_searchable)
}

/// Returns the user and the groups that a client had when it connected.
fn credentials(socket: &UnixStream) -> io::Result<Credentials> {
    let peer = getsockopt(socket, PeerCredentials)?;
    let mut groups: Vec<libc::gid_t> = vec![0; GROUPS_MAX];
    let mut bytes = size_of_val(groups.as_slice()) as libc::socklen_t;
    let buffer = groups.as_mut_ptr().cast();
    // Neither rustix nor nix wraps this option.
    // SAFETY: `buffer` points to `bytes` writable bytes.
    let result = unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_PEERGROUPS, buffer, &mut bytes)
    };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    groups.truncate(bytes as usize / size_of::<libc::gid_t>());
    groups.push(peer.gid());
    Ok(Credentials { uid: peer.uid(), groups })
}
