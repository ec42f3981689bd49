//! The names and attributes in a state directory: lists them, removes them and creates them again.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT, XattrFlags, lgetxattr,
    llistxattr, lsetxattr, mknodat, removexattr, utimensat,
};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::board::CONTROL_DIR;
use super::error::RunError;
use crate::error::{IoContext, JavaError};

pub(super) const CONSISTENCY: &str = "user.scifs.consistency";
pub(super) const REPLICAS: &str = "user.scifs.replicas";
pub(super) const ROLLBACK: &str = "user.scifs.rollback";
const ADDRESS: &str = "user.scifs.address";
const ASSIGNED_ADDRESS: &str = "user.scifs.assigned_address";
/// `XATTR_SIZE_MAX` and `XATTR_LIST_MAX`.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
const PERMISSION_BITS: u32 = 0o7777;

/// Fails if the job has moved on, so that a launcher that was cut off changes nothing when it returns.
pub(super) type Guard<'a> = &'a (dyn Fn() -> Result<(), RunError> + Sync);

/// The entries of a state directory. A directory precedes its entries.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Tree {
    pub(super) entries: Vec<Entry>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    /// Relative to the state directory. It need not be UTF-8.
    pub(super) path: OsString,
    pub(super) kind: Kind,
    mode: u32,
    uid: u32,
    gid: u32,
    mtime: (i64, i64),
    attributes: Vec<(OsString, Vec<u8>)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Kind {
    Directory,
    File {
        size: u64,
        address: Option<Vec<u8>>,
    },
    /// Another name of an earlier entry.
    HardLink {
        path: OsString,
    },
    SymLink {
        target: OsString,
    },
    Special {
        device: u64,
    },
}

impl Tree {
    pub(super) fn list(state: &Path) -> Result<Self, RunError> {
        let mut tree = Self::default();
        let mut first_names = HashMap::new();
        walk(state, &mut |path, metadata| {
            let relative: OsString = path.strip_prefix(state).unwrap_or(path).into();
            let first_name = first_names.entry(metadata.ino()).or_insert_with(|| relative.clone());
            let kind = if *first_name != relative {
                Kind::HardLink { path: first_name.clone() }
            } else if metadata.is_dir() {
                Kind::Directory
            } else if metadata.is_file() {
                Kind::File { size: metadata.len(), address: attribute(path, ASSIGNED_ADDRESS.as_ref())? }
            } else if metadata.is_symlink() {
                Kind::SymLink { target: fs::read_link(path).context("read", path)?.into() }
            } else {
                Kind::Special { device: metadata.rdev() }
            };
            tree.entries.push(Entry {
                attributes: attributes(path, &kind)?,
                path: relative,
                kind,
                mode: metadata.mode(),
                uid: metadata.uid(),
                gid: metadata.gid(),
                mtime: (metadata.mtime(), metadata.mtime_nsec()),
            });
            Ok(())
        })?;
        Ok(tree)
    }

    /// Creates the entries in an empty state directory. Files consist of holes, and stay writable until
    /// [`Self::seal`]. Returns warnings.
    pub(super) fn create(&self, state: &Path, guard: Guard<'_>) -> Result<Vec<String>, RunError> {
        let mut warnings = Vec::new();
        for entry in &self.entries {
            guard()?;
            let path = state.join(&entry.path);
            let mut file = None;
            let created = match &entry.kind {
                Kind::Directory => fs::DirBuilder::new().mode(0o700).create(&path),
                Kind::File { .. } => {
                    let opened = File::options().write(true).create_new(true).mode(0o600).open(&path);
                    opened.map(|opened| file = Some(opened))
                }
                Kind::HardLink { path: first } => fs::hard_link(state.join(first), &path),
                Kind::SymLink { target } => symlink(target, &path),
                Kind::Special { device } => {
                    mknodat(CWD, &path, FileType::from_raw_mode(entry.mode), Mode::empty(), *device)
                        .map_err(Into::into)
                }
            };
            created.context("create", &path)?;
            for (name, value) in &entry.attributes {
                // Most properties are inherited, and setting one involves all nodes.
                if attribute(&path, name)?.as_ref() != Some(value) {
                    set_attribute(&path, name, value)?;
                }
            }
            if let (Kind::File { size, address }, Some(file)) = (&entry.kind, file) {
                if let Some(address) = address {
                    warnings.extend(set_address(&path, address)?);
                }
                file.set_len(*size).context("resize", &path)?;
            }
        }
        Ok(warnings)
    }

    /// Sets the owners, permissions and times.
    pub(super) fn seal(&self, state: &Path, guard: Guard<'_>) -> Result<(), RunError> {
        for entry in self.entries.iter().rev() {
            guard()?;
            let path = state.join(&entry.path);
            let metadata = path.symlink_metadata().context("look up", &path)?;
            if (metadata.uid(), metadata.gid()) != (entry.uid, entry.gid) {
                match lchown(&path, Some(entry.uid), Some(entry.gid)) {
                    // An ordinary user's copy of another user's file can only be their own.
                    Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
                    result => result.context("set the owner of", &path)?,
                }
            }
            if !metadata.is_symlink() {
                set_mode(&path, entry.mode)?;
            }
            let times = Timestamps {
                last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
                last_modification: Timespec { tv_sec: entry.mtime.0, tv_nsec: entry.mtime.1 },
            };
            utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW).context("set the time of", &path)?;
        }
        Ok(())
    }
}

