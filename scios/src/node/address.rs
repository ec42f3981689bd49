//! Chooses the default listen address and resolves addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use crate::cluster::Address;
use crate::limits::RESOLVED_ADDRESSES_MAX;

const DEFAULT_PORT: u16 = 7000;

/// Chooses a listen address that the seeds in `join` can reach.
///
/// Prefers a seed address that belongs to this host, then the source address of the route to a seed. Falls
/// back to loopback if all seeds are on loopback or unroutable.
pub(super) fn default_listen_address(join: &[String]) -> SocketAddr {
    let members = join.iter().flat_map(|address| resolve(address));
    let routes: Vec<(SocketAddr, IpAddr)> =
        members.filter_map(|member| Some((member, source_ip(member)?))).collect();
    let own = routes.iter().find(|(member, from)| member.ip() == *from).map(|(member, _)| *member);
    let from = routes.first().map_or(Ipv4Addr::LOCALHOST.into(), |(_, from)| *from);
    own.unwrap_or(SocketAddr::new(from, DEFAULT_PORT))
}

/// Resolves an address, so that it can be compared with other spellings. May block on DNS.
///
/// Debian maps each machine's own name to the same loopback address, which thus identifies a node only if
/// `is_local` says that the whole cluster is on this machine.
pub(super) fn identify(text: &str, is_local: bool) -> Address {
    let mut resolved = resolve(text);
    resolved.retain(|socket| is_local || !socket.ip().is_loopback());
    resolved.truncate(RESOLVED_ADDRESSES_MAX);
    Address { text: text.into(), resolved }
}

fn resolve(address: &str) -> Vec<SocketAddr> {
    address.to_socket_addrs().map(Iterator::collect).unwrap_or_default()
}

/// Returns the local IP address that the kernel would use to reach `member`, unless it is loopback.
fn source_ip(member: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr =
        if member.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // Connecting a UDP socket only selects a route; it sends nothing.
    socket.connect(member).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_seeds_select_the_default_address() {
        let default = "127.0.0.1:7000".parse().unwrap();
        assert_eq!(default_listen_address(&[]), default);
        assert_eq!(default_listen_address(&["127.0.0.1:7001".into(), "[::1]:7000".into()]), default);
    }

    #[test]
    fn loopback_addresses_identify_only_the_nodes_of_a_local_cluster() {
        assert!(identify("localhost:7", true).resolved.contains(&"127.0.0.1:7".parse().unwrap()));
        assert_eq!(identify("localhost:7", false).resolved, []);
    }
}
