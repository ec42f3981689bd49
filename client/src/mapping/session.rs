//! A connection to a daemon's attach socket, with one request outstanding at a time.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout, socket_cookie};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use rustix::rand::{GetRandomFlags, getrandom};
use scifs_abi::{
    self as abi, Connect, CountArrivals, Done, Fork, ForkKey, Forked, Hello, Inherit, Inherited, Map, Name,
    Segment, Ticket, Welcome, kind, packets,
};

use crate::error::Why;
use crate::sys::{self, Descriptor, Request, move_to_high_number};

/// Send and receive timeout.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The step that fails if a request or its reply is not delivered.
pub(super) const COMMUNICATING: &str = "communicate with the daemon";

#[derive(Debug)]
pub(crate) struct Session {
    name: Name,
    /// `None` after an error, when a late reply could be mistaken for the next one.
    socket: Option<Descriptor>,
    pub(crate) follows_forks: bool,
    /// Set if children recreate this session's mappings. The session must then outlive its socket.
    fork_key: Option<ForkKey>,
}

/// A connection that a process has prepared for its next child.
#[derive(Debug)]
pub(crate) struct ChildConnection {
    name: Name,
    socket: Descriptor,
}

impl ChildConnection {
    /// Passes the daemon a new userfaultfd. Must be called in the child.
    pub(crate) fn open(self) -> Result<Session, Why> {
        let mut session = Session::start(self.name, self.socket, &userfault()?)?;
        session.register_fork_key()?;
        Ok(session)
    }
}

impl Session {
    /// Connects to the daemon that serves `file` and passes it a new userfaultfd.
    pub(crate) fn open(name: &Name, file: BorrowedFd<'_>) -> Result<Self, Why> {
        let userfault = userfault()?;
        let socket = match connect_by_name(name) {
            Err(Errno::NETUNREACH) => connect_by_ioctl(file).map_err(Why::Namespace)?,
            result => result.map_err(connect_failed)?,
        };
        Self::start(*name, socket, &userfault)
    }

    fn start(name: Name, socket: Descriptor, userfault: &OwnedFd) -> Result<Self, Why> {
        let mut session = Self { name, socket: Some(socket), follows_forks: false, fork_key: None };
        let hello = Hello { kind: kind::HELLO, version: abi::VERSION };
        let reply = session.call(&hello.to_bytes(), Some(userfault.as_fd()))?;
        let welcome = Welcome::from_bytes(&reply.packet).map_err(|_| Why::Version)?;
        check_status("pass the userfaultfd", welcome.errno)?;
        session.follows_forks = welcome.flags & abi::FOLLOWS_FORKS != 0;
        Ok(session)
    }

    fn is_open(&self) -> bool {
        self.socket.as_ref().is_some_and(|socket| socket.get().is_ok())
    }

    pub(crate) fn is_connected_to(&self, name: &Name) -> bool {
        self.name == *name && self.is_open()
    }

    /// Exchanges a ticket for the file's memfd.
    pub(crate) fn segment(&mut self, ticket: Ticket) -> Result<OwnedFd, Why> {
        let request = Segment { kind: kind::SEGMENT, reserved: 0, ticket };
        let reply = self.call(&request.to_bytes(), None)?;
        let done = Done::from_bytes(&reply.packet).map_err(|_| Why::Version)?;
        check_status("obtain the memfd", done.errno)?;
        reply.file.ok_or(Why::Version)
    }

    /// Registers a PROT_NONE mapping of a file's memfd with the daemon.
    fn register(&mut self, inode: u64, request: &Request) -> Result<(), Why> {
        let Request { address, length, offset, .. } = *request;
        let map = Map {
            kind: kind::MAP,
            reserved: 0,
            inode,
            address: address as u64,
            bytes: length as u64,
            offset,
        };
        let reply = self.call(&map.to_bytes(), None)?;
        let done = Done::from_bytes(&reply.packet).map_err(|_| Why::Version)?;
        check_status("register the mapping", done.errno)
    }

    /// Registers a PROT_NONE mapping of this process, and gives it the requested protection.
    ///
    /// # Safety
    /// The caller must own the range, and there must be no references into it.
    #[allow(unsafe_code)]
    pub(crate) unsafe fn activate(&mut self, inode: u64, request: &Request) -> Result<(), Why> {
        self.register(inode, request)?;
        let Request { address, length, protection, .. } = *request;
        if !self.follows_forks {
            // A child would access the memfd without a userfaultfd, and so bypass the protocol.
            sys::dont_fork(address, length).map_err(Why::failed("set MADV_DONTFORK"))?;
        }
        // SAFETY: guaranteed by the caller.
        unsafe { sys::protect(address, length, protection) }
            .map_err(Why::failed("set the mapping's protection"))
    }

