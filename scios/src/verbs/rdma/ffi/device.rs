//! RDMA devices: capabilities, ports, and the tables of GIDs and P_Keys.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::BorrowedFd;
use std::ptr::NonNull;
use std::sync::Arc;

use super::bindings::{
    self, IBV_GID_TYPE_IB, IBV_GID_TYPE_ROCE_V1, IBV_GID_TYPE_ROCE_V2, IBV_PORT_ACTIVE, IBV_TRANSPORT_IB,
};
use super::{Library, VerbsError};

pub struct Device {
    context: NonNull<bindings::ibv_context>,
    name: String,
    library: Arc<Library>,
}

// SAFETY: libibverbs is thread-safe.
unsafe impl Send for Device {}
// SAFETY: as above.
unsafe impl Sync for Device {}

#[derive(Clone, Copy, Debug)]
pub struct DeviceLimits {
    pub send_queue_depth_max: u32,
    pub completions_max: u32,
    pub receives_max: u32,
    /// Uses the InfiniBand transport, as RoCE does too, but not iWARP or EFA.
    pub infiniband_transport: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Port {
    pub number: u8,
    pub active: bool,
    /// As `enum ibv_mtu`: 1 is 256 bytes, 5 is 4096.
    pub mtu: u8,
    pub lid: u16,
    pub gid_slots: u32,
    pub pkey_slots: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GidKind {
    InfiniBand,
    RoceV1,
    RoceV2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gid {
    pub raw: [u8; 16],
    pub index: u8,
    pub kind: GidKind,
}

impl Gid {
    /// Interprets a RoCE GID as an IP address.
    pub fn ip(&self) -> IpAddr {
        Ipv6Addr::from(self.raw).to_canonical()
    }
}

impl fmt::Display for Gid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            GidKind::InfiniBand => "InfiniBand",
            GidKind::RoceV1 => "RoCE v1",
            GidKind::RoceV2 => "RoCE v2",
        };
        write!(f, "{} ({kind} {})", self.index, self.ip())
    }
}

/// A P_Key: the number of an InfiniBand partition, with the top bit set for a full member of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionKey(pub u16);

impl PartitionKey {
    const FULL_MEMBER: u16 = 0x8000;

    pub fn partition(self) -> u16 {
        self.0 & !Self::FULL_MEMBER
    }

    /// Returns false for partition 0, which marks the empty entries of a table.
    pub fn is_valid(self) -> bool {
        self.partition() != 0
    }

    pub fn is_full_member(self) -> bool {
        self.0 & Self::FULL_MEMBER != 0
    }
}

impl fmt::Display for PartitionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#06x}", self.0)
    }
}

impl Device {
    /// Opens `entry`, which must belong to a device list that has not been freed, or to an open device.
    pub(super) fn open(
        library: &Arc<Library>,
        entry: *mut bindings::ibv_device,
    ) -> Result<Arc<Self>, VerbsError> {
        let name = library.device_name(entry);
        // SAFETY: the list or the open device keeps the entry alive.
        let context = unsafe { library.verbs().ibv_open_device(entry) };
        let Some(context) = NonNull::new(context) else {
            return Err(VerbsError::Open { device: name, source: io::Error::last_os_error() });
        };
        let device = Self { context, name, library: Arc::clone(library) };
        // SAFETY: the descriptor stays open for the lifetime of the device.
        let events = unsafe { BorrowedFd::borrow_raw((*device.raw()).async_fd) };
        rustix::io::ioctl_fionbio(events, true)
            .map_err(|errno| VerbsError::Open { device: device.name.clone(), source: errno.into() })?;
        Ok(Arc::new(device))
    }

