//! Chooses the device, port, GID and P_Key of a node. This is a pure function of the options, the listen
//! address and the attributes that `survey` has read, so it can be tested for hardware that is not at hand.
//!
//! librdmacm could map an address to its port too. It cannot help a node that listens on a management network
//! or has no IPoIB, so these rules would be needed beside it.

use std::fmt;
use std::net::IpAddr;

use thiserror::Error;

use super::ffi::{Gid, GidKind, PartitionKey, Port};

/// The `rdma_*` options of a node. What they leave open follows from the listen address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RdmaOptions {
    pub device: Option<String>,
    pub port: Option<u8>,
    pub gid_index: Option<u8>,
    pub pkey: Option<PartitionKey>,
    pub traffic_class: u8,
    pub service_level: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListenAddress {
    /// RoCE derives a GID from each IP address of its interface.
    Ip(IpAddr),
    /// An InfiniBand GID is unrelated to IP addresses, but the IPoIB interface names its port and partition.
    Ipoib { port_guid: [u8; 8], pkey: PartitionKey },
}

impl ListenAddress {
    fn matches(&self, gid: &Gid) -> bool {
        match self {
            Self::Ip(ip) => gid.kind != GidKind::InfiniBand && gid.ip() == *ip,
            // The first half of the GID is the subnet's prefix, which the subnet manager may change.
            Self::Ipoib { port_guid, .. } => gid.kind == GidKind::InfiniBand && gid.raw.ends_with(port_guid),
        }
    }
}

/// The RDMA devices of a machine.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    pub(super) ports: Vec<PortAttributes>,
    pub(super) unusable: Vec<UnusableDevice>,
}

#[derive(Clone, Debug)]
pub(super) struct UnusableDevice {
    pub(super) name: String,
    /// A complete message, which names the device.
    pub(super) reason: String,
}

#[derive(Clone, Debug)]
pub(super) struct PortAttributes {
    pub(super) device: String,
    pub(super) port: Port,
    pub(super) gids: Vec<Gid>,
    /// The whole table, so that a key's position is its index.
    pub(super) pkeys: Vec<PartitionKey>,
}

/// The local end of a node's connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selection {
    pub(super) device: String,
    pub(super) port: Port,
    pub(super) gid: Gid,
    pub(super) pkey: PartitionKey,
    pub(super) pkey_index: u16,
    pub(super) has_listen_address: bool,
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(super) enum SelectionError {
    #[error("{0}")]
    Unusable(String),
    #[error("rdma_device={name} does not exist: {found}")]
    NoDevice { name: String, found: String },
    #[error("rdma_port={number} does not exist: {found}")]
    NoPort { number: u8, found: String },
    #[error("{found}; bring the link up, and on InfiniBand check that a subnet manager runs")]
    Down { found: String },
    #[error("rdma_gid_index={index} does not exist: {found}")]
    NoGidAtIndex { index: u8, found: String },
    #[error("{found}; give the network interface an IP address")]
    NoGid { found: String },
    #[error(
        "P_Key {pkey} does not exist: {found}; choose one with rdma_pkey=, or add it in the subnet manager"
    )]
    NotInPartition { pkey: PartitionKey, found: String },
    #[error("{found}; add the port to a partition in the subnet manager")]
    NoPartition { found: String },
}

/// Selects the best GID that the options allow. Among equals, the first in the inventory wins.
pub(super) fn select(
    inventory: &Inventory,
    listen: ListenAddress,
    options: &RdmaOptions,
) -> Result<Selection, SelectionError> {
    let mut ports = inventory.allowed_ports(options)?;
    let has_listen_address = ports.iter().any(|port| port.has(listen));
    if has_listen_address {
        // This holds even if that port is down. Another one probably leads to a network without the peers.
        ports.retain(|port| port.has(listen));
    }
    let found = list(ports.iter().map(|port| port.describe_state()));
    ports.retain(|it| it.port.active);
    if ports.is_empty() {
        return Err(SelectionError::Down { found });
    }

    let wanted_pkey = match listen {
        ListenAddress::Ipoib { pkey, .. } if has_listen_address => options.pkey.or(Some(pkey)),
        _ => options.pkey,
    };
    let members: Vec<_> =
        ports.iter().filter_map(|port| Some((*port, port.pkey_index(wanted_pkey)?))).collect();
    if members.is_empty() {
        let found = list(ports.iter().map(|port| port.describe_pkeys()));
        return Err(match wanted_pkey {
            Some(pkey) => SelectionError::NotInPartition { pkey, found },
            None => SelectionError::NoPartition { found },
        });
    }

    let best = members
        .iter()
        .flat_map(|&(port, pkey_index)| port.gids.iter().map(move |gid| (port, pkey_index, *gid)))
        .filter(|(.., gid)| options.gid_index.is_none_or(|index| gid.index == index))
        .min_by_key(|(.., gid)| (!listen.matches(gid), Preference::of(gid), gid.ip().is_ipv6()));
    let Some((port, pkey_index, gid)) = best else {
        let found = list(members.iter().map(|(port, _)| port.describe_gids()));
        return Err(match options.gid_index {
            Some(index) => SelectionError::NoGidAtIndex { index, found },
            None => SelectionError::NoGid { found },
        });
    };
    let pkey = port.pkeys[usize::from(pkey_index)];
    Ok(Selection { device: port.device.clone(), port: port.port, gid, pkey, pkey_index, has_listen_address })
}