    /// Returns the memfd of [`CountArrivals`].
    pub(crate) fn count_arrivals(&mut self) -> Result<OwnedFd, Why> {
        let request = CountArrivals { kind: kind::COUNT_ARRIVALS, reserved: 0 };
        let reply = self.call(&request.to_bytes(), None)?;
        let done = Done::from_bytes(&reply.packet).map_err(|_| Why::Version)?;
        check_status("obtain the count of arrivals", done.errno)?;
        reply.file.ok_or(Why::Version)
    }

    pub(crate) fn has_fork_key(&self) -> bool {
        self.fork_key.is_some()
    }

    /// Enables [`Self::prepare_fork`].
    pub(crate) fn register_fork_key(&mut self) -> Result<(), Why> {
        let request = ForkKey { kind: kind::FORK_KEY, reserved: 0, key: random()?, proof: random()? };
        let reply = self.call(&request.to_bytes(), None)?;
        let done = Done::from_bytes(&reply.packet).map_err(|_| Why::Version)?;
        check_status("register a fork key", done.errno)?;
        self.fork_key = Some(request);
        Ok(())
    }

    /// Obtains a connection through which a child can inherit the files that this session maps.
    pub(crate) fn prepare_fork(&mut self) -> Result<ChildConnection, Why> {
        let ForkKey { key, proof, .. } = self.fork_key.ok_or(Why::Forks)?;
        let request = Fork { kind: kind::FORK, reserved: 0, key }.to_bytes();
        let reply = match self.call(&request, None) {
            // The application has closed the socket. The key identifies this process on a new one.
            Err(Why::Lost) => call(&connect_by_name(&self.name).map_err(connect_failed)?, &request, None)?,
            result => result?,
        };
        let forked = Forked::from_bytes(&reply.packet).map_err(|_| Why::Version)?;
        check_status("prepare for a fork", forked.errno)?;
        if forked.proof != proof {
            // The daemon has exited, and another process has bound its name.
            return Err(Why::Lost);
        }
        let socket = reply.file.ok_or(Why::Lost)?;
        Ok(ChildConnection { name: self.name, socket: configure(socket).map_err(connect_failed)? })
    }

    /// Returns the next file that the parent had mapped.
    pub(crate) fn inherit(&mut self) -> Result<Option<InheritedFile>, Why> {
        let reply = self.call(&Inherit { kind: kind::INHERIT, reserved: 0 }.to_bytes(), None)?;
        let inherited = Inherited::from_bytes(&reply.packet).map_err(|_| Why::Version)?;
        if inherited.errno == libc::ENOENT {
            return Ok(None);
        }
        check_status("obtain the memfd", inherited.errno)?;
        let memfd = reply.file.ok_or(Why::Version)?;
        Ok(Some(InheritedFile { inode: inherited.inode, memfd }))
    }

    fn call(&mut self, request: &[u8], file: Option<BorrowedFd<'_>>) -> Result<Reply, Why> {
        let socket = self.socket.as_ref().ok_or(Why::Lost)?;
        let reply = call(socket, request, file);
        if reply.is_err() {
            self.socket = None;
        }
        reply
    }
}

#[derive(Debug)]
pub(crate) struct InheritedFile {
    pub(crate) inode: u64,
    pub(crate) memfd: OwnedFd,
}

struct Reply {
    packet: Vec<u8>,
    file: Option<OwnedFd>,
}

fn call(socket: &Descriptor, request: &[u8], file: Option<BorrowedFd<'_>>) -> Result<Reply, Why> {
    let reply = socket.get().and_then(|socket| {
        packets::send(socket, request, file, true)?;
        receive(socket)
    });
    reply.map_err(|errno| match errno {
        Errno::BADF | Errno::PIPE | Errno::CONNRESET | Errno::NOTCONN => Why::Lost,
        errno => Why::Failed { doing: COMMUNICATING, errno },
    })
}

fn userfault() -> Result<OwnedFd, Why> {
    sys::userfault().map_err(|errno| match errno {
        Errno::PERM => Why::NoUserfault,
        errno => Why::Failed { doing: "open a userfaultfd", errno },
    })
}

fn random() -> Result<Ticket, Why> {
    let mut secret = Ticket::default();
    // Requests of up to 256 bytes are never short.
    getrandom(&mut secret, GetRandomFlags::empty()).map_err(Why::failed("generate a fork key"))?;
    Ok(secret)
}

