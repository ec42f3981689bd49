//! Reads what `selection` needs from libibverbs and from the network interfaces, and opens the port that it
//! chooses.

use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};

use super::ffi::{Device, Library, ListedDevice, PartitionKey, VerbsError};
use super::selection::{
    Inventory, ListenAddress, PortAttributes, RdmaOptions, Selection, SelectionError, UnusableDevice, select,
};
use super::unavailable;
use crate::limits::{RDMA_GID_WAIT_MS, RDMA_RECEIVE_BUFFERS, RDMA_SEND_QUEUE_DEPTH};
use crate::verbs::FabricError;

/// The port that a node uses.
#[derive(Debug)]
pub(super) struct OpenPort {
    pub(super) device: Arc<Device>,
    listen: ListenAddress,
    /// These always name the device and the port, because the node cannot move its queues to another.
    options: RdmaOptions,
}

impl OpenPort {
    /// Opens the port for a node that listens on `address`, which is `HOST:PORT`.
    pub(super) fn find(address: &str, options: &RdmaOptions) -> Result<Self, FabricError> {
        let devices = Library::load().and_then(|library| library.devices()).map_err(unavailable)?;
        let listen =
            identify(address).map_err(|source| FabricError::Resolve { address: address.into(), source })?;
        let is_loopback = matches!(listen, ListenAddress::Ip(ip) if ip.is_loopback());
        let is_expected = |selection: &Selection| selection.has_listen_address || is_loopback;
        // A GID appears some time after its IP address is configured.
        let deadline = Instant::now() + Duration::from_millis(RDMA_GID_WAIT_MS);
        let selection = loop {
            let inventory = inventory(&devices);
            let selected = select(&inventory, listen, options);
            if selected.as_ref().is_ok_and(is_expected) || Instant::now() >= deadline {
                tracing::info!("RDMA devices: {inventory}");
                break selected.map_err(unavailable)?;
            }
            std::thread::sleep(Duration::from_millis(10));
        };
        if !is_expected(&selection) && options.device.is_none() {
            tracing::warn!(
                "no usable RDMA port has {address}; using {selection}; set rdma_device= to choose"
            );
        }
        if !selection.pkey.is_full_member() {
            tracing::warn!(
                "P_Key {} is that of a limited member, which reaches only full ones",
                selection.pkey
            );
        }
        let listed = devices.into_iter().find(|device| device.name == selection.device);
        let device = listed.map_or(Err(VerbsError::NoDevice), |listed| listed.opened).map_err(unavailable)?;
        tracing::info!(mtu = selection.port.mtu, "RDMA uses {selection}");
        let options = RdmaOptions {
            device: Some(selection.device),
            port: Some(selection.port.number),
            ..options.clone()
        };
        Ok(Self { device, listen, options })
    }

    /// Opens the port for one receive thread, which thus has its own queue of asynchronous events.
    pub(super) fn open_again(&self) -> Result<Self, VerbsError> {
        Ok(Self { device: self.device.open_again()?, listen: self.listen, options: self.options.clone() })
    }

    /// Reads the current attributes of the port, and selects its GID and P_Key.
    pub(super) fn select(&self) -> Result<Selection, SelectionError> {
        let ports = usable_ports(&self.device).map_err(SelectionError::Unusable)?;
        select(&Inventory { ports, unusable: Vec::new() }, self.listen, &self.options)
    }
}

/// Describes the machine's RDMA ports, and the devices that SciFS cannot use. Fails unless a port is active.
pub fn describe_ports() -> Result<String, VerbsError> {
    let inventory = inventory(&Library::load()?.devices()?);
    let what = inventory.to_string();
    if inventory.ports.iter().any(|it| it.port.active) { Ok(what) } else { Err(VerbsError::NoPort { what }) }
}

fn inventory(devices: &[ListedDevice]) -> Inventory {
    let mut inventory = Inventory::default();
    for ListedDevice { name, opened } in devices {
        match opened.as_deref().map_err(ToString::to_string).and_then(usable_ports) {
            Ok(ports) => inventory.ports.extend(ports),
            Err(reason) => inventory.unusable.push(UnusableDevice { name: name.clone(), reason }),
        }
    }
    inventory
}

/// Returns the ports of a device, or the reason why SciFS cannot use it.
fn usable_ports(device: &Device) -> Result<Vec<PortAttributes>, String> {
    let name = device.name();
    let failed = |error| format!("{name}: {error}");
    let unsupported = |what| Err(VerbsError::Unsupported { device: name.into(), what }.to_string());
    let limits = device.limits().map_err(failed)?;
    if !limits.infiniband_transport {
        return unsupported("speak InfiniBand or RoCE");
    }
    if limits.receives_max == 0 {
        return unsupported("share a receive queue among connections");
    }
    if limits.send_queue_depth_max < RDMA_SEND_QUEUE_DEPTH
        || limits.completions_max <= limits.receives_max.min(RDMA_RECEIVE_BUFFERS)
    {
        return unsupported("queue 512 work requests per connection");
    }
    let attributes = |port| PortAttributes {
        device: name.into(),
        port,
        gids: device.gids(&port),
        pkeys: device.pkeys(&port),
    };
    Ok(device.ports().map_err(failed)?.into_iter().map(attributes).collect())
}

