//! The attach protocol on behalf of another process, for the interceptor of `scifs exec`. The caller makes that
//! process create the userfaultfd, connect the socket and map the memfd.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;
use scifs_abi::Name;

use crate::error::Why;
use crate::mapping::control;
pub use crate::mapping::permit::Permit;
use crate::mapping::session::Session;
pub use crate::mapping::table::File;
use crate::sys::{self, Request};

/// Another process's connection to a daemon.
#[derive(Debug)]
pub struct Connection(Session);

impl Connection {
    /// Passes the daemon the process's userfaultfd.
    pub fn start(name: &Name, socket: OwnedFd, userfault: &OwnedFd) -> Result<Self, Why> {
        Session::adopt(name, socket, userfault).map(Self)
    }

    /// Returns false once a request has failed.
    pub fn is_open(&self) -> bool {
        self.0.is_open()
    }

    pub fn is_connected_to(&self, name: &Name) -> bool {
        self.0.is_connected_to(name)
    }

    /// Returns whether children can inherit the mappings. If not, those must be marked MADV_DONTFORK.
    pub fn follows_forks(&self) -> bool {
        self.0.follows_forks
    }

    /// Exchanges a permit for the file's memfd.
    pub fn segment(&mut self, permit: &Permit) -> Result<OwnedFd, Why> {
        self.0.segment(permit.attach.ticket)
    }

    /// Registers a PROT_NONE mapping of that memfd.
    pub fn register(&mut self, permit: &Permit, request: &Request) -> Result<(), Why> {
        self.0.register(permit.attach.inode, request)
    }
}

/// Does what fsync(2) does for a file that some process maps.
pub fn sync(file: File) -> Result<(), Errno> {
    call(file, |control| sys::ioctl::keyed_sync(control, &file.key))
}

/// Performs a release on the mount of a file that some process maps.
pub fn release(file: File) -> Result<(), Errno> {
    call(file, |control| sys::ioctl::keyed_release(control, &file.key))
}

/// Opens a descriptor whose closing performs a release on the file's mount.
pub fn open_releasing(file: File) -> Result<OwnedFd, Errno> {
    control::open_releasing(file.device)
}

/// Opens the control file for one request. A cached descriptor would keep the mount busy.
fn call(file: File, request: impl Fn(BorrowedFd<'_>) -> Result<u32, Errno>) -> Result<(), Errno> {
    match control::open(file.device) {
        Ok(control) => request(control.as_fd()).map(drop),
        // Only files of the mount are mounted here.
        Err(Errno::NOTDIR) => control::call(file.device, request).map(drop),
        Err(errno) => Err(errno),
    }
}