fn check_status(doing: &'static str, errno: i32) -> Result<(), Why> {
    match errno {
        0 => Ok(()),
        errno => Err(Why::Failed { doing, errno: Errno::from_raw_os_error(errno) }),
    }
}

fn connect_failed(errno: Errno) -> Why {
    Why::Failed { doing: "connect to the daemon", errno }
}

/// Connects to the daemon's abstract socket. Fails with ENETUNREACH if that is in another network namespace.
fn connect_by_name(name: &Name) -> Result<Descriptor, Errno> {
    let text = abi::text_of(name).ok_or(Errno::INVAL)?;
    let socket =
        rustix::net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    if !text.ends_with(&abi::namespace_suffix(socket.as_fd())?) {
        return Err(Errno::NETUNREACH);
    }
    let socket = configure(socket)?;
    rustix::net::connect(socket.get()?, &SocketAddrUnix::new_abstract_name(text.as_bytes())?)?;
    Ok(socket)
}

/// Creates a socket pair and has the daemon that serves `file` take one end.
fn connect_by_ioctl(file: BorrowedFd<'_>) -> Result<Descriptor, Errno> {
    let (local, remote) =
        rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    let request = Connect { descriptor: remote.as_raw_fd(), reserved: 0, cookie: socket_cookie(&remote)? };
    sys::ioctl::connect(file, &request)?;
    configure(local)
}

/// Sets a socket's timeouts and moves it to a high descriptor number.
fn configure(socket: OwnedFd) -> Result<Descriptor, Errno> {
    let socket = move_to_high_number(socket);
    set_socket_timeout(&socket, Timeout::Recv, Some(TIMEOUT))?;
    set_socket_timeout(&socket, Timeout::Send, Some(TIMEOUT))?;
    Descriptor::new(socket)
}

fn receive(socket: BorrowedFd<'_>) -> Result<Reply, Errno> {
    let mut packet = [0; abi::PACKET_BYTES_MAX];
    let (length, mut files) = packets::receive(socket, &mut packet, true)?;
    match packet.get(..length) {
        None | Some([]) => Err(Errno::PIPE),
        Some(bytes) => Ok(Reply { packet: bytes.to_vec(), file: files.pop() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (OwnedFd, OwnedFd) {
        rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)
            .unwrap()
    }

    #[test]
    fn a_packet_arrives_with_its_descriptor() {
        let (client, daemon) = pair();
        let file = rustix::fs::memfd_create("test", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        packets::send(client.as_fd(), b"with", Some(file.as_fd()), true).unwrap();
        packets::send(client.as_fd(), b"without", None, true).unwrap();
        let Reply { packet, file: got } = receive(daemon.as_fd()).unwrap();
        assert_eq!(packet, b"with");
        let inode = |file: &OwnedFd| rustix::fs::fstat(file).unwrap().st_ino;
        assert_eq!(inode(&got.unwrap()), inode(&file));
        assert!(matches!(receive(daemon.as_fd()), Ok(Reply { packet, file: None }) if packet == b"without"));
    }

    #[test]
    fn a_connection_for_a_child_is_accepted_only_with_the_proof() {
        let fork_key = ForkKey { kind: kind::FORK_KEY, reserved: 0, key: [1; 16], proof: [2; 16] };
        for (proof, expected) in [(fork_key.proof, Ok(())), (fork_key.key, Err(Why::Lost))] {
            let (client, daemon) = pair();
            let reply = Forked { errno: 0, reserved: 0, proof }.to_bytes();
            packets::send(daemon.as_fd(), &reply, Some(pair().0.as_fd()), true).unwrap();
            let name = [0; abi::NAME_BYTES];
            let socket = Descriptor::new(client).ok();
            let mut session = Session { name, socket, follows_forks: false, fork_key: Some(fork_key) };
            assert_eq!(session.prepare_fork().map(drop), expected);
        }
    }

    #[test]
    fn a_closed_or_missing_daemon_socket_is_an_error() {
        let (client, daemon) = pair();
        drop(daemon);
        assert_eq!(receive(client.as_fd()).map(drop), Err(Errno::PIPE));
        assert_eq!(packets::send(client.as_fd(), b"x", None, true), Err(Errno::PIPE));
        let unbound = format!("scifs-unbound{}", abi::namespace_suffix(client.as_fd()).unwrap());
        assert_eq!(connect_by_name(&abi::name(&unbound).unwrap()).map(drop), Err(Errno::CONNREFUSED));
        assert_eq!(connect_by_name(&abi::name("scifs-foreign@0").unwrap()).map(drop), Err(Errno::NETUNREACH));
    }
}
