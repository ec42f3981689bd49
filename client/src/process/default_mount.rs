//! Selects the default mount for calls that take no path: that of the process's oldest live mapping, else
//! `SCIFS_MOUNT`, else the machine's only SciFS mount.

use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::state::Process;
use crate::error::Error;
use crate::mapping::open::Mapping;
use crate::sys;

const VARIABLE: &str = "SCIFS_MOUNT";

/// An open file or directory on the mount, to issue ioctls on.
#[derive(Debug)]
pub(crate) enum MountHandle {
    Mapped(Arc<Mapping>),
    Directory(OwnedFd),
}

impl MountHandle {
    pub(crate) fn get(&self) -> Result<BorrowedFd<'_>, Errno> {
        match self {
            Self::Mapped(mapping) => mapping.descriptor(),
            Self::Directory(directory) => Ok(directory.as_fd()),
        }
    }
}

pub(crate) fn open(process: &Process) -> Result<MountHandle, Error> {
    let oldest = process.files.lock().mappings.iter().next().cloned();
    if let Some(mapping) = oldest {
        return Ok(MountHandle::Mapped(mapping));
    }
    let path = match std::env::var_os(VARIABLE) {
        Some(path) => PathBuf::from(path),
        None => single_mount(mounts())?,
    };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory =
        rustix::fs::open(&path, flags, Mode::empty()).map_err(|errno| Error::Open { path, errno })?;
    Ok(MountHandle::Directory(directory))
}

#[derive(Clone, Debug)]
struct MountPoint {
    device: u64,
    path: PathBuf,
}

fn mounts() -> Vec<MountPoint> {
    let mut mounts = Vec::new();
    sys::find_mount(|mount| {
        let path = PathBuf::from(OsStr::from_bytes(mount.path.to_bytes()));
        mounts.push(MountPoint { device: mount.device, path });
        None::<()>
    });
    mounts
}

/// Returns the path of the only mount. Bind mounts count once.
fn single_mount(mut mounts: Vec<MountPoint>) -> Result<PathBuf, Error> {
    let last = mounts.pop().ok_or(Error::NoMount)?;
    if mounts.iter().any(|other| other.device != last.device) {
        return Err(Error::WhichMount);
    }
    Ok(last.path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_mount_must_be_the_only_one_apart_from_bind_mounts() {
        let mount = |device, path: &str| MountPoint { device, path: path.into() };
        let mut mounts = vec![mount(53, "/a b"), mount(53, "/bound")];
        assert_eq!(single_mount(mounts.clone()), Ok("/bound".into()));
        assert_eq!(single_mount(Vec::new()), Err(Error::NoMount));
        mounts.push(mount(61, "/c"));
        assert_eq!(single_mount(mounts), Err(Error::WhichMount));
    }
}
