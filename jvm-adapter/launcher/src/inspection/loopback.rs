//! Finds the user at the other end of a TCP connection on this machine, for which there is no `SO_PEERCRED`.

use std::io;
use std::net::{SocketAddr, TcpStream};

use procfs::net::{TcpNetEntry, TcpState};

/// The kernel can skip a row if other sockets come and go while the table is read.
const ATTEMPTS: usize = 3;

/// Returns the owner of the socket that has connected to an IPv4 listener.
pub(super) fn peer_uid(stream: &TcpStream) -> io::Result<u32> {
    let peer = stream.peer_addr()?;
    let own = stream.local_addr()?;
    for _ in 0..ATTEMPTS {
        if let Some(uid) = find_owner(&procfs::net::tcp().map_err(io::Error::other)?, peer, own) {
            return Ok(uid);
        }
        // Java connects to IPv4 addresses from IPv6 sockets. This table is absent if IPv6 is disabled.
        if let Some(uid) = find_owner(&procfs::net::tcp6().unwrap_or_default(), peer, own) {
            return Ok(uid);
        }
    }
    Err(io::Error::other("no process on this machine holds the other end of its connection"))
}

fn find_owner(table: &[TcpNetEntry], local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    // A socket that its process has closed stays in the tables in other states, and then seems to be root's.
    let socket = table.iter().find(|socket| {
        socket.state == TcpState::Established
            && canonical(socket.local_address) == local
            && canonical(socket.remote_address) == remote
    })?;
    Some(socket.uid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_peer_has_an_owner_only_until_it_closes_its_socket() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        assert_eq!(peer_uid(&accepted).unwrap(), rustix::process::geteuid().as_raw());
        drop(client);
        assert!(peer_uid(&accepted).is_err());
    }
}
