//! The addresses and ports of this host that a job may use.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::path::Path;
use std::{fs, io};

use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use serde::{Deserialize, Serialize};

use super::error::ClusterError;
use super::host_name;

// A doc comment would replace the description of the commands.
#[derive(Clone, Debug, clap::Args, Serialize, Deserialize)]
pub struct Network {
    /// Connect the hosts through the network of this interface of rank 0, such as ib0 (default: one that works)
    #[arg(long, value_name = "NAME")]
    interface: Option<String>,
    /// Listen only on these TCP ports, such as 7000-7010. A job takes one on each host, and scifs spread two
    /// (default: any)
    #[arg(long, value_name = "FIRST[-LAST]", value_parser = parse_ports)]
    ports: Option<RangeInclusive<u16>>,
}

fn parse_ports(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first @ 1..), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("use a port such as 7000, or a range such as 7000-7010"),
    }
}

/// A free port, which no other job of this host takes while this value exists.
#[derive(Debug)]
pub(crate) struct Port {
    /// This is 0 if the kernel may choose.
    pub(crate) number: u16,
    /// A socket whose abstract name has the number. Such names have the same scope as ports.
    _claim: Option<UnixDatagram>,
}

impl Network {
    /// Returns the addresses of `--interface`, if that is given. There is at least one.
    pub(crate) fn addresses_of_interface(&self) -> Result<Option<Vec<Address>>, ClusterError> {
        let Some(name) = &self.interface else { return Ok(None) };
        let all = addresses().map_err(ClusterError::Listen)?;
        let (own, others): (Vec<_>, Vec<_>) = all.into_iter().partition(|it| it.interface == *name);
        if own.is_empty() {
            let available: Vec<_> = others.iter().map(|it| format!("{} ({})", it.interface, it.ip)).collect();
            return Err(ClusterError::Interface { name: name.clone(), available: available.join(", ") });
        }
        Ok(Some(own))
    }

    pub(crate) fn reserve_port(&self) -> Result<Port, ClusterError> {
        let Some(ports) = self.ports.clone() else { return Ok(Port { number: 0, _claim: None }) };
        let mut source = io::ErrorKind::AddrInUse.into();
        for number in ports {
            let name = unix::SocketAddr::from_abstract_name(format!("scifs-port-{number}"));
            let claim = name.and_then(|name| UnixDatagram::bind_addr(&name));
            match claim.and_then(|claim| listen_everywhere(number).map(|_| claim)) {
                Ok(claim) => return Ok(Port { number, _claim: Some(claim) }),
                Err(error) => source = error,
            }
        }
        Err(ClusterError::NoPort { host: host_name(), source })
    }

    /// Listens on one address, or on all.
    pub(crate) fn listen(&self, ip: Option<IpAddr>) -> Result<TcpListener, ClusterError> {
        let port = self.reserve_port()?;
        let listener = match ip {
            Some(ip) => TcpListener::bind((ip, port.number)),
            None => listen_everywhere(port.number),
        };
        listener.map_err(ClusterError::Listen)
    }

    /// Listens on a further port, and returns the addresses that another host should try. That of the node is
    /// known to work, but a process in a container may not have it.
    pub(crate) fn listen_beside_node(
        &self,
        node: Option<IpAddr>,
    ) -> Result<(TcpListener, Vec<SocketAddr>), ClusterError> {
        let failed = |source| ClusterError::NoSecondPort { host: host_name(), source };
        let node = node.filter(|ip| !ip.is_unspecified() && TcpListener::bind((*ip, 0)).is_ok());
        let listener = self.listen(node).map_err(|error| match error {
            ClusterError::NoPort { source, .. } | ClusterError::Listen(source) => failed(source),
            other => other,
        })?;
        let port = listener.local_addr().map_err(failed)?.port();
        let mut ips: Vec<_> = match node {
            Some(ip) => vec![ip],
            None => addresses().map_err(failed)?.iter().map(|address| address.ip).collect(),
        };
        ips.sort_by_key(IpAddr::is_loopback);
        Ok((listener, ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect()))
    }
}

/// Listens on IPv4, and on IPv6 if the kernel has it.
fn listen_everywhere(port: u16) -> io::Result<TcpListener> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};
    let Ok(socket) = socket_with(AddressFamily::INET6, SocketType::STREAM, SocketFlags::CLOEXEC, None) else {
        return TcpListener::bind((Ipv4Addr::UNSPECIFIED, port));
    };
    sockopt::set_ipv6_v6only(&socket, false)?;
    // The node takes over the port while the connections of the hub still exist.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port))?;
    listen(&socket, libc::SOMAXCONN)?;
    Ok(socket.into())
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Address {
    pub(crate) interface: String,
    pub(crate) ip: IpAddr,
    /// The number of bits that name the subnet.
    pub(crate) prefix: u32,
    /// The speed of the interface in Mbit/s, or 0 if that is unknown.
    pub(crate) megabits: u32,
}

impl Address {
    pub(crate) fn is_in_subnet(&self, other: IpAddr) -> bool {
        self.ip.is_ipv4() == other.is_ipv4() && (bits(self.ip) ^ bits(other)).leading_zeros() >= self.prefix
    }
}

/// Returns an address as a number whose highest bit is its first.
fn bits(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => u128::from(ip.to_bits()) << (u128::BITS - Ipv4Addr::BITS),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

/// Lists the addresses of the interfaces that are up.
pub(crate) fn addresses() -> io::Result<Vec<Address>> {
    let ip_of = |address: SockaddrStorage| match address.as_sockaddr_in() {
        Some(address) => Some(IpAddr::from(address.ip())),
        None => Some(address.as_sockaddr_in6()?.ip().into()),
    };
    let mut addresses = Vec::new();
    for entry in nix::ifaddrs::getifaddrs()?.filter(|entry| entry.flags.contains(InterfaceFlags::IFF_UP)) {
        let (Some(ip), Some(mask)) = (entry.address.and_then(ip_of), entry.netmask.and_then(ip_of)) else {
            continue;
        };
        // Another host cannot use a link-local address without knowing its own interface for it.
        if !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()) {
            let megabits = speed(&Path::new("/sys/class/net").join(&entry.interface_name));
            addresses.push(Address {
                interface: entry.interface_name,
                ip,
                prefix: bits(mask).leading_ones(),
                megabits,
            });
        }
    }
    Ok(addresses)
}

/// Returns the speed of the hardware behind an interface. A tunnel has none, whatever it claims.
fn speed(interface: &Path) -> u32 {
    if interface.join("device").exists() {
        return fs::read_to_string(interface.join("speed")).unwrap_or_default().trim().parse().unwrap_or(0);
    }
    // Bonds, bridges and VLANs have links to the interfaces below them.
    let entries = fs::read_dir(interface).into_iter().flatten().flatten();
    let lower = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("lower_"));
    lower.map(|entry| speed(&entry.path())).max().unwrap_or(0)
}
