//! Named barriers. The daemon counts the arrivals, and breaks a barrier if one of its parties dies.

use std::os::unix::ffi::OsStringExt;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, Once};
use std::time::Duration;

use rustix::io::Errno;
use scifs_abi::{self as abi, Barrier};
use twox_hash::XxHash3_64;

use super::futex::nanoseconds;
use crate::error::Error;
use crate::mapping::control;
use crate::process;
use crate::process::default_mount::{self, MountHandle};
use crate::sys::{self, Descriptor, Identity};

/// Names the job of a process. Each job has its own set of barrier names.
pub const JOB_NAME_VARIABLE: &str = "SCIFS_JOB";

/// Blocks until `parties` threads in the cluster reach the named barrier. Returns true in exactly one.
/// Only threads with the same user ID and the same [`JOB_NAME_VARIABLE`] meet.
///
/// Fails with [`Error::BarrierBroken`] if another party's process or node dies. A process that calls
/// `exit(0)` or drops its last mapping leaves its barriers without breaking them.
pub fn barrier(name: &str, parties: u32, timeout: Option<Duration>) -> Result<bool, Error> {
    if parties == 0 {
        return Err(Error::Parties);
    }
    if name.is_empty() {
        return Err(Error::BarrierName);
    }
    let job = std::env::var_os(JOB_NAME_VARIABLE).unwrap_or_default().into_vec();
    let name = qualified_name(name, &job).ok_or(Error::BarrierName)?;
    let request = Barrier { name, parties, reserved: 0, timeout_ns: nanoseconds(timeout) };
    let mount = default_mount::open(process::current())?;
    fence(Ordering::SeqCst);
    let reply = arrive(&mount, &request);
    fence(Ordering::SeqCst);
    match reply {
        Ok(leader) => Ok(leader == 1),
        Err(Errno::INVAL) => Err(Error::Parties),
        Err(Errno::OWNERDEAD) => Err(Error::BarrierBroken),
        Err(errno) => Err(Error::ioctl("barrier wait")(errno)),
    }
}

/// Returns the name by which the cluster knows a barrier of a job, unless `name` is invalid.
fn qualified_name(name: &str, job: &[u8]) -> Option<abi::Name> {
    let plain = abi::name(name)?;
    if job.is_empty() {
        return Some(plain);
    }
    // The hash identifies the barrier. As much of the name as fits precedes it, for `scifs top` to show.
    let suffix = format!("@{:016x}", XxHash3_64::oneshot(&[&plain, job].concat()));
    let shown = name.floor_char_boundary(plain.len() - 1 - suffix.len());
    abi::name(&format!("{}{suffix}", &name[..shown]))
}

fn arrive(mount: &MountHandle, request: &Barrier) -> Result<u32, Errno> {
    let device = Identity::of(mount.get()?)?.device;
    let control = descriptor(device)?;
    sys::ioctl::barrier(control.get()?, request)
}

/// Returns the descriptor that stands for this process on a mount, and opens it on first use.
fn descriptor(device: u64) -> Result<Arc<Descriptor>, Errno> {
    static EXIT_HANDLER: Once = Once::new();
    let process = process::current();
    if let Some(file) = process.files.lock().barriers.find(device) {
        return Ok(file);
    }
    // Prevents a fork until the descriptor is registered. A child's duplicate would hide this process's
    // death.
    let _no_fork = process.sessions.lock();
    // Another thread may have opened it meanwhile.
    if let Some(file) = process.files.lock().barriers.find(device) {
        return Ok(file);
    }
    EXIT_HANDLER.call_once(|| sys::on_successful_exit(leave_all));
    let file = Arc::new(Descriptor::new(control::open(device)?)?);
    process.files.lock().barriers.add(Arc::clone(&file));
    Ok(file)
}

/// Leaves the barriers of a mount unless the process still maps one of its files or waits at one of them.
pub(crate) fn leave_if_unmapped(device: u64) {
    // A panic that unwinds through a mapping is a failure, which must break the barriers.
    if std::thread::panicking() {
        return;
    }
    let mut files = process::current().files.lock();
    if files.mappings.iter().any(|mapping| mapping.file.device == device) {
        return;
    }
    let idle = files.barriers.take_idle(device);
    drop(files);
    if let Some(file) = idle {
        leave(&file);
    }
}

fn leave_all() {
    // The descriptors of a vfork child stand for its parent.
    if sys::is_vfork_child() {
        return;
    }
    let files = process::current().files.lock().barriers.all();
    for file in files {
        leave(&file);
    }
}

fn leave(file: &Descriptor) {
    // After a timeout or a signal, the daemon completes the request on its own.
    let _ = file.get().and_then(sys::ioctl::leave);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_stay_distinct_within_and_between_jobs() {
        let name = |last: &str, job: &[u8]| qualified_name(&("€".repeat(20) + last), job).unwrap();
        assert_ne!(name("one", b"a"), name("two", b"a"));
        assert_ne!(name("one", b"a"), name("one", b"b"));
        assert_eq!(qualified_name(&"x".repeat(64), b"a"), None);
    }

    #[test]
    fn invalid_arguments_are_rejected_locally() {
        assert_eq!(barrier("x", 0, None), Err(Error::Parties));
        assert_eq!(barrier("", 1, None), Err(Error::BarrierName));
        assert_eq!(barrier(&"x".repeat(64), 1, None), Err(Error::BarrierName));
    }
}
