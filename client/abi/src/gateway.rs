//! What a process needs to reach the gateway of a node. The crate `scifs-gateway` has the protocol.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};

use nix::{request_code_read, request_code_readwrite};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::{IOC_TYPE, Malformed};

/// Returns a [`StoreList`].
pub const STORES: u32 = request_code_read!(IOC_TYPE, 50, StoreList::BYTES) as u32;
/// Takes a [`TicketForm`] that names a member, and fills in the rest. It fails with:
///
/// - EBADF, unless the descriptor is open for reading and writing;
/// - EINVAL, unless the file is unlinked and strict, and has one replica;
/// - EHOSTUNREACH, if the member is no store or does not answer;
/// - EBUSY, if the member has too many tickets and connections, in all or of this user.
pub const TICKET: u32 = request_code_readwrite!(IOC_TYPE, 51, TicketForm::BYTES) as u32;
/// Returns the node's `memory=` in bytes as a `u64`, or 0 if that has its default.
pub const CONFIGURED_MEMORY: u32 = request_code_read!(IOC_TYPE, 52, size_of::<u64>()) as u32;

/// A larger cluster lists the local node and those with the most room.
pub const STORES_MAX: usize = 256;

/// A node that can store pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Store {
    /// The number of the member. No other member gets it, not even the same node if it rejoins.
    pub member: u32,
    /// It is the node that has answered.
    pub is_local: bool,
    /// What it could store in memory at its last announcement. With a spill file, it also accepts more.
    pub free_bytes: u64,
}

/// Admits one connection to the gateway of one member, for one file.
#[derive(Clone, Copy)]
pub struct Ticket {
    pub address: SocketAddr,
    pub id: u64,
    pub key: [u8; 32],
}

impl std::fmt::Debug for Ticket {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Ticket").field("address", &self.address).finish_non_exhaustive()
    }
}

byte_conversions! { StoreList, TicketForm }

/// The result of [`STORES`].
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct StoreList {
    count: u64,
    entries: [StoreEntry; STORES_MAX],
}

#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct StoreEntry {
    member: u32,
    is_local: u32,
    free_bytes: u64,
}

impl StoreList {
    /// Lists the first [`STORES_MAX`] of some stores.
    pub fn new(stores: &[Store]) -> Self {
        let mut entries = [StoreEntry::default(); STORES_MAX];
        for (entry, &Store { member, is_local, free_bytes }) in entries.iter_mut().zip(stores) {
            *entry = StoreEntry { member, is_local: is_local.into(), free_bytes };
        }
        Self { count: stores.len().min(STORES_MAX) as u64, entries }
    }

    pub fn stores(&self) -> Vec<Store> {
        let store = |entry: &StoreEntry| Store {
            member: entry.member,
            is_local: entry.is_local != 0,
            free_bytes: entry.free_bytes,
        };
        self.entries.iter().take(self.count as usize).map(store).collect()
    }
}

/// The argument and the result of [`TICKET`].
#[derive(Clone, Copy, Default, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct TicketForm {
    member: u32,
    port: u16,
    reserved: [u16; 3],
    scope_id: u32,
    /// An IPv4 address is mapped to IPv6.
    ip: [u8; 16],
    id: u64,
    key: [u8; 32],
}

impl TicketForm {
    pub fn new(member: u32) -> Self {
        Self { member, ..Self::default() }
    }

    pub fn member(&self) -> u32 {
        self.member
    }

    pub fn filled_in(self, Ticket { address, id, key }: Ticket) -> Self {
        let (ip, scope_id) = match address {
            SocketAddr::V4(address) => (address.ip().to_ipv6_mapped(), 0),
            SocketAddr::V6(address) => (*address.ip(), address.scope_id()),
        };
        Self { port: address.port(), scope_id, ip: ip.octets(), id, key, ..self }
    }

    pub fn ticket(&self) -> Ticket {
        let address = match Ipv6Addr::from(self.ip).to_canonical() {
            IpAddr::V4(ip) => SocketAddr::from((ip, self.port)),
            IpAddr::V6(ip) => SocketAddrV6::new(ip, self.port, 0, self.scope_id).into(),
        };
        Ticket { address, id: self.id, key: self.key }
    }
}

impl std::fmt::Debug for TicketForm {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("TicketForm").field("member", &self.member).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn form_carries_addresses_of_both_families() {
        for address in ["10.0.0.1:7000", "[::1]:7001", "[fe80::1%3]:7002"] {
            let ticket = Ticket { address: address.parse().unwrap(), id: 7, key: [9; 32] };
            let form = TicketForm::from_bytes(&TicketForm::new(2).filled_in(ticket).to_bytes()).unwrap();
            let Ticket { address, id, key } = form.ticket();
            assert_eq!((form.member(), address, id, key), (2, ticket.address, 7, [9; 32]));
        }
    }
}
