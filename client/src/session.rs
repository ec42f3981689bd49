//! A connection to a daemon's attach socket, with one request outstanding at a time.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout, socket_cookie};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use rustix::rand::{GetRandomFlags, getrandom};

use crate::abi::{
    self, Connect, Done, Fork, ForkKey, Forked, Hello, Inherit, Inherited, Map, Name, Segment, Ticket,
    Welcome, kind,
};
use crate::attach::Why;
use crate::descriptor::{Descriptor, move_to_high_number};
use crate::packets;
use crate::sys;

/// Send and receive timeout.
const TIMEOUT: Duration = Duration::from_secs(10);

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
        let (reply, _) = session.call(&hello.to_bytes(), Some(userfault.as_fd()))?;
        let welcome = Welcome::from_bytes(&reply).map_err(|_| Why::Version)?;
        check_status("pass the userfaultfd", welcome.errno)?;
        session.follows_forks = welcome.flags & abi::FOLLOWS_FORKS != 0;
        Ok(session)
    }

    pub(crate) fn is_connected_to(&self, name: &Name) -> bool {
        self.name == *name && self.socket.as_ref().is_some_and(|socket| socket.get().is_ok())
    }

    /// Exchanges a ticket for the file's memfd.
    pub(crate) fn segment(&mut self, ticket: Ticket) -> Result<OwnedFd, Why> {
        let request = Segment { kind: kind::SEGMENT, reserved: 0, ticket };
        let (reply, memory) = self.call(&request.to_bytes(), None)?;
        let done = Done::from_bytes(&reply).map_err(|_| Why::Version)?;
        check_status("obtain the memfd", done.errno)?;
        memory.ok_or(Why::Version)
    }

    /// Asks the daemon to serve faults in this range.
    pub(crate) fn map(&mut self, inode: u64, address: usize, bytes: u64, offset: u64) -> Result<(), Why> {
        let request = Map { kind: kind::MAP, reserved: 0, inode, address: address as u64, bytes, offset };
        let (reply, _) = self.call(&request.to_bytes(), None)?;
        let done = Done::from_bytes(&reply).map_err(|_| Why::Version)?;
        check_status("register the mapping", done.errno)
    }

    pub(crate) fn has_fork_key(&self) -> bool {
        self.fork_key.is_some()
    }

    /// Enables [`Self::prepare_fork`].
    pub(crate) fn register_fork_key(&mut self) -> Result<(), Why> {
        let request = ForkKey { kind: kind::FORK_KEY, reserved: 0, key: random()?, proof: random()? };
        let (reply, _) = self.call(&request.to_bytes(), None)?;
        let done = Done::from_bytes(&reply).map_err(|_| Why::Version)?;
        check_status("register a fork key", done.errno)?;
        self.fork_key = Some(request);
        Ok(())
    }

    /// Obtains a connection through which a child can inherit the files that this session maps.
    pub(crate) fn prepare_fork(&mut self) -> Result<ChildConnection, Why> {
        let ForkKey { key, proof, .. } = self.fork_key.ok_or(Why::Forks)?;
        let request = Fork { kind: kind::FORK, reserved: 0, key }.to_bytes();
        let (reply, socket) = match self.call(&request, None) {
            Err(Why::Lost) => call(&connect_by_name(&self.name).map_err(connect_failed)?, &request, None)?,
            result => result?,
        };
        let forked = Forked::from_bytes(&reply).map_err(|_| Why::Version)?;
        check_status("prepare for a fork", forked.errno)?;
        let socket = socket.filter(|_| forked.proof == proof).ok_or(Why::Lost)?;
        Ok(ChildConnection { name: self.name, socket: configure(socket).map_err(connect_failed)? })
    }

    /// Returns the inode and memfd of the next file that the parent had mapped.
    pub(crate) fn inherit(&mut self) -> Result<Option<(u64, OwnedFd)>, Why> {
        let (reply, memory) = self.call(&Inherit { kind: kind::INHERIT, reserved: 0 }.to_bytes(), None)?;
        let inherited = Inherited::from_bytes(&reply).map_err(|_| Why::Version)?;
        if inherited.errno == libc::ENOENT {
            return Ok(None);
        }
        check_status("obtain the memfd", inherited.errno)?;
        Ok(Some((inherited.inode, memory.ok_or(Why::Version)?)))
    }

    fn call(&mut self, request: &[u8], file: Option<BorrowedFd<'_>>) -> Result<Reply, Why> {
        call(self.socket.as_ref().ok_or(Why::Lost)?, request, file).inspect_err(|_| self.socket = None)
    }
}

/// A packet and its descriptor.
type Reply = (Vec<u8>, Option<OwnedFd>);

fn call(socket: &Descriptor, request: &[u8], file: Option<BorrowedFd<'_>>) -> Result<Reply, Why> {
    let reply = socket.get().and_then(|socket| {
        packets::send(socket, request, file, true)?;
        receive(socket)
    });
    reply.map_err(|errno| match errno {
        Errno::BADF | Errno::PIPE | Errno::CONNRESET | Errno::NOTCONN => Why::Lost,
        errno => Why::Failed { doing: "communicate with the daemon", errno },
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
    let result = getrandom(&mut secret, GetRandomFlags::empty());
    result.map(|_| secret).map_err(|errno| Why::Failed { doing: "generate a fork key", errno })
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
        Some(bytes) => Ok((bytes.to_vec(), files.pop())),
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
        let (packet, got) = receive(daemon.as_fd()).unwrap();
        assert_eq!(packet, b"with");
        let inode = |file: &OwnedFd| rustix::fs::fstat(file).unwrap().st_ino;
        assert_eq!(inode(&got.unwrap()), inode(&file));
        assert!(matches!(receive(daemon.as_fd()), Ok((packet, None)) if packet == b"without"));
    }

    #[test]
    fn a_connection_for_a_child_is_accepted_only_with_the_proof() {
        let fork_key = ForkKey { kind: kind::FORK_KEY, reserved: 0, key: [1; 16], proof: [2; 16] };
        for (proof, expected) in [(fork_key.proof, Ok(())), (fork_key.key, Err(Why::Lost))] {
            let (client, daemon) = pair();
            let reply = Forked { errno: 0, reserved: 0, proof }.to_bytes();
            packets::send(daemon.as_fd(), &reply, Some(pair().0.as_fd()), true).unwrap();
            let (name, socket) = ([0; abi::NAME_BYTES], Descriptor::new(client).ok());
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
