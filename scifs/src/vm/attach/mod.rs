//! The attach socket: one connection per process, carrying the packets defined in `scifs_abi`.
//!
//! Any local process can connect, but the server reads only from users that hold a ticket or a fork key.

mod closer;
mod listener;
mod tickets;

use std::collections::HashMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, Weak};
use std::time::Instant;

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::sockopt::{socket_cookie, socket_domain, socket_type};
use rustix::net::{AddressFamily, SocketFlags, SocketType, accept_with, socketpair};
use scifs_abi::{
    self as abi, CountArrivals, Done, Fork, ForkKey, Forked, Hello, Inherit, Inherited, Map, Segment,
    Welcome, kind, packets,
};
use scios::limits::{PAGE_BYTES, SEGMENT_BYTES_MAX};

use self::closer::{Closer, discard, is_userfaultfd};
use self::listener::{BACKLOG, Listener};
pub(super) use self::listener::{Endpoint, listen};
pub(super) use self::tickets::Tickets;
use super::host::ConnectRequest;
use super::limits::{CONNECTIONS_MAX, CONNECTIONS_PER_USER_MAX, MAP_TIMEOUT, PACKET_BATCH_MAX};
use super::process::{Peer, Pidfd, Process, SharedFile};
use super::uffd::{Span, Userfault};

// Reserved epoll tokens. All other tokens are connection IDs.
const LISTENER: u64 = 0;
const KICK: u64 = u64::MAX;

const READY_MAX: usize = 64;
const ROOT: u32 = 0;
const PAGE: u64 = PAGE_BYTES as u64;

/// The operations that client requests invoke on the fast-path service.
pub(super) trait AttachHandler {
    /// Returns whether the user has an unredeemed ticket.
    fn has_ticket(&self, uid: u32) -> bool;
    /// Returns whether one of the user's processes has registered a fork key.
    fn has_fork_key(&self, uid: u32) -> bool;
    /// Returns the proof and the mapped files of the process that registered the key.
    fn prepare_fork(&self, key: &abi::Ticket) -> Option<(abi::Ticket, Vec<SharedFile>)>;
    /// Starts serving the faults of a new process.
    fn add_process(&self, uffd: Userfault, peer: Peer) -> Result<Arc<Process>, Errno>;
    /// Consumes a ticket and returns its file.
    fn redeem(&self, ticket: &abi::Ticket) -> Result<SharedFile, Errno>;
    /// Permits the process one more mapping of a file, and returns that file.
    fn permit_mapping(&self, process: &Arc<Process>, shared: SharedFile) -> Result<SharedFile, Errno>;
    /// Applies the process's pending events and passes any faults to the event thread.
    fn drain_events(&self, process: &Arc<Process>);
    /// Schedules a check for exited processes.
    fn schedule_sweep(&self);
}

struct Connection {
    socket: OwnedFd,
    peer: Peer,
    process: Option<Arc<Process>>,
    /// The parent's files that a forked child has not yet taken.
    inherited: Vec<SharedFile>,
}

struct Server {
    closer: Closer,
    epoll: OwnedFd,
    connections: HashMap<u64, Connection>,
    last_id: u64,
}

/// Serves connections until the handler is dropped.
pub(super) fn serve(handler: &Weak<impl AttachHandler>, listener: Listener) {
    if let Err(error) = try_serve(handler, &listener) {
        tracing::error!(%error, "attach socket failed; new processes cannot use the fast path");
    }
}

fn try_serve(weak: &Weak<impl AttachHandler>, listener: &Listener) -> Result<(), Errno> {
    let closer = Closer::start().map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::AGAIN))?;
    let epoll = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&epoll, &listener.socket, EventData::new_u64(LISTENER), EventFlags::IN)?;
    epoll::add(&epoll, &listener.kick, EventData::new_u64(KICK), EventFlags::IN)?;
    let mut server = Server { closer, epoll, connections: HashMap::new(), last_id: LISTENER };
    let mut ready = Vec::with_capacity(READY_MAX);
    loop {
        ready.clear();
        // Dropping the handler raises no event, so check periodically.
        let timeout = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };
        match epoll::wait(&server.epoll, rustix::buffer::spare_capacity(&mut ready), Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error),
        }
        let Some(handler) = weak.upgrade() else { return Ok(()) };
        for event in &ready {
            match event.data.u64() {
                LISTENER => server.accept(&*handler, &listener.socket),
                KICK => {
                    for request in listener.take_requests() {
                        let result = server.adopt(&*handler, &request);
                        (request.done)(result);
                    }
                }
                id => server.on_readable(&*handler, id),
            }
        }
    }
}

