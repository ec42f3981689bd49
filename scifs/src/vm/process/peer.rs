//! The identity of a client, and translation of the TIDs that userfaultfd reports for it.

#![allow(unsafe_code)]

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) uid: u32,
    /// The PID in the daemon's PID namespace, or 0 if unknown.
    pub(crate) pid: u32,
    /// The client's PID namespace, if it is known to differ from the daemon's.
    pid_namespace: Option<Arc<File>>,
}

impl Peer {
    pub(crate) fn new(uid: u32, pid: u32) -> Self {
        let own = std::fs::metadata("/proc/self/ns/pid").map(|own| own.ino()).ok();
        let is_foreign = |namespace: &File| namespace.metadata().is_ok_and(|found| Some(found.ino()) != own);
        let pid_namespace = File::open(format!("/proc/{pid}/ns/pid")).ok().filter(is_foreign).map(Arc::new);
        Self { uid, pid, pid_namespace }
    }

    /// Returns the identity of a forked child, which is assumed to stay in the PID namespace.
    pub(crate) fn child(&self) -> Self {
        Self { pid: 0, ..self.clone() }
    }

    /// Translates one of the client's TIDs to the daemon's PID namespace. Returns 0 if that fails, as it does
    /// before Linux 6.11.
    pub(super) fn translate(&self, thread: u32) -> u32 {
        nix::ioctl_write_int_bad!(ns_get_pid_from_pidns, nix::request_code_read!(0xB7, 6, size_of::<i32>()));
        let Some(namespace) = &self.pid_namespace else { return thread };
        // SAFETY: the argument is an integer, not a pointer.
        let translated = unsafe { ns_get_pid_from_pidns(namespace.as_raw_fd(), thread.cast_signed()) };
        translated.map_or(0, i32::cast_unsigned)
    }
}
