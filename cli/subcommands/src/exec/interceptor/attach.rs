//! Connects an intercepted process to a daemon.
//!
//! The process itself creates the userfaultfd, which belongs to its address space, and connects the socket, from
//! which the daemon learns its user and PID. The interceptor then takes both and speaks the protocol.

use std::os::fd::{AsFd, OwnedFd, RawFd};

use rustix::io::Errno;
use rustix::net::sockopt::socket_cookie;
use scifs_abi::{self as abi, Name};
use scifs_client::Why;
use scifs_client::remote::Connection;
use scifs_client::sys::allows_user_mode_only;

use super::target::Target;
use super::tracee::Tracee;

const USERFAULT_FLAGS: u64 = (libc::O_CLOEXEC | libc::O_NONBLOCK) as u64;
const UFFD_USER_MODE_ONLY: u64 = 1;
const USERFAULTFD_IOC_NEW: u64 = 0xaa00;

/// Connects to the daemon that serves `file`, a descriptor of the target.
pub(super) fn connect(
    tracee: &mut Tracee<'_>,
    target: &Target,
    name: &Name,
    file: RawFd,
) -> Result<Connection, Why> {
    let userfault = userfault(tracee).map_err(|errno| match errno {
        Errno::PERM => Why::NoUserfault,
        errno => Why::Failed { doing: "open a userfaultfd", errno },
    })?;
    let socket = match connect_by_name(tracee, target, name) {
        Err(Errno::NETUNREACH) => connect_by_ioctl(tracee, target, file).map_err(Why::Namespace)?,
        result => result.map_err(Why::failed("connect to the daemon"))?,
    };
    Connection::start(name, socket, &userfault)
}

/// Tries the same ways as the client library, in the same order.
fn userfault(tracee: &mut Tracee<'_>) -> Result<OwnedFd, Errno> {
    let mut created = tracee.call(libc::SYS_userfaultfd, &[USERFAULT_FLAGS]);
    if created == Err(Errno::PERM) {
        created = userfault_from_device(tracee);
    }
    if created == Err(Errno::PERM) && allows_user_mode_only() {
        created = tracee.call(libc::SYS_userfaultfd, &[USERFAULT_FLAGS | UFFD_USER_MODE_ONLY]);
    }
    tracee.take(created? as RawFd)
}

fn userfault_from_device(tracee: &mut Tracee<'_>) -> Result<u64, Errno> {
    let path = tracee.put(c"/dev/userfaultfd".to_bytes_with_nul())?;
    let flags = libc::O_RDWR | libc::O_CLOEXEC;
    let device = tracee.call(libc::SYS_open, &[path, flags as u64]).map_err(|_| Errno::PERM)?;
    let created = tracee.call(libc::SYS_ioctl, &[device, USERFAULTFD_IOC_NEW, USERFAULT_FLAGS]);
    tracee.close(device as RawFd);
    created
}

/// Fails with ENETUNREACH if the daemon's socket is in another network namespace.
fn connect_by_name(tracee: &mut Tracee<'_>, target: &Target, name: &Name) -> Result<OwnedFd, Errno> {
    let name = abi::text_of(name).ok_or(Errno::INVAL)?;
    let address = [&(libc::AF_UNIX as u16).to_ne_bytes()[..], &[0], name.as_bytes()].concat();
    let kind = libc::SOCK_SEQPACKET | libc::SOCK_CLOEXEC;
    let descriptor = tracee.call(libc::SYS_socket, &[libc::AF_UNIX as u64, kind as u64, 0])?;
    let connected = target.duplicate(descriptor as RawFd).and_then(|socket| {
        if !name.ends_with(&abi::namespace_suffix(socket.as_fd())?) {
            return Err(Errno::NETUNREACH);
        }
        let pointer = tracee.put(&address)?;
        tracee.call(libc::SYS_connect, &[descriptor, pointer, address.len() as u64])?;
        Ok(socket)
    });
    tracee.close(descriptor as RawFd);
    connected
}

fn connect_by_ioctl(tracee: &mut Tracee<'_>, target: &Target, file: RawFd) -> Result<OwnedFd, Errno> {
    let [local, remote] = tracee.socket_pair()?;
    let local = tracee.take(local);
    let connected = target.duplicate(remote).and_then(socket_cookie).and_then(|cookie| {
        let request = tracee.put(&abi::Connect { descriptor: remote, reserved: 0, cookie }.to_bytes())?;
        tracee.call(libc::SYS_ioctl, &[file as u64, abi::CONNECT.into(), request])
    });
    tracee.close(remote);
    connected.and(local)
}