impl Server {
    fn accept(&mut self, handler: &impl AttachHandler, listener: &OwnedFd) {
        // Bound the batch, so that a flood of connections cannot starve the established ones.
        for _ in 0..BACKLOG {
            let Ok(socket) = accept_with(listener, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK) else {
                return;
            };
            let peer = getsockopt(&socket, PeerCredentials).ok();
            let is_known = |uid| handler.has_ticket(uid) || handler.has_fork_key(uid);
            let Some(peer) = peer.filter(|peer| is_known(peer.uid())) else {
                discard(socket);
                continue;
            };
            // A refused peer sees the connection close.
            let _ = self.admit(Connection::new(socket, Peer::new(peer.uid(), peer.pid().unsigned_abs())));
        }
    }

    /// Takes the socket that a CONNECT ioctl names from the calling process.
    fn adopt(&mut self, handler: &impl AttachHandler, request: &ConnectRequest) -> Result<(), Errno> {
        let ConnectRequest { socket: named, uid, thread, .. } = *request;
        if named.descriptor < 0 || named.reserved != 0 {
            return Err(Errno::INVAL);
        }
        if !handler.has_ticket(uid) {
            return Err(Errno::ACCESS);
        }
        if self.closer.is_over_limit(uid) {
            return Err(Errno::MFILE);
        }
        let socket = Pidfd::for_thread(thread).ok_or(Errno::SRCH)?.duplicate(named.descriptor)?;
        // These calls cannot block on any kind of file. The cookie matters if the calling thread does not
        // share the descriptor table of its process.
        let is_named_socket = socket_domain(&socket) == Ok(AddressFamily::UNIX)
            && socket_type(&socket) == Ok(SocketType::SEQPACKET)
            && socket_cookie(&socket) == Ok(named.cookie);
        match getsockopt(&socket, PeerCredentials) {
            Ok(peer) if is_named_socket && peer.uid() == uid => {
                self.admit(Connection::new(socket, Peer::new(uid, peer.pid().unsigned_abs())))
            }
            _ => {
                self.closer.close(uid, socket);
                Err(Errno::INVAL)
            }
        }
    }

    /// Starts serving a connection, or closes it if a limit is reached.
    fn admit(&mut self, connection: Connection) -> Result<(), Errno> {
        let uid = connection.peer.uid;
        let user_count = self.connections.values().filter(|known| known.peer.uid == uid).count();
        let too_many =
            uid != ROOT && user_count >= CONNECTIONS_PER_USER_MAX || self.closer.is_over_limit(uid);
        if self.connections.len() >= CONNECTIONS_MAX || too_many {
            tracing::warn!(uid, "attach connection refused: limit reached");
            discard(connection.socket);
            return Err(Errno::MFILE);
        }
        self.last_id += 1;
        epoll::add(&self.epoll, &connection.socket, EventData::new_u64(self.last_id), EventFlags::IN)?;
        self.connections.insert(self.last_id, connection);
        Ok(())
    }

    fn on_readable(&mut self, handler: &impl AttachHandler, id: u64) {
        for _ in 0..PACKET_BATCH_MAX {
            let Some(connection) = self.connections.get_mut(&id) else { return };
            match connection.handle_packet(handler, &self.closer) {
                Ok(None) => {}
                // If it is refused, the child sees the connection close.
                Ok(Some(child)) => _ = self.admit(child),
                Err(Errno::AGAIN) => return,
                Err(error) => {
                    tracing::debug!(%error, pid = connection.peer.pid, "attach connection closed");
                    // Closing an adopted socket would not remove it from the set if the client has kept it.
                    let _ = epoll::delete(&self.epoll, &connection.socket);
                    // The process stays attached for as long as its address space exists.
                    self.connections.remove(&id);
                    return handler.schedule_sweep();
                }
            }
        }
    }
}

