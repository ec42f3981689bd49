//! Selects the default mount for calls that take no path: that of the process's oldest live mapping, else
//! `SCIFS_MOUNT`, else the machine's only SciFS mount.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use crate::error::Error;
use crate::registry::{Mapping, registry};

const VARIABLE: &str = "SCIFS_MOUNT";
const FS_TYPE: &str = "fuse.scifs";
const MOUNTINFO: &str = "/proc/self/mountinfo";

/// An open file or directory on the mount, to issue ioctls on.
#[derive(Debug)]
pub(crate) enum MountHandle {
    Mapped(Arc<Mapping>),
    Directory(OwnedFd),
}

impl MountHandle {
    pub(crate) fn get(&self) -> Result<BorrowedFd<'_>, Errno> {
        match self {
            Self::Mapped(mapping) => mapping.file.get(),
            Self::Directory(directory) => Ok(directory.as_fd()),
        }
    }
}

pub(crate) fn default_mount() -> Result<MountHandle, Error> {
    let mapped = registry().mappings.values().min_by_key(|mapping| mapping.number).cloned();
    if let Some(mapping) = mapped {
        return Ok(MountHandle::Mapped(mapping));
    }
    let path = match std::env::var_os(VARIABLE) {
        Some(path) => PathBuf::from(path),
        None => single_mount(&mount_points(&std::fs::read(MOUNTINFO).unwrap_or_default()))?.to_path_buf(),
    };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory =
        rustix::fs::open(&path, flags, Mode::empty()).map_err(|errno| Error::Open { path, errno })?;
    Ok(MountHandle::Directory(directory))
}

fn single_mount(mount_points: &BTreeMap<String, PathBuf>) -> Result<&Path, Error> {
    match mount_points.values().collect::<Vec<_>>().as_slice() {
        [] => Err(Error::NoMount),
        [point] => Ok(point),
        _ => Err(Error::WhichMount),
    }
}

/// Parses SciFS mount points from mountinfo, keyed by device so that bind mounts count once.
///
/// Example line: `36 35 0:53 / /dsm rw shared:7 - fuse.scifs n1:7000 rw`
fn mount_points(table: &[u8]) -> BTreeMap<String, PathBuf> {
    let lines = table.split(|byte| *byte == b'\n').map(String::from_utf8_lossy);
    let mounts = lines.filter_map(|line| {
        let (head, tail) = line.split_once(" - ")?;
        let mut fields = head.split(' ').skip(2);
        let (device, _, point) = (fields.next()?, fields.next()?, fields.next()?);
        (tail.split(' ').next() == Some(FS_TYPE)).then(|| (device.to_owned(), unescape(point)))
    });
    mounts.collect()
}

/// Decodes mountinfo's octal escapes, such as `\040` for a space.
fn unescape(field: &str) -> PathBuf {
    let mut bytes = Vec::with_capacity(field.len());
    let mut rest = field.as_bytes();
    while let Some((first, after)) = rest.split_first() {
        let octal =
            after.get(..3).filter(|_| *first == b'\\').and_then(|digits| std::str::from_utf8(digits).ok());
        match octal.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => (bytes.push(byte), rest = after.get(3..).unwrap_or_default()).1,
            None => (bytes.push(*first), rest = after).1,
        }
    }
    PathBuf::from(OsString::from_vec(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scifs_mounts_are_parsed_from_mountinfo() {
        let table = b"1 0 8:1 / / rw - ext4 /dev/sda rw\n129 29 0:53 / /a\\040b rw,nosuid shared:7 - fuse.scifs n1 rw\n\
                      130 29 0:53 / /bound rw - fuse.scifs n1 rw\n131 29 0:60 / /sshfs rw - fuse.sshfs n1 rw\n";
        let found = mount_points(table);
        assert_eq!(single_mount(&found), Ok(Path::new("/bound")));
        assert_eq!(single_mount(&mount_points(b"")), Err(Error::NoMount));
        let two = [&table[..], b"132 29 0:61 / /c rw - fuse.scifs n2 rw\n"].concat();
        assert_eq!(single_mount(&mount_points(&two)), Err(Error::WhichMount));
        assert_eq!(unescape("/a\\040b\\134c\\9"), Path::new("/a b\\c\\9"));
    }
}
