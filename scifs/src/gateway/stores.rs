//! Lists the members whose gateways a process can use, and finds their addresses.

use std::cmp::Reverse;
use std::io::Write;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};

use scifs_abi::gateway::Store;
use scifs_gateway::{MAGIC, Opening};
use scios::cluster::Member;
use zerocopy::IntoBytes;

use super::limits::PROBE_TIMEOUT;
use crate::pager::high_watermark;
use crate::services::Services;

pub(super) fn is_store(member: &Member) -> bool {
    !member.is_client && !member.leaving
}

/// Lists the local node first, and then the others by their room.
pub(crate) fn stores(services: &Services) -> Vec<Store> {
    let status = services.cluster.status();
    let mut stores = Vec::new();
    for member in status.view.members().filter(|member| is_store(member)) {
        let is_local = member.id == status.id;
        let (free_bytes, spill) = match status.announcements.iter().find(|entry| entry.member == member.id) {
            _ if is_local => (services.memory.available_bytes(), services.memory.spill_status()),
            Some(announced) => (announced.free, announced.spill),
            // A member that has announced nothing has only just joined, so it is empty.
            None => (member.memory, Default::default()),
        };
        let free_bytes = free_bytes.saturating_sub(high_watermark(member.memory, spill));
        stores.push(Store { member: member.number, is_local, free_bytes });
    }
    stores.sort_by_key(|store| (!store.is_local, Reverse(store.free_bytes)));
    stores
}

/// Resolves the address of a member. Blocks.
pub(super) fn address_of(member: &Member) -> Option<SocketAddr> {
    let candidates: Vec<_> = member.address.to_socket_addrs().ok()?.collect();
    match candidates[..] {
        [only] => Some(only),
        // The member listens on only one address of its name.
        _ => candidates.into_iter().find(is_listening),
    }
}

fn is_listening(address: &SocketAddr) -> bool {
    // The member would warn about a connection that ends without an opening.
    let opening = Opening { magic: MAGIC, ticket: 0.into() };
    TcpStream::connect_timeout(address, PROBE_TIMEOUT)
        .and_then(|mut stream| stream.write_all(opening.as_bytes()))
        .is_ok()
}