fn identify(address: &str) -> io::Result<ListenAddress> {
    let ips: Vec<_> = address.to_socket_addrs()?.map(|socket| socket.ip().to_canonical()).collect();
    // A sandbox may forbid the netlink socket that this needs. RoCE and the options work without it.
    let interfaces = getifaddrs().inspect_err(|error| tracing::warn!(%error, "cannot list the interfaces"));
    let interfaces: Vec<_> = interfaces.into_iter().flatten().collect();
    // Of the addresses of a host name, the listener has bound the first that is local.
    for &ip in &ips {
        if let Some(interface) = interfaces.iter().find(|interface| ip_of(interface) == Some(ip)) {
            let ipoib = read_ipoib(&interface.interface_name, |path| std::fs::read_to_string(path).ok());
            return Ok(ipoib.unwrap_or(ListenAddress::Ip(ip)));
        }
    }
    ips.first().copied().map(ListenAddress::Ip).ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn ip_of(interface: &InterfaceAddress) -> Option<IpAddr> {
    let address = interface.address.as_ref()?;
    match address.as_sockaddr_in() {
        Some(address) => Some(address.ip().into()),
        None => Some(address.as_sockaddr_in6()?.ip().into()),
    }
}

/// Reads the port and the partition of an IPoIB interface. Returns `None` for any other interface.
///
/// By RFC 4391, a link-layer address has 20 bytes and ends with the port's GID, and the broadcast address
/// contains the P_Key. A bond has both addresses too, whereas it lacks the attribute `pkey`.
fn read_ipoib(label: &str, read: impl Fn(&Path) -> Option<String>) -> Option<ListenAddress> {
    // The label of an address may be an alias, such as `ib0:1`.
    let directory = Path::new("/sys/class/net").join(label.split(':').next()?);
    let link_address = |attribute: &str| -> Option<[u8; 20]> {
        let text = read(&directory.join(attribute))?;
        let bytes = text.trim().split(':').map(|byte| u8::from_str_radix(byte, 16).ok());
        bytes.collect::<Option<Vec<_>>>()?.try_into().ok()
    };
    let port_guid = *link_address("address")?.last_chunk()?;
    let broadcast = link_address("broadcast")?;
    let pkey = PartitionKey(u16::from_be_bytes([broadcast[8], broadcast[9]]));
    Some(ListenAddress::Ipoib { port_guid, pkey })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYSFS: [(&str, &str); 6] = [
        ("ib0/address", "80:00:02:08:fe:80:00:00:00:00:00:00:00:02:c9:03:00:31:78:f2\n"),
        ("ib0/broadcast", "00:ff:ff:ff:ff:12:40:1b:ff:ff:00:00:00:00:00:00:ff:ff:ff:ff\n"),
        ("ib0.8002/address", "80:00:02:09:fe:80:00:00:00:00:00:00:00:02:c9:03:00:31:78:f2\n"),
        ("ib0.8002/broadcast", "00:ff:ff:ff:ff:12:40:1b:80:02:00:00:00:00:00:00:ff:ff:ff:ff\n"),
        ("eth0/address", "00:02:c9:31:78:f2\n"),
        ("eth0/broadcast", "ff:ff:ff:ff:ff:ff\n"),
    ];

    #[test]
    fn an_ipoib_interface_and_its_children_name_their_port_and_partition() {
        let read = |path: &Path| SYSFS.iter().find(|(name, _)| path.ends_with(name)).map(|it| it.1.into());
        let port_guid = 0x0002_c903_0031_78f2_u64.to_be_bytes();
        let ipoib = |key| Some(ListenAddress::Ipoib { port_guid, pkey: PartitionKey(key) });
        assert_eq!(read_ipoib("ib0", read), ipoib(0xffff));
        assert_eq!(read_ipoib("ib0:1", read), ipoib(0xffff));
        assert_eq!(read_ipoib("ib0.8002", read), ipoib(0x8002));
        assert_eq!(read_ipoib("eth0", read), None);
        assert_eq!(read_ipoib("missing", read), None);
    }

    #[test]
    fn a_host_name_stands_for_its_address() {
        assert!(matches!(identify("localhost:7000").unwrap(), ListenAddress::Ip(ip) if ip.is_loopback()));
    }
}
