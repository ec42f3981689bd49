//! The reference file system of the differential test: a temporary directory on tmpfs.

use rustix::fd::OwnedFd;
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;
use scifs::namespace::{Attr, Kind};
use tempfile::TempDir;

/// Creates and opens the root of the reference tree.
pub(crate) fn create_root() -> (TempDir, OwnedFd) {
    let directory = TempDir::with_prefix_in("scifs-namespace-", "/dev/shm").expect("create directory");
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let fd = rustix::fs::openat(CWD, directory.path(), flags, Mode::empty()).expect("open directory");
    (directory, fd)
}

pub(crate) fn stat(directory: &OwnedFd, name: &[u8]) -> Result<Stat, Errno> {
    rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)
}

/// The attributes that must match. Directory sizes are ignored.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ComparedAttrs {
    kind: Kind,
    mode: u32,
    links: u64,
    uid: u32,
    gid: u32,
    size: u64,
    device: u64,
    mtime: Option<i64>,
}

/// Keeps only the small timestamps set by the test. Others come from two different clocks.
fn mtime(seconds: i64) -> Option<i64> {
    (seconds < 1_000_000).then_some(seconds)
}

impl From<&Stat> for ComparedAttrs {
    fn from(stat: &Stat) -> Self {
        let kind = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => Kind::Directory,
            FileType::Symlink => Kind::SymLink,
            FileType::Fifo => Kind::Fifo,
            FileType::Socket => Kind::Socket,
            FileType::CharacterDevice => Kind::CharDevice,
            FileType::BlockDevice => Kind::BlockDevice,
            _ => Kind::File,
        };
        Self {
            kind,
            mode: stat.st_mode & 0o7777,
            links: stat.st_nlink,
            uid: stat.st_uid,
            gid: stat.st_gid,
            size: if kind == Kind::Directory { 0 } else { stat.st_size as u64 },
            device: stat.st_rdev,
            mtime: mtime(stat.st_mtime),
        }
    }
}

impl From<&Attr> for ComparedAttrs {
    fn from(attr: &Attr) -> Self {
        Self {
            kind: attr.kind,
            mode: attr.mode,
            links: u64::from(attr.links),
            uid: attr.uid,
            gid: attr.gid,
            size: if attr.kind == Kind::Directory { 0 } else { attr.size },
            device: u64::from(attr.device),
            mtime: mtime(attr.mtime.seconds),
        }
    }
}