    /// Opens another context on the same device. Each gets the events of all ports, and of its own queues.
    pub fn open_again(&self) -> Result<Arc<Self>, VerbsError> {
        // SAFETY: the context is open.
        Self::open(&self.library, unsafe { (*self.raw()).device })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn library(&self) -> &Library {
        &self.library
    }

    pub(super) fn raw(&self) -> *mut bindings::ibv_context {
        self.context.as_ptr()
    }

    /// Returns the provider's function table.
    pub(super) fn ops(&self) -> &bindings::ibv_context_ops {
        // SAFETY: the table is filled in when the device is opened and not changed until it is closed.
        unsafe { &(*self.context.as_ptr()).ops }
    }

    /// Returns the number of completion vectors, each of which has its own interrupt.
    pub fn completion_vectors(&self) -> u32 {
        // SAFETY: the field is set when the device is opened and not changed until it is closed.
        unsafe { (*self.raw()).num_comp_vectors }.max(1).cast_unsigned()
    }

    pub fn limits(&self) -> Result<DeviceLimits, VerbsError> {
        let mut attr = bindings::ibv_device_attr::default();
        // SAFETY: the device is open and `attr` is valid for writes.
        let ret = unsafe { self.library.verbs().ibv_query_device(self.raw(), &mut attr) };
        VerbsError::check("querying RDMA device limits", ret)?;
        let count = |value: i32| u32::try_from(value).unwrap_or(0);
        // SAFETY: an open context keeps its entry of the device list alive.
        let transport = unsafe { (*(*self.raw()).device).transport_type };
        Ok(DeviceLimits {
            send_queue_depth_max: count(attr.max_qp_wr),
            completions_max: count(attr.max_cqe),
            receives_max: count(attr.max_srq_wr),
            infiniband_transport: transport == IBV_TRANSPORT_IB,
        })
    }

    pub fn ports(&self) -> Result<Vec<Port>, VerbsError> {
        let mut attr = bindings::ibv_device_attr::default();
        // SAFETY: the device is open and `attr` is valid for writes.
        let ret = unsafe { self.library.verbs().ibv_query_device(self.raw(), &mut attr) };
        VerbsError::check("querying RDMA device ports", ret)?;
        (1..=attr.phys_port_cnt).map(|number| self.port(number)).collect()
    }

    fn port(&self, number: u8) -> Result<Port, VerbsError> {
        let mut attr = bindings::ibv_port_attr::default();
        // SAFETY: the exported function fills in the older, shorter struct, which is a prefix of this one;
        // `verbs.h` wraps it in the same way.
        let ret = unsafe { self.library.verbs().ibv_query_port(self.raw(), number, (&raw mut attr).cast()) };
        VerbsError::check("querying an RDMA port", ret)?;
        Ok(Port {
            number,
            active: attr.state == IBV_PORT_ACTIVE,
            mtu: u8::try_from(attr.active_mtu).unwrap_or(1),
            lid: attr.lid,
            gid_slots: u32::try_from(attr.gid_tbl_len).unwrap_or(0),
            pkey_slots: attr.pkey_tbl_len,
        })
    }

    /// Returns the port's P_Key table, including its empty entries.
    pub fn pkeys(&self, port: &Port) -> Vec<PartitionKey> {
        (0..port.pkey_slots).map(|index| self.pkey(port.number, index)).collect()
    }

    fn pkey(&self, port: u8, index: u16) -> PartitionKey {
        let mut key = 0;
        // SAFETY: the device is open and `key` is valid for writes.
        let ret = unsafe { self.library.verbs().ibv_query_pkey(self.raw(), port, index.into(), &mut key) };
        // An entry that cannot be read counts as empty, so that it does not hide the others.
        PartitionKey(if ret == 0 { u16::from_be(key) } else { 0 })
    }

    /// Returns the port's current GIDs. They appear some time after the link and its IP addresses come up.
    pub fn gids(&self, port: &Port) -> Vec<Gid> {
        (0..port.gid_slots).filter_map(|index| self.gid(port.number, index)).collect()
    }

    /// Reads a GID table entry. Returns `None` for empty entries.
    fn gid(&self, port: u8, index: u32) -> Option<Gid> {
        let mut entry = bindings::ibv_gid_entry::default();
        let bytes = size_of::<bindings::ibv_gid_entry>();
        let verbs = self.library.verbs();
        // SAFETY: `entry` is valid for writes of the size passed.
        let ret = unsafe { verbs._ibv_query_gid_ex(self.raw(), port.into(), index, &mut entry, 0, bytes) };
        let kind = match entry.gid_type {
            IBV_GID_TYPE_IB => GidKind::InfiniBand,
            IBV_GID_TYPE_ROCE_V1 => GidKind::RoceV1,
            IBV_GID_TYPE_ROCE_V2 => GidKind::RoceV2,
            _ => return None,
        };
        // SAFETY: all bit patterns are valid for both members of the union.
        let raw = unsafe { entry.gid.raw };
        let index = u8::try_from(index).ok()?;
        (ret == 0 && raw != [0; 16]).then_some(Gid { raw, index, kind })
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        // SAFETY: all child objects hold a reference to the device, so none remain.
        let ret = unsafe { self.library.verbs().ibv_close_device(self.raw()) };
        if let Err(error) = VerbsError::check("closing an RDMA device", ret) {
            tracing::error!(device = self.name, %error);
        }
    }
}

impl fmt::Debug for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Device").field(&self.name).finish()
    }
}
