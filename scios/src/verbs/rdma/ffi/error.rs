//! Errors from libibverbs and device setup. The messages include the remedy where one is known.

use std::io;

use thiserror::Error;

#[derive(Debug, Error)]
pub enum VerbsError {
    #[error(
        "cannot load {name} ({what}); install it: apt install libibverbs1 ibverbs-providers; \
         without an RDMA NIC, create a soft-RoCE device too: sudo rxe-setup/up.sh"
    )]
    Library { name: String, what: String },
    #[error(
        "this kernel has no InfiniBand support loaded; load the NIC's driver, or create a soft-RoCE device: \
         sudo rxe-setup/up.sh"
    )]
    Kernel,
    #[error(
        "there is no RDMA device; load the NIC's driver, or create a soft-RoCE device: sudo rxe-setup/up.sh"
    )]
    NoDevice,
    #[error(
        "the kernel has the RDMA device {device}, but libibverbs has no provider for it; \
         install it: apt install ibverbs-providers"
    )]
    NoProvider { device: String },
    #[error(
        "no RDMA device can be used ({what}); bring the link and its IP address up, \
         or create a soft-RoCE device: sudo rxe-setup/up.sh"
    )]
    NoPort { what: String },
    #[error("{device} cannot be opened: {source}; check the permissions of /dev/infiniband/uverbs*")]
    Open { device: String, source: io::Error },
    #[error("{device} cannot {what}; use fabric=tcp with it")]
    Unsupported { device: String, what: &'static str },
    #[error(
        "{operation} failed: {source}; locking {bytes} bytes would exceed `ulimit -l`: \
         raise the limit, or run as root"
    )]
    MemlockLimit { operation: &'static str, bytes: usize, source: io::Error },
    #[error("{operation} failed: {source}")]
    Call { operation: &'static str, source: io::Error },
}

impl VerbsError {
    /// Builds the error for a call that returns NULL and sets `errno`.
    pub(super) fn last(operation: &'static str) -> Self {
        Self::Call { operation, source: io::Error::last_os_error() }
    }

    /// Checks the result of a call that returns 0 or an error number.
    pub(super) fn check(operation: &'static str, ret: i32) -> Result<(), Self> {
        match ret {
            0 => Ok(()),
            // Some providers return -1 and set errno, others return the error number or its negation.
            -1 => Err(Self::last(operation)),
            code => Err(Self::Call { operation, source: io::Error::from_raw_os_error(code.abs()) }),
        }
    }
}