impl Connection {
    fn new(socket: OwnedFd, peer: Peer) -> Self {
        Self { socket, peer, process: None, inherited: Vec::new() }
    }

    /// Handles one packet, and returns the new connection after a FORK request. Any error other than EAGAIN
    /// closes this connection.
    fn handle_packet(
        &mut self,
        handler: &impl AttachHandler,
        closer: &Closer,
    ) -> Result<Option<Self>, Errno> {
        let mut bytes = [0; abi::PACKET_BYTES_MAX + 1];
        let (length, mut files) = packets::receive(self.socket.as_fd(), &mut bytes, false)?;
        let file = files.pop_if(|file| is_userfaultfd(file));
        if !files.is_empty() {
            for file in files {
                closer.close(self.peer.uid, file);
            }
            return Err(Errno::PROTO);
        }
        let packet = bytes.get(..length).filter(|packet| !packet.is_empty()).ok_or(Errno::PIPE)?;
        let packet_kind = packet.first_chunk().map(|kind| u32::from_ne_bytes(*kind));
        match (packet_kind, file) {
            (Some(kind::HELLO), Some(file)) => self.hello(handler, packet, file)?,
            (Some(kind::SEGMENT), None) => self.segment(handler, packet)?,
            (Some(kind::MAP), None) => self.map(handler, packet)?,
            (Some(kind::FORK_KEY), None) => self.set_fork_key(packet)?,
            (Some(kind::FORK), None) => return self.fork(handler, packet),
            (Some(kind::INHERIT), None) => self.inherit(handler, packet)?,
            (Some(kind::COUNT_ARRIVALS), None) => self.count_arrivals(packet)?,
            _ => return Err(Errno::PROTO),
        }
        Ok(None)
    }

    fn hello(&mut self, handler: &impl AttachHandler, packet: &[u8], file: OwnedFd) -> Result<(), Errno> {
        let hello = Hello::from_bytes(packet).map_err(|_| Errno::PROTO)?;
        let welcome = match self.attach(handler, hello, file) {
            Ok(flags) => Welcome { errno: 0, flags },
            Err(error) => {
                tracing::debug!(%error, pid = self.peer.pid, "failed to attach a process");
                Welcome { errno: error.raw_os_error(), flags: 0 }
            }
        };
        self.reply(&welcome.to_bytes(), None)
    }

    /// Starts serving the process's userfaultfd, and returns the flags of the [`Welcome`].
    fn attach(&mut self, handler: &impl AttachHandler, hello: Hello, file: OwnedFd) -> Result<u32, Errno> {
        if hello.version != abi::VERSION {
            return Err(Errno::PROTONOSUPPORT);
        }
        if self.process.is_some() {
            return Err(Errno::ALREADY);
        }
        let (uffd, follows_forks) = Userfault::initialize(file)?;
        self.process = Some(handler.add_process(uffd, self.peer.clone())?);
        Ok(if follows_forks { abi::FOLLOWS_FORKS } else { 0 })
    }

    fn segment(&mut self, handler: &impl AttachHandler, packet: &[u8]) -> Result<(), Errno> {
        let segment = Segment::from_bytes(packet).map_err(|_| Errno::PROTO)?;
        let Some(process) = &self.process else { return self.reply_status(Err(Errno::PERM)) };
        match handler.redeem(&segment.ticket).and_then(|shared| handler.permit_mapping(process, shared)) {
            Ok(shared) => self.reply(&Done { errno: 0, reserved: 0 }.to_bytes(), shared.file.memory().file()),
            Err(error) => self.reply_status(Err(error)),
        }
    }

    fn map(&mut self, handler: &impl AttachHandler, packet: &[u8]) -> Result<(), Errno> {
        let map = Map::from_bytes(packet).map_err(|_| Errno::PROTO)?;
        let Some(process) = &self.process else { return self.reply_status(Err(Errno::PERM)) };
        let mapped = validate_range(&map).and_then(|(span, page)| {
            retry_after_events(handler, process, || process.map(span, map.inode, page))
        });
        self.reply_status(mapped)
    }

