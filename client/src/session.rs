//! A connection to a daemon's attach socket, with one request outstanding at a time.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout, socket_cookie};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

use crate::abi::{self, Connect, Done, Hello, Map, Name, Segment, Ticket, Welcome, kind};
use crate::attach::Why;
use crate::descriptor::Descriptor;
use crate::packets;
use crate::sys;

/// Send and receive timeout.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The socket is moved to this descriptor number or above if possible, since applications may rely on low
/// ones.
const DESCRIPTOR_MIN: i32 = 900;

#[derive(Debug)]
pub(crate) struct Session {
    name: Name,
    socket: Descriptor,
    pub(crate) follows_forks: bool,
}

impl Session {
    /// Connects to the daemon that serves `file` and passes it a new userfaultfd.
    pub(crate) fn open(name: &Name, file: BorrowedFd<'_>) -> Result<Self, Why> {
        let userfault = sys::userfault().map_err(|errno| match errno {
            Errno::PERM => Why::NoUserfault,
            errno => Why::Failed { doing: "open a userfaultfd", errno },
        })?;
        let socket = match connect_by_name(name) {
            Err(Errno::NETUNREACH) => connect_by_ioctl(file).map_err(Why::Namespace)?,
            result => result.map_err(connect_failed)?,
        };
        let mut session = Self { name: *name, socket, follows_forks: false };
        let hello = Hello { kind: kind::HELLO, version: abi::VERSION };
        let (reply, _) = session.call(&hello.to_bytes(), Some(userfault.as_fd()))?;
        let welcome = Welcome::from_bytes(&reply).map_err(|_| Why::Version)?;
        check_status("pass the userfaultfd", welcome.errno)?;
        session.follows_forks = welcome.flags & abi::FOLLOWS_FORKS != 0;
        Ok(session)
    }

    pub(crate) fn is_connected_to(&self, name: &Name) -> bool {
        self.name == *name && self.socket.get().is_ok()
    }

    /// Exchanges a ticket for the file's memfd.
    pub(crate) fn segment(&self, ticket: Ticket) -> Result<OwnedFd, Why> {
        let request = Segment { kind: kind::SEGMENT, reserved: 0, ticket };
        let (reply, memory) = self.call(&request.to_bytes(), None)?;
        let done = Done::from_bytes(&reply).map_err(|_| Why::Version)?;
        check_status("obtain the memfd", done.errno)?;
        memory.ok_or(Why::Version)
    }

    /// Asks the daemon to serve faults in this range.
    pub(crate) fn map(&self, inode: u64, address: usize, bytes: u64, offset: u64) -> Result<(), Why> {
        let request = Map { kind: kind::MAP, reserved: 0, inode, address: address as u64, bytes, offset };
        let (reply, _) = self.call(&request.to_bytes(), None)?;
        let done = Done::from_bytes(&reply).map_err(|_| Why::Version)?;
        check_status("register the mapping", done.errno)
    }

    fn call(&self, request: &[u8], file: Option<BorrowedFd<'_>>) -> Result<(Vec<u8>, Option<OwnedFd>), Why> {
        let reply = self.socket.get().and_then(|socket| {
            packets::send(socket, request, file, true)?;
            receive(socket)
        });
        reply.map_err(|errno| match errno {
            Errno::BADF | Errno::PIPE | Errno::CONNRESET | Errno::NOTCONN => Why::Lost,
            errno => Why::Failed { doing: "communicate with the daemon", errno },
        })
    }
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
    let socket = rustix::io::fcntl_dupfd_cloexec(&socket, DESCRIPTOR_MIN).unwrap_or(socket);
    set_socket_timeout(&socket, Timeout::Recv, Some(TIMEOUT))?;
    set_socket_timeout(&socket, Timeout::Send, Some(TIMEOUT))?;
    Descriptor::new(socket)
}

fn receive(socket: BorrowedFd<'_>) -> Result<(Vec<u8>, Option<OwnedFd>), Errno> {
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
