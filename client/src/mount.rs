//! Selects the default mount for calls that take no path: that of the process's oldest live mapping, else
//! `SCIFS_MOUNT`, else the machine's only SciFS mount.

use std::collections::BTreeMap;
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
        None => single_mount()?,
    };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory =
        rustix::fs::open(&path, flags, Mode::empty()).map_err(|errno| Error::Open { path, errno })?;
    Ok(MountHandle::Directory(directory))
}

/// Returns the path of the machine's only mount. Bind mounts count once.
fn single_mount() -> Result<PathBuf, Error> {
    let mut mounts = BTreeMap::new();
    control::find_mount(|device, path| {
        mounts.entry(device).or_insert_with(|| PathBuf::from(OsStr::from_bytes(path.to_bytes())));
        None::<()>
    });
    let (_, path) = mounts.pop_first().ok_or(Error::NoMount)?;
    if mounts.is_empty() { Ok(path) } else { Err(Error::WhichMount) }
}