    fn count_arrivals(&self, packet: &[u8]) -> Result<(), Errno> {
        CountArrivals::from_bytes(packet).map_err(|_| Errno::PROTO)?;
        let Some(process) = &self.process else { return self.reply_status(Err(Errno::PERM)) };
        match process.count_arrivals() {
            Ok(file) => self.reply(&Done { errno: 0, reserved: 0 }.to_bytes(), Some(file.as_fd())),
            Err(error) => self.reply_status(Err(error)),
        }
    }

    fn set_fork_key(&self, packet: &[u8]) -> Result<(), Errno> {
        let fork_key = ForkKey::from_bytes(packet).map_err(|_| Errno::PROTO)?;
        let Some(process) = &self.process else { return self.reply_status(Err(Errno::PERM)) };
        self.reply_status(process.fork_key.set(fork_key).map_err(|_| Errno::ALREADY))
    }

    fn fork(&self, handler: &impl AttachHandler, packet: &[u8]) -> Result<Option<Self>, Errno> {
        let fork = Fork::from_bytes(packet).map_err(|_| Errno::PROTO)?;
        let Some((proof, inherited)) = handler.prepare_fork(&fork.key) else {
            let refusal = Forked { errno: libc::ESTALE, reserved: 0, proof: abi::Ticket::default() };
            return self.reply(&refusal.to_bytes(), None).map(|()| None);
        };
        let (local, remote) =
            socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        self.reply(&Forked { errno: 0, reserved: 0, proof }.to_bytes(), Some(remote.as_fd()))?;
        Ok(Some(Self { inherited, ..Self::new(local, self.peer.child()) }))
    }

    fn inherit(&mut self, handler: &impl AttachHandler, packet: &[u8]) -> Result<(), Errno> {
        Inherit::from_bytes(packet).map_err(|_| Errno::PROTO)?;
        match self.next_inherited(handler) {
            Ok(shared) => {
                let inherited = Inherited { errno: 0, reserved: 0, inode: shared.file.inode() };
                self.reply(&inherited.to_bytes(), shared.file.memory().file())
            }
            Err(error) => {
                let refusal = Inherited { errno: error.raw_os_error(), reserved: 0, inode: 0 };
                self.reply(&refusal.to_bytes(), None)
            }
        }
    }

    fn next_inherited(&mut self, handler: &impl AttachHandler) -> Result<SharedFile, Errno> {
        let process = self.process.as_ref().ok_or(Errno::PERM)?;
        let shared = self.inherited.pop().ok_or(Errno::NOENT)?;
        handler.permit_mapping(process, shared)
    }

    fn reply_status(&self, result: Result<(), Errno>) -> Result<(), Errno> {
        let errno = result.err().map_or(0, Errno::raw_os_error);
        self.reply(&Done { errno, reserved: 0 }.to_bytes(), None)
    }

    /// Sends a reply without blocking. A client that does not read its replies is disconnected.
    fn reply(&self, bytes: &[u8], file: Option<BorrowedFd<'_>>) -> Result<(), Errno> {
        match packets::send(self.socket.as_fd(), bytes, file, false) {
            Ok(()) => Ok(()),
            Err(Errno::AGAIN) => Err(Errno::NOBUFS),
            Err(error) => Err(error),
        }
    }
}

fn validate_range(map: &Map) -> Result<(Span, u32), Errno> {
    let aligned = [map.address, map.bytes, map.offset].into_iter().all(|value| value.is_multiple_of(PAGE));
    let end = map.offset.checked_add(map.bytes).filter(|end| *end <= SEGMENT_BYTES_MAX);
    if !aligned || map.bytes == 0 || end.is_none() || map.address.checked_add(map.bytes).is_none() {
        return Err(Errno::INVAL);
    }
    let page = u32::try_from(map.offset / PAGE).map_err(|_| Errno::INVAL)?;
    Ok((Span { start: map.address, bytes: map.bytes }, page))
}

/// Retries an operation that fails with EAGAIN while the process has unread events.
fn retry_after_events(
    handler: &impl AttachHandler,
    process: &Arc<Process>,
    operation: impl Fn() -> Result<(), Errno>,
) -> Result<(), Errno> {
    let started = Instant::now();
    loop {
        handler.drain_events(process);
        match operation() {
            Err(Errno::AGAIN) if started.elapsed() < MAP_TIMEOUT => std::thread::yield_now(),
            result => return result,
        }
    }
}
