//! Tests of the selection on tables that imitate those of ConnectX adapters. None was recorded on hardware.

use std::net::Ipv6Addr;

use super::*;

fn port(device: &str, number: u8, gids: &[(GidKind, &str)], pkeys: &[u16]) -> PortAttributes {
    let raw = |text: &str| text.parse::<Ipv6Addr>().unwrap().octets();
    PortAttributes {
        device: device.into(),
        port: Port { number, active: true, mtu: 5, lid: 0, gid_slots: 256, pkey_slots: 128 },
        gids: (0..).zip(gids).map(|(index, &(kind, text))| Gid { raw: raw(text), index, kind }).collect(),
        pkeys: pkeys.iter().copied().map(PartitionKey).collect(),
    }
}

/// Returns a port that has a GID of each version for its link-local address, and then for each of
/// `addresses`.
fn roce(device: &str, addresses: &[&str]) -> PortAttributes {
    let addresses = ["fe80::9"].iter().chain(addresses);
    let gids: Vec<_> = addresses.flat_map(|&ip| [(GidKind::RoceV1, ip), (GidKind::RoceV2, ip)]).collect();
    port(device, 1, &gids, &[0xffff])
}

/// Returns two RoCE devices, an InfiniBand device with two ports, and a device that cannot be opened.
fn machine() -> Inventory {
    Inventory {
        ports: vec![
            roce("roce0", &["fd00::1", "::ffff:10.0.0.1"]),
            roce("roce1", &["::ffff:10.1.0.1", "::ffff:10.2.0.1"]),
            port("ib", 1, &[(GidKind::InfiniBand, "fe80::1")], &[0xffff, 0]),
            port("ib", 2, &[(GidKind::InfiniBand, "fec0::2")], &[0xffff, 0, 0x0005, 0x8005, 0x0006]),
        ],
        unusable: vec![UnusableDevice { name: "locked".into(), reason: "locked cannot be opened".into() }],
    }
}

fn ip(text: &str) -> ListenAddress {
    ListenAddress::Ip(text.parse().unwrap())
}

/// Returns an address on an interface without RDMA.
fn management() -> ListenAddress {
    ip("192.168.0.1")
}

fn ipoib(port_guid: u64, pkey: u16) -> ListenAddress {
    ListenAddress::Ipoib { port_guid: port_guid.to_be_bytes(), pkey: PartitionKey(pkey) }
}

fn none() -> RdmaOptions {
    RdmaOptions::default()
}

fn device(name: &str) -> RdmaOptions {
    RdmaOptions { device: Some(name.into()), ..none() }
}

fn pkey(key: u16) -> RdmaOptions {
    RdmaOptions { pkey: Some(PartitionKey(key)), ..none() }
}

fn gid(index: u8) -> RdmaOptions {
    RdmaOptions { gid_index: Some(index), ..none() }
}

/// Returns the device, the port and the two indices, or the error.
fn outcome(inventory: &Inventory, listen: ListenAddress, options: &RdmaOptions) -> String {
    match select(inventory, listen, options) {
        Ok(it) => format!("{}:{} gid {} pkey {}", it.device, it.port.number, it.gid.index, it.pkey_index),
        Err(error) => error.to_string(),
    }
}

#[test]
fn a_roce_address_selects_its_v2_gid() {
    for (address, expected) in [
        ("10.0.0.1", "roce0:1 gid 5 pkey 0"),
        ("fd00::1", "roce0:1 gid 3 pkey 0"),
        ("10.2.0.1", "roce1:1 gid 5 pkey 0"),
    ] {
        assert_eq!(outcome(&machine(), ip(address), &none()), expected);
    }
}

#[test]
fn a_nic_without_roce_v2_uses_v1() {
    let mut machine = machine();
    machine.ports[1].gids.retain(|gid| gid.kind == GidKind::RoceV1);
    assert_eq!(outcome(&machine, ip("10.1.0.1"), &none()), "roce1:1 gid 2 pkey 0");
}

