//! Finds the user at the other end of a TCP connection on this machine, for which there is no `SO_PEERCRED`.

use std::fs;
use std::io;
use std::net::{SocketAddr, TcpStream};

/// A socket that its process has closed stays in the tables in other states, and then seems to be root's.
const ESTABLISHED: &str = "01";
/// The kernel can skip a row if other sockets come and go while the table is read.
const ATTEMPTS: usize = 3;

/// Returns the owner of the socket that has connected to an IPv4 listener.
pub(super) fn peer_uid(stream: &TcpStream) -> io::Result<u32> {
    let (SocketAddr::V4(peer), SocketAddr::V4(own)) = (stream.peer_addr()?, stream.local_addr()?) else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    for _ in 0..ATTEMPTS {
        let local = format_address(&peer.ip().octets(), peer.port());
        let remote = format_address(&own.ip().octets(), own.port());
        if let Some(uid) = find_owner(&fs::read_to_string("/proc/net/tcp")?, &local, &remote) {
            return Ok(uid);
        }
        // Java connects to IPv4 addresses from IPv6 sockets. This table is absent if IPv6 is disabled.
        let table = fs::read_to_string("/proc/net/tcp6").unwrap_or_default();
        let local = format_address(&peer.ip().to_ipv6_mapped().octets(), peer.port());
        let remote = format_address(&own.ip().to_ipv6_mapped().octets(), own.port());
        if let Some(uid) = find_owner(&table, &local, &remote) {
            return Ok(uid);
        }
    }
    Err(io::Error::other("no process on this machine holds the other end of its connection"))
}

/// The tables show an address as 32-bit words in the machine's byte order.
fn format_address(octets: &[u8], port: u16) -> String {
    let words = octets.as_chunks().0.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word)));
    format!("{}:{port:04X}", words.collect::<String>())
}

fn find_owner(table: &str, local: &str, remote: &str) -> Option<u32> {
    for row in table.lines() {
        let columns: Vec<_> = row.split_whitespace().collect();
        if let [_number, from, to, ESTABLISHED, _queues, _timer, _retransmits, uid, ..] = columns[..]
            && from == local
            && to == remote
        {
            return uid.parse().ok();
        }
    }
    None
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
