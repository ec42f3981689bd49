//! Run-time loading of libibverbs, and device enumeration.

use std::ffi::CStr;
use std::fmt;
use std::io;
use std::sync::Arc;

use super::bindings::{self, Verbs};
use super::{Device, VerbsError};

/// The soname, which is the same on all distributions.
const LIBRARY_NAME: &str = "libibverbs.so.1";

pub struct Library {
    verbs: Verbs,
}

/// A device that libibverbs lists. A container, for example, may be allowed to open only some of them.
#[derive(Debug)]
pub struct ListedDevice {
    pub name: String,
    pub opened: Result<Arc<Device>, VerbsError>,
}

impl Library {
    pub fn load() -> Result<Arc<Self>, VerbsError> {
        Self::load_named(LIBRARY_NAME)
    }

    pub(super) fn load_named(name: &str) -> Result<Arc<Self>, VerbsError> {
        // SAFETY: the library's initializers have no preconditions, and the function signatures were
        // generated from its header.
        let loaded = unsafe { Verbs::new(name) };
        let verbs =
            loaded.map_err(|error| VerbsError::Library { name: name.into(), what: error.to_string() })?;
        Ok(Arc::new(Self { verbs }))
    }

    pub(super) fn verbs(&self) -> &Verbs {
        &self.verbs
    }

    /// Tries to open each RDMA device. Fails if there are none.
    pub fn devices(self: &Arc<Self>) -> Result<Vec<ListedDevice>, VerbsError> {
        let mut count = 0;
        // SAFETY: writes the number of devices to `count`, returns an array of them that is freed below.
        let list = unsafe { self.verbs.ibv_get_device_list(&mut count) };
        if list.is_null() {
            let source = io::Error::last_os_error();
            return Err(match source.raw_os_error() {
                Some(libc::ENOSYS) => VerbsError::Kernel,
                _ => VerbsError::Call { operation: "listing the RDMA devices", source },
            });
        }
        // SAFETY: the array has `count` entries and outlives this use of it.
        let entries = unsafe { std::slice::from_raw_parts(list, usize::try_from(count).unwrap_or(0)) };
        let open = |&entry| ListedDevice { name: self.device_name(entry), opened: Device::open(self, entry) };
        let devices: Vec<_> = entries.iter().map(open).collect();
        // SAFETY: this function owns the list, and opened devices remain valid after it is freed.
        unsafe { self.verbs.ibv_free_device_list(list) };
        if devices.is_empty() { Err(no_device_error()) } else { Ok(devices) }
    }

    pub(super) fn device_name(&self, device: *mut bindings::ibv_device) -> String {
        // SAFETY: `device` belongs to a live device list and contains its name as a C string.
        unsafe { CStr::from_ptr(self.verbs.ibv_get_device_name(device)) }.to_string_lossy().into_owned()
    }

    /// Returns the description of a completion status.
    pub(super) fn status_name(&self, status: bindings::ibv_wc_status) -> &str {
        // SAFETY: returns a static C string, even for unknown values.
        let name = unsafe { CStr::from_ptr(self.verbs.ibv_wc_status_str(status)) };
        name.to_str().unwrap_or("unknown status")
    }
}

/// Diagnoses an empty device list: either the kernel has no device, or the userspace provider is missing.
fn no_device_error() -> VerbsError {
    let known = std::fs::read_dir("/sys/class/infiniband").ok().and_then(|mut entries| entries.next());
    match known {
        Some(Ok(entry)) => {
            VerbsError::NoProvider { device: entry.file_name().to_string_lossy().into_owned() }
        }
        _ => VerbsError::NoDevice,
    }
}

impl fmt::Debug for Library {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(LIBRARY_NAME)
    }
}
