//! The state machine's representation of an inode, and its accounting against the snapshot size budget.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::attr::{Attr, Consistency, Inode, Kind, Rollback, Time};
use super::command::{AttrChanges, Special};
use super::directory::Directory;
use super::error::FsError;
use super::fields;
use super::layout::Layout;
use super::limits::MAP_HEAP_BYTES;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InodeData {
    /// Permission, setuid, setgid and sticky bits.
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) links: u32,
    pub(super) atime: Time,
    pub(super) mtime: Time,
    pub(super) ctime: Time,
    /// When `mtime` was last set; see [`Attr`].
    pub(super) mtime_set_at: Time,
    pub(super) birth: Time,
    pub(super) xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(super) body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Body {
    File(File),
    Directory(Directory),
    SymLink(#[serde(with = "fields::Target")] Vec<u8>),
    Special { kind: Special, device: u32 },
}

/// The state of a regular file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct File {
    pub(super) size: u64,
    pub(super) consistency: Consistency,
    pub(super) address: Option<u64>,
    pub(super) layout: Layout,
    /// The most recently allocated generation.
    pub(super) generation: u32,
    #[serde(deserialize_with = "fields::replicas")]
    pub(super) replicas: u8,
    pub(super) rollbacks: u32,
    pub(super) rollback: Rollback,
    /// A rollback may have left a mixture of older and newer pages.
    pub(super) is_torn: bool,
    /// A failure may have discarded writes, and no program has been told yet.
    pub(super) has_write_error: bool,
}

pub(super) const SET_UID: u32 = 0o4000;
pub(super) const SET_GID: u32 = 0o2000;
pub(super) const GROUP_EXECUTE: u32 = 0o0010;
pub(super) const MODE_BITS: u32 = 0o7777;

/// The nominal size of a directory. Some applications expect it to be non-zero.
const DIRECTORY_BYTES: u64 = 4096;

impl InodeData {
    /// Creates an inode that has one name.
    pub(super) fn new(body: Body, mode: u32, uid: u32, gid: u32, now: Time) -> Self {
        Self {
            mode: mode & MODE_BITS,
            uid,
            gid,
            // A directory also links to itself, as ".".
            links: if matches!(body, Body::Directory(_)) { 2 } else { 1 },
            atime: now,
            mtime: now,
            ctime: now,
            mtime_set_at: now,
            birth: now,
            xattrs: BTreeMap::new(),
            body,
        }
    }

    pub(super) fn attr(&self, inode: Inode) -> Attr {
        Attr {
            inode,
            kind: self.kind(),
            mode: self.mode,
            links: self.links,
            uid: self.uid,
            gid: self.gid,
            size: self.size(),
            device: match self.body {
                Body::Special { device, .. } => device,
                _ => 0,
            },
            atime: self.atime,
            mtime: self.mtime,
            ctime: self.ctime,
            mtime_set_at: self.mtime_set_at,
            birth: self.birth,
        }
    }

    pub(super) fn kind(&self) -> Kind {
        match &self.body {
            Body::File(_) => Kind::File,
            Body::Directory(_) => Kind::Directory,
            Body::SymLink(_) => Kind::SymLink,
            Body::Special { kind: Special::Fifo, .. } => Kind::Fifo,
            Body::Special { kind: Special::Socket, .. } => Kind::Socket,
            Body::Special { kind: Special::CharDevice, .. } => Kind::CharDevice,
            Body::Special { kind: Special::BlockDevice, .. } => Kind::BlockDevice,
        }
    }

    fn size(&self) -> u64 {
        match &self.body {
            Body::File(file) => file.size,
            Body::Directory(_) => DIRECTORY_BYTES,
            Body::SymLink(target) => target.len() as u64,
            Body::Special { .. } => 0,
        }
    }

    pub(super) fn is_directory(&self) -> bool {
        matches!(self.body, Body::Directory(_))
    }

    pub(super) fn directory(&self) -> Result<&Directory, FsError> {
        match &self.body {
            Body::Directory(directory) => Ok(directory),
            _ => Err(FsError::NotDirectory),
        }
    }

    pub(super) fn file(&self) -> Result<&File, FsError> {
        match &self.body {
            Body::File(file) => Ok(file),
            Body::Directory(_) => Err(FsError::IsDirectory),
            _ => Err(FsError::WrongKind),
        }
    }

    pub(super) fn file_mut(&mut self) -> Result<&mut File, FsError> {
        match &mut self.body {
            Body::File(file) => Ok(file),
            Body::Directory(_) => Err(FsError::IsDirectory),
            _ => Err(FsError::WrongKind),
        }
    }

    /// Updates the timestamps after a change to the contents.
    pub(super) fn mark_modified(&mut self, now: Time) {
        self.mtime = now;
        self.mtime_set_at = now;
        self.ctime = self.ctime.max(now);
    }

    /// Applies chmod, chown and utimes, and updates the timestamps. The caller has already set the size.
    pub(super) fn change_attrs(&mut self, changes: &AttrChanges, now: Time) {
        let changes_owner = changes.uid.is_some() || changes.gid.is_some();
        if changes.drop_privileges || (changes_owner && changes.mode.is_none()) {
            self.drop_privileges();
        }
        self.mode = changes.mode.map_or(self.mode, |mode| mode & MODE_BITS);
        if changes.drop_setgid {
            self.mode &= !SET_GID;
        }
        self.uid = changes.uid.unwrap_or(self.uid);
        self.gid = changes.gid.unwrap_or(self.gid);
        self.ctime = now;
        if changes.size.is_some() {
            self.mtime = now;
        }
        if changes.size.is_some() || changes.mtime.is_some() {
            self.mtime_set_at = now;
        }
        self.atime = changes.atime.unwrap_or(self.atime);
        self.mtime = changes.mtime.unwrap_or(self.mtime);
    }

    /// Clears the setuid and setgid bits as Linux does after a chown or write.
    fn drop_privileges(&mut self) {
        if self.is_directory() {
            return;
        }
        self.mode &= !SET_UID;
        if self.mode & GROUP_EXECUTE != 0 {
            self.mode &= !SET_GID;
        }
    }

    /// Estimates the heap memory of this inode's B-trees that its weight does not cover.
    pub(super) fn extra_heap_bytes(&self) -> usize {
        let maps = usize::from(self.is_directory()) + usize::from(!self.xattrs.is_empty());
        maps * MAP_HEAP_BYTES + self.file().map_or(0, |file| file.layout.extra_heap_bytes())
    }

    /// Returns the bytes charged to the snapshot budget for this inode, including a directory's entries.
    pub(super) fn weight(&self) -> usize {
        let xattrs: usize = self.xattrs.iter().map(|(name, value)| xattr_weight(name, value)).sum();
        let body = match &self.body {
            Body::File(file) => file.layout.piece_count() * PIECE_WEIGHT,
            Body::Directory(directory) => directory.names().map(entry_weight).sum(),
            Body::Special { .. } => 0,
            Body::SymLink(target) => target.len(),
        };
        INODE_WEIGHT + xattrs + body
    }
}

// Bytes charged to the snapshot budget per item, excluding names and values. See `WIRE.md`.
pub(super) const INODE_WEIGHT: usize = 120;
pub(super) const ENTRY_WEIGHT: usize = 24;
pub(super) const PIECE_WEIGHT: usize = 9;
const XATTR_WEIGHT: usize = 8;

pub(super) fn entry_weight(name: &[u8]) -> usize {
    ENTRY_WEIGHT + name.len()
}

pub(super) fn xattr_weight(name: &[u8], value: &[u8]) -> usize {
    XATTR_WEIGHT + name.len() + value.len()
}
