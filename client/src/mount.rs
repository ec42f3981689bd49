//! Selects the default mount for calls that take no path: that of the process's oldest live mapping, else
//! `SCIFS_MOUNT`, else the machine's only SciFS mount.

use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use crate::control;
use crate::error::Error;
use crate::registry::{Mapping, registry};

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
        None => single_mount(mounts())?,
    };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory =
        rustix::fs::open(&path, flags, Mode::empty()).map_err(|errno| Error::Open { path, errno })?;
    Ok(MountHandle::Directory(directory))
}

/// Returns the device and path of each SciFS mount.
fn mounts() -> Vec<(u64, PathBuf)> {
    let mut mounts = Vec::new();
    control::find_mount(|device, path| {
        mounts.push((device, PathBuf::from(OsStr::from_bytes(path.to_bytes()))));
        None::<()>
    });
    mounts
}

/// Returns the path of the only mount. Bind mounts count once.
fn single_mount(mut mounts: Vec<(u64, PathBuf)>) -> Result<PathBuf, Error> {
    let (device, path) = mounts.pop().ok_or(Error::NoMount)?;
    if mounts.iter().all(|(other, _)| *other == device) { Ok(path) } else { Err(Error::WhichMount) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_mount_must_be_the_only_one_apart_from_bind_mounts() {
        let mut mounts = vec![(53, "/a b".into()), (53, "/bound".into())];
        assert_eq!(single_mount(mounts.clone()), Ok("/bound".into()));
        assert_eq!(single_mount(Vec::new()), Err(Error::NoMount));
        mounts.push((61, "/c".into()));
        assert_eq!(single_mount(mounts), Err(Error::WhichMount));
    }
}
