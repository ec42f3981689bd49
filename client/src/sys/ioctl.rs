//! Safe wrappers for the ioctls defined in [`abi`].

#![allow(unsafe_code)]

use std::os::fd::{AsRawFd, BorrowedFd};

use rustix::io::Errno;
use scifs_abi as abi;
use zerocopy::FromZeros;

use super::from_nix;

/// The outcome of an ioctl that fills a structure.
pub(crate) struct Reply<T> {
    /// The return value of ioctl(2).
    pub(crate) result: i32,
    pub(crate) data: T,
}

macro_rules! none_ioctl {
    ($name:ident, $code:expr) => {
        pub(crate) fn $name(file: BorrowedFd<'_>) -> Result<(), Errno> {
            nix::ioctl_none_bad!(raw, $code);
            // SAFETY: the ioctl takes no argument.
            unsafe { raw(file.as_raw_fd()) }.map(drop).map_err(from_nix)
        }
    };
}

macro_rules! read_ioctl {
    ($name:ident, $code:expr, $reply:ty) => {
        pub(crate) fn $name(file: BorrowedFd<'_>) -> Result<Reply<$reply>, Errno> {
            nix::ioctl_read_bad!(raw, $code, $reply);
            let mut data = <$reply>::new_zeroed();
            // SAFETY: the structure has the size encoded in the ioctl number, and any contents are valid.
            let result = unsafe { raw(file.as_raw_fd(), &mut data) }.map_err(from_nix)?;
            Ok(Reply { result, data })
        }
    };
}

macro_rules! write_ioctl {
    ($name:ident, $code:expr, $request:ty) => {
        pub(crate) fn $name(file: BorrowedFd<'_>, request: &$request) -> Result<u32, Errno> {
            nix::ioctl_write_ptr_bad!(raw, $code, $request);
            // SAFETY: the structure has the size encoded in the ioctl number.
            unsafe { raw(file.as_raw_fd(), request) }.map(i32::unsigned_abs).map_err(from_nix)
        }
    };
}

read_ioctl!(attach, abi::ATTACH, abi::Attach);
read_ioctl!(info, abi::INFO, abi::Info);
write_ioctl!(connect, abi::CONNECT, abi::Connect);
write_ioctl!(wait, abi::WAIT, abi::Wait);
write_ioctl!(notify, abi::NOTIFY, abi::Notify);
write_ioctl!(barrier, abi::BARRIER, abi::Barrier);
write_ioctl!(prefetch, abi::PREFETCH, abi::Prefetch);
read_ioctl!(key, abi::KEY, abi::FileKey);
write_ioctl!(keyed_wait, abi::KEYED_WAIT, abi::KeyedWait);
write_ioctl!(keyed_notify, abi::KEYED_NOTIFY, abi::KeyedNotify);
read_ioctl!(write_key, abi::WRITE_KEY, abi::FileKey);
write_ioctl!(keyed_barrier, abi::KEYED_BARRIER, abi::KeyedBarrier);
write_ioctl!(diff_unit, abi::DIFF_UNIT, abi::DiffUnit);
write_ioctl!(keyed_release, abi::KEYED_RELEASE, abi::FileKey);
write_ioctl!(keyed_sync, abi::KEYED_SYNC, abi::FileKey);
write_ioctl!(claim, abi::CLAIM, abi::Claim);
none_ioctl!(leave, abi::LEAVE);
none_ioctl!(release, abi::RELEASE);
write_ioctl!(pin, abi::PIN, abi::Pin);
write_ioctl!(keyed_pin, abi::KEYED_PIN, abi::KeyedPin);
write_ioctl!(prefetchv, abi::PREFETCHV, abi::PrefetchVector);
write_ioctl!(subscribe, abi::messages::SUBSCRIBE, abi::messages::Span);
read_ioctl!(receive, abi::messages::RECEIVE, abi::messages::Received);
read_ioctl!(try_receive, abi::messages::TRY_RECEIVE, abi::messages::Received);
write_ioctl!(promise, abi::messages::PROMISE, abi::messages::Destination);
write_ioctl!(withdraw, abi::messages::WITHDRAW, u32);
write_ioctl!(send, abi::messages::SEND, abi::messages::Outgoing);

pub(crate) fn locate(
    file: BorrowedFd<'_>,
    mut location: abi::messages::Location,
) -> Result<abi::messages::Location, Errno> {
    nix::ioctl_readwrite_bad!(raw, abi::messages::LOCATE, abi::messages::Location);
    // SAFETY: the structure has the size encoded in the ioctl number, and any contents are valid.
    unsafe { raw(file.as_raw_fd(), &mut location) }.map_err(from_nix)?;
    Ok(location)
}

read_ioctl!(watch_key, abi::WATCH_KEY, abi::FileKey);
read_ioctl!(watch_read, abi::WATCH_READ, abi::WatchEvent);

pub(crate) fn watch(file: BorrowedFd<'_>, request: &mut abi::Watch) -> Result<(), Errno> {
    nix::ioctl_readwrite_bad!(raw, abi::WATCH, abi::Watch);
    // SAFETY: the structure has the size encoded in the ioctl number, and any contents are valid.
    unsafe { raw(file.as_raw_fd(), request) }.map(drop).map_err(from_nix)
}

read_ioctl!(stores, abi::gateway::STORES, abi::gateway::StoreList);
read_ioctl!(configured_memory, abi::gateway::CONFIGURED_MEMORY, u64);

pub(crate) fn ticket(file: BorrowedFd<'_>, form: &mut abi::gateway::TicketForm) -> Result<(), Errno> {
    nix::ioctl_readwrite_bad!(raw, abi::gateway::TICKET, abi::gateway::TicketForm);
    // SAFETY: the structure has the size encoded in the ioctl number, and any contents are valid.
    unsafe { raw(file.as_raw_fd(), form) }.map(drop).map_err(from_nix)
}
