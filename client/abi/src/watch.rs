//! Watches, which report the changes to a directory from all nodes.
//!
//! [`WATCH_KEY`] on the directory proves access to it, and [`WATCH`] turns a new descriptor of the control
//! file into a watch. poll(2) reports it as readable while [`WATCH_READ`] has an event.

use nix::{request_code_read, request_code_readwrite};
use zerocopy::{FromBytes, Immutable, IntoBytes};

use crate::{FileKey, IOC_TYPE};

/// Returns the [`FileKey`] for watching a directory, which is valid until that is closed. Directories only.
pub const WATCH_KEY: u32 = request_code_read!(IOC_TYPE, 30, FileKey::BYTES) as u32;

/// Takes a [`Watch`], and returns it with the revision in `since` after which changes are reported. Control
/// file only. Fails with ERANGE if that revision has expired, with EOVERFLOW if the cluster has not reached
/// it, and with ENOSPC if there are too many watches.
pub const WATCH: u32 = request_code_readwrite!(IOC_TYPE, 31, Watch::BYTES) as u32;

/// Returns the next [`WatchEvent`], or fails with EAGAIN.
pub const WATCH_READ: u32 = request_code_read!(IOC_TYPE, 32, WatchEvent::BYTES) as u32;

/// Includes the subdirectories.
pub const WATCH_RECURSIVE: u32 = 1;

/// Values of [`Watch::since`] that stand for the current revision, and for the oldest that has not expired.
pub const SINCE_NOW: u64 = u64::MAX;
pub const SINCE_OLDEST: u64 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct Watch {
    pub key: FileKey,
    pub since: u64,
    /// See [`WATCH_RECURSIVE`].
    pub flags: u32,
    pub reserved: u32,
    /// The only entry of the directory to watch, if any. NUL-padded.
    pub name: [u8; 256],
}

/// PATH_MAX.
pub const EVENT_PATH_BYTES: usize = 4096;

/// `struct scifs_event`. Its paths are NUL-padded, and relative to the watched directory or entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, FromBytes, IntoBytes, Immutable)]
#[repr(C)]
pub struct WatchEvent {
    pub revision: u64,
    pub inode: u64,
    /// See [`event_kind`].
    pub kind: u32,
    /// See [`EVENT_DIRECTORY`] and [`EVENT_LAST`].
    pub flags: u32,
    pub path: [u8; EVENT_PATH_BYTES],
    /// The second path of a rename or an exchange.
    pub new_path: [u8; EVENT_PATH_BYTES],
}

/// The inode is a directory.
pub const EVENT_DIRECTORY: u32 = 1;

/// The directory of the watch has been removed, so nothing more can happen in it.
pub const EVENT_LAST: u32 = 2;

/// The values of [`WatchEvent::kind`]. `docs/guides/events.md` describes them.
pub mod event_kind {
    pub const CREATE: u32 = 1;
    pub const REMOVE: u32 = 2;
    pub const RENAME: u32 = 3;
    pub const EXCHANGE: u32 = 4;
    pub const ATTRIB: u32 = 5;
    pub const WRITE: u32 = 6;
    pub const GAP: u32 = 7;
}

/// Removes the padding of a name or path.
pub fn until_nul(padded: &[u8]) -> &[u8] {
    padded.split(|byte| *byte == 0).next().unwrap_or_default()
}