#[test]
fn an_ipoib_address_selects_its_port_and_partition_with_full_membership_if_possible() {
    for (listen, expected) in [
        (ipoib(1, 0xffff), "ib:1 gid 0 pkey 0"),
        (ipoib(2, 0xffff), "ib:2 gid 0 pkey 0"),
        (ipoib(2, 0x8005), "ib:2 gid 0 pkey 3"),
        (ipoib(2, 0x8006), "ib:2 gid 0 pkey 4"),
    ] {
        assert_eq!(outcome(&machine(), listen, &none()), expected);
    }
}

#[test]
fn the_fallback_prefers_infiniband_then_routable_addresses_then_roce_v2() {
    let mut machine = machine();
    machine.ports.remove(1);
    let mut order = Vec::new();
    while let Ok(best) = select(&machine, management(), &none()) {
        assert!(!best.has_listen_address);
        order.push(best.gid.to_string());
        for port in &mut machine.ports {
            port.gids.retain(|gid| *gid != best.gid);
        }
    }
    let expected = [
        "0 (InfiniBand fe80::1)",
        "0 (InfiniBand fec0::2)",
        "5 (RoCE v2 10.0.0.1)",
        "3 (RoCE v2 fd00::1)",
        "1 (RoCE v2 fe80::9)",
        "4 (RoCE v1 10.0.0.1)",
    ];
    assert_eq!(order[..6], expected);
}

#[test]
fn a_port_that_is_down_is_skipped_unless_the_address_or_an_option_names_it() {
    let mut machine = machine();
    machine.ports[2].port.active = false;
    assert_eq!(outcome(&machine, management(), &none()), "ib:2 gid 0 pkey 0");
    let down = Err(SelectionError::Down { found: "ib port 1 is down".into() });
    assert_eq!(select(&machine, ipoib(1, 0xffff), &none()), down);
    assert_eq!(select(&machine, management(), &RdmaOptions { port: Some(1), ..device("ib") }), down);
}

#[test]
fn options_override_the_address_which_decides_the_rest() {
    for (listen, options, expected) in [
        (ip("10.0.0.1"), device("ib"), "ib:1 gid 0 pkey 0"),
        (ip("10.0.0.1"), RdmaOptions { port: Some(2), ..none() }, "ib:2 gid 0 pkey 0"),
        (ip("10.2.0.1"), device("roce1"), "roce1:1 gid 5 pkey 0"),
        (ip("10.2.0.1"), gid(0), "roce1:1 gid 0 pkey 0"),
        (ipoib(2, 0x8005), device("roce1"), "roce1:1 gid 3 pkey 0"),
        (ipoib(2, 0x8005), pkey(0x7fff), "ib:2 gid 0 pkey 0"),
        (management(), pkey(5), "ib:2 gid 0 pkey 3"),
    ] {
        assert_eq!(outcome(&machine(), listen, &options), expected, "{listen:?} {options:?}");
    }
}

#[test]
fn an_error_names_the_bad_value_and_what_exists() {
    for (options, expected) in [
        (
            device("ib0"),
            "rdma_device=ib0 does not exist: roce0 port 1 is active, roce1 port 1 is active, \
             ib port 1 is active, ib port 2 is active, locked cannot be opened",
        ),
        (device("locked"), "locked cannot be opened"),
        (
            RdmaOptions { port: Some(3), ..device("ib") },
            "rdma_port=3 does not exist: ib port 1 is active, ib port 2 is active",
        ),
        (gid(3), "rdma_gid_index=3 does not exist: ib port 1 has the GIDs 0 (InfiniBand fe80::1)"),
        (pkey(0x8005), "P_Key 0x8005 does not exist: ib port 1 has the P_Keys 0xffff;"),
    ] {
        let message = outcome(&machine(), ipoib(1, 0xffff), &options);
        assert!(message.starts_with(expected), "{message}");
    }
}

#[test]
fn a_machine_without_a_usable_port_says_what_it_lacks() {
    for (ports, expected) in [
        (vec![], "locked cannot be opened"),
        (vec![port("roce", 1, &[], &[0xffff])], "roce port 1 has no GIDs;"),
        (vec![port("ib", 1, &[(GidKind::InfiniBand, "fe80::1")], &[0x8000])], "ib port 1 has no P_Keys;"),
    ] {
        let message = outcome(&Inventory { ports, ..machine() }, management(), &none());
        assert!(message.starts_with(expected), "{message}");
    }
}