impl Entry {
    /// Gives a regular file at least this many replicas, and waits for them.
    pub(super) fn replicate(&self, state: &Path, replicas: u32) -> Result<(), JavaError> {
        let path = state.join(&self.path);
        if replicas_of(&path)? < replicas {
            // Setting an attribute needs write permission.
            set_mode(&path, self.mode | 0o200)?;
            set_attribute(&path, REPLICAS.as_ref(), replicas.to_string().as_bytes())?;
            set_mode(&path, self.mode)?;
        }
        File::open(&path).and_then(|file| file.sync_all()).context("replicate", &path)
    }
}

/// Removes everything but the control directory. The files are replaced instead of overwritten, so that a
/// process of an earlier attempt which has survived on an unreachable node cannot write to the new ones.
pub(super) fn clear(state: &Path, guard: Guard<'_>) -> Result<(), RunError> {
    let mut found = Vec::new();
    walk(state, &mut |path, metadata| {
        if metadata.is_dir() && metadata.mode() & 0o700 != 0o700 {
            guard()?;
            set_mode(path, 0o700)?;
        }
        found.push((PathBuf::from(path), metadata.clone()));
        Ok(())
    })?;
    for (path, metadata) in found.iter().rev() {
        guard()?;
        if metadata.is_dir() {
            fs::remove_dir(path).context("remove", path)?;
            continue;
        }
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle = rustix::fs::open(path, flags, Mode::empty()).context("open", path)?;
        fs::remove_file(path).context("remove", path)?;
        if metadata.is_file() {
            // The file would keep its address until all processes have closed it. This fails if it has none,
            // has another name or is gone, and `set_address` finds out whether that matters.
            let _ = removexattr(format!("/proc/self/fd/{}", handle.as_raw_fd()), ADDRESS);
        }
    }
    Ok(())
}

/// Visits all entries but the control directory, and each directory before its entries.
fn walk(
    state: &Path,
    visit: &mut dyn FnMut(&Path, &Metadata) -> Result<(), RunError>,
) -> Result<(), RunError> {
    let device = state.metadata().context("look up", state)?.dev();
    let control = state.join(CONTROL_DIR);
    let mut pending = vec![PathBuf::from(state)];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(&dir).context("list", &dir)? {
            let path = entry.context("list", &dir)?.path();
            if path == control {
                continue;
            }
            let metadata = path.symlink_metadata().context("look up", &path)?;
            if metadata.dev() != device {
                return Err(RunError::Mountpoint(path));
            }
            visit(&path, &metadata)?;
            if metadata.is_dir() {
                pending.push(path);
            }
        }
    }
    Ok(())
}

/// Returns a warning if another file has taken the address.
fn set_address(path: &Path, address: &[u8]) -> Result<Option<String>, JavaError> {
    match lsetxattr(path, ADDRESS, address, XattrFlags::empty()) {
        Ok(()) => Ok(None),
        Err(Errno::ADDRINUSE) => Ok(Some(format!(
            "{} gets a new address, because another file has taken {}; any pointers into it are now invalid",
            path.display(),
            String::from_utf8_lossy(address)
        ))),
        Err(errno) => Err(errno).context("set the address of", path),
    }
}

fn set_mode(path: &Path, mode: u32) -> Result<(), JavaError> {
    fs::set_permissions(path, Permissions::from_mode(mode & PERMISSION_BITS)).context("set the mode of", path)
}

fn attributes(path: &Path, kind: &Kind) -> Result<Vec<(OsString, Vec<u8>)>, JavaError> {
    let properties = match kind {
        Kind::File { .. } => &[CONSISTENCY, REPLICAS, ROLLBACK][..],
        Kind::Directory => &[],
        _ => return Ok(Vec::new()),
    };
    let mut list = vec![0; ATTRIBUTE_BYTES_MAX];
    let length = llistxattr(path, &mut list[..]).context("list the attributes of", path)?;
    let listed =
        list[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()).map(OsStr::from_bytes);
    let mut attributes = Vec::new();
    for name in properties.iter().map(OsStr::new).chain(listed) {
        attributes.extend(attribute(path, name)?.map(|value| (name.into(), value)));
    }
    Ok(attributes)
}

pub(super) fn attribute(path: &Path, name: &OsStr) -> Result<Option<Vec<u8>>, JavaError> {
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    match lgetxattr(path, name, &mut value[..]) {
        Ok(length) => Ok(Some(value[..length].into())),
        Err(Errno::NODATA) => Ok(None),
        Err(errno) => Err(errno).context("read the attributes of", path),
    }
}

pub(super) fn set_attribute(path: &Path, name: &OsStr, value: &[u8]) -> Result<(), JavaError> {
    lsetxattr(path, name, value, XattrFlags::empty()).context("set the attributes of", path)
}

/// Returns the replicas of a file, or those that a directory passes on.
pub(super) fn replicas_of(path: &Path) -> Result<u32, JavaError> {
    let value = attribute(path, REPLICAS.as_ref())?;
    Ok(value.as_deref().and_then(scifs::namespace::parse_replicas).map_or(1, u32::from))
}