/// The kinds of GID, from the best to the worst.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Preference {
    /// An active InfiniBand port was set up for RDMA, whereas many Ethernet NICs merely happen to support
    /// RoCE.
    InfiniBand,
    RoutableRoceV2,
    LocalRoceV2,
    /// It crosses no router, and soft-RoCE does not speak it.
    RoceV1,
}

impl Preference {
    fn of(gid: &Gid) -> Self {
        let is_local = match gid.ip() {
            IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local(),
        };
        match gid.kind {
            GidKind::InfiniBand => Self::InfiniBand,
            GidKind::RoceV2 if is_local => Self::LocalRoceV2,
            GidKind::RoceV2 => Self::RoutableRoceV2,
            GidKind::RoceV1 => Self::RoceV1,
        }
    }
}

impl Inventory {
    /// Returns the ports that `rdma_device=` and `rdma_port=` allow, which are at least one.
    fn allowed_ports(&self, options: &RdmaOptions) -> Result<Vec<&PortAttributes>, SelectionError> {
        let mut ports: Vec<_> = self.ports.iter().collect();
        if let Some(name) = &options.device {
            if let Some(device) = self.unusable.iter().find(|device| device.name == *name) {
                return Err(SelectionError::Unusable(device.reason.clone()));
            }
            ports.retain(|port| port.device == *name);
            if ports.is_empty() {
                return Err(SelectionError::NoDevice { name: name.clone(), found: self.to_string() });
            }
        }
        if ports.is_empty() {
            return Err(SelectionError::Unusable(self.to_string()));
        }
        if let Some(number) = options.port {
            let found = list(ports.iter().map(|port| port.describe_state()));
            ports.retain(|it| it.port.number == number);
            if ports.is_empty() {
                return Err(SelectionError::NoPort { number, found });
            }
        }
        Ok(ports)
    }
}

impl fmt::Display for Inventory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ports = self.ports.iter().map(PortAttributes::describe_state);
        f.write_str(&list(ports.chain(self.unusable.iter().map(|device| device.reason.clone()))))
    }
}

impl PortAttributes {
    fn has(&self, listen: ListenAddress) -> bool {
        self.gids.iter().any(|gid| listen.matches(gid))
    }

    /// Finds the entry for a partition, by default for the first one in the table.
    fn pkey_index(&self, wanted: Option<PartitionKey>) -> Option<u16> {
        let wanted = wanted.or_else(|| self.pkeys.iter().copied().find(|key| key.is_valid()))?;
        let entries =
            (0..=u16::MAX).zip(&self.pkeys).filter(|(_, key)| key.partition() == wanted.partition());
        // A port may have both kinds of membership, and two limited members cannot reach each other.
        entries.min_by_key(|(_, key)| !key.is_full_member()).map(|(index, _)| index)
    }

    fn describe_state(&self) -> String {
        format!("{self} is {}", if self.port.active { "active" } else { "down" })
    }

    fn describe_gids(&self) -> String {
        self.describe_table("GIDs", &list(self.gids.iter()))
    }

    fn describe_pkeys(&self) -> String {
        self.describe_table("P_Keys", &list(self.pkeys.iter().filter(|key| key.is_valid())))
    }

    fn describe_table(&self, name: &str, entries: &str) -> String {
        match entries {
            "" => format!("{self} has no {name}"),
            _ => format!("{self} has the {name} {entries}"),
        }
    }
}

impl fmt::Display for PortAttributes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} port {}", self.device, self.port.number)
    }
}

impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} port {}, GID {}, P_Key {}", self.device, self.port.number, self.gid, self.pkey)
    }
}

fn list(items: impl Iterator<Item = impl ToString>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
