//! The two sources of connections: an abstract socket, and CONNECT ioctls from other network namespaces.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, unbounded};
use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, socket_with};
use rustix::rand::{GetRandomFlags, getrandom};
use scifs_abi as abi;

use crate::vm::host::ConnectRequest;

pub(super) const BACKLOG: i32 = 128;

/// The attach thread's side.
pub(crate) struct Listener {
    pub(super) socket: OwnedFd,
    /// An eventfd that is readable while requests are queued.
    pub(super) kick: Arc<OwnedFd>,
    requests: Receiver<ConnectRequest>,
}

/// The side that serves ioctls.
pub(crate) struct Endpoint {
    pub(crate) name: abi::Name,
    kick: Arc<OwnedFd>,
    requests: Sender<ConnectRequest>,
}

/// Binds a listening socket to a unique abstract name.
pub(crate) fn listen() -> Result<(Listener, Endpoint), Errno> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    let mut random = [0; 8];
    getrandom(&mut random, GetRandomFlags::empty())?;
    // A kernel without namespace cookies is also too old for the fast path, but can still mount.
    let suffix = abi::namespace_suffix(socket.as_fd()).unwrap_or_default();
    let name = format!("scifs-{}-{:016x}{suffix}", std::process::id(), u64::from_ne_bytes(random));
    bind(&socket, &SocketAddrUnix::new_abstract_name(name.as_bytes())?)?;
    rustix::net::listen(&socket, BACKLOG)?;
    let name = abi::name(&name).ok_or(Errno::NAMETOOLONG)?;
    let kick = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
    // Each request is a blocked system call, so the number of threads on the machine bounds the queue.
    let (sender, receiver) = unbounded();
    let listener = Listener { socket, kick: Arc::clone(&kick), requests: receiver };
    Ok((listener, Endpoint { name, kick, requests: sender }))
}

impl Listener {
    pub(super) fn take_requests(&self) -> Vec<ConnectRequest> {
        // Fails only if the counter is already zero.
        let _ = rustix::io::read(&self.kick, &mut [0; 8]);
        self.requests.try_iter().collect()
    }
}

impl Endpoint {
    /// Passes a request to the attach thread.
    pub(crate) fn submit(&self, request: ConnectRequest) {
        match self.requests.send(request) {
            // Fails only if the counter is full, in which case a wakeup is already pending.
            Ok(()) => _ = rustix::io::write(&self.kick, &1_u64.to_ne_bytes()),
            Err(unsent) => (unsent.0.done)(Err(Errno::CONNREFUSED)),
        }
    }
}
