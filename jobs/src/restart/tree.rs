//! The names and attributes in a state directory: lists them, removes them and creates them again.
//!
//! All paths are relative to the working directory, which is the state directory.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, Timespec, Timestamps, UTIME_OMIT, XattrFlags,
    fsetxattr, lgetxattr, llistxattr, lsetxattr, mknodat, openat2, utimensat,
};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::process::{getgid, getuid};
use serde::{Deserialize, Serialize};

use super::board::CONTROL_DIR;
use super::error::RunError;
use crate::error::{IoContext, JobError};

pub(super) const CONSISTENCY: &str = "user.scifs.consistency";
pub(super) const REPLICAS: &str = "user.scifs.replicas";
pub(super) const ROLLBACK: &str = "user.scifs.rollback";
const ADDRESS: &str = "user.scifs.address";
const ASSIGNED_ADDRESS: &str = "user.scifs.assigned_address";
/// `XATTR_SIZE_MAX` and `XATTR_LIST_MAX`.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
const PERMISSION_BITS: u32 = 0o7777;
/// How long deleted files may take to release their addresses after they have been closed.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The descriptors that [`clear`] leaves for other uses.
const SPARE_DESCRIPTORS: u64 = 256;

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
    /// These are `None` for the job's own user and group, whose IDs may differ between the hosts.
    uid: Option<u32>,
    gid: Option<u32>,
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
    pub(super) fn list() -> Result<Self, RunError> {
        let mut tree = Self::default();
        let mut first_names = HashMap::new();
        walk(&mut |path, metadata| {
            let relative = OsString::from(path);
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
                uid: Some(metadata.uid()).filter(|uid| *uid != getuid().as_raw()),
                gid: Some(metadata.gid()).filter(|gid| *gid != getgid().as_raw()),
                mtime: (metadata.mtime(), metadata.mtime_nsec()),
            });
            Ok(())
        })?;
        Ok(tree)
    }

    /// Creates the entries in an empty state directory. Files consist of holes, and stay writable until
    /// [`Self::seal`]. Returns those whose address another file has taken.
    pub(super) fn create(&self, deleted: Deleted, guard: Guard<'_>) -> Result<Vec<&Path>, RunError> {
        let mut moved = Vec::new();
        for entry in &self.entries {
            guard()?;
            let path = entry.path();
            let created = match &entry.kind {
                Kind::Directory => fs::DirBuilder::new().mode(0o700).create(path),
                Kind::File { .. } => {
                    File::options().write(true).create_new(true).mode(0o600).open(path).map(drop)
                }
                Kind::HardLink { path: first } => fs::hard_link(first, path),
                Kind::SymLink { target } => symlink(target, path),
                Kind::Special { device } => {
                    mknodat(CWD, path, FileType::from_raw_mode(entry.mode), Mode::empty(), *device)
                        .map_err(Into::into)
                }
            };
            created.context("create", path)?;
            for (name, value) in &entry.attributes {
                // Most properties are inherited, and setting one involves all nodes.
                if attribute(path, name)?.as_ref() != Some(value) {
                    set_attribute(path, name, value)?;
                }
            }
            if let Kind::File { address: Some(address), .. } = &entry.kind {
                match lsetxattr(path, ADDRESS, address, XattrFlags::empty()) {
                    Err(Errno::ADDRINUSE) => moved.push(path),
                    result => result.context("set the address of", path)?,
                }
            }
        }
        drop(deleted);
        for entry in &self.entries {
            if let Kind::File { size: size @ 1.., .. } = entry.kind {
                let file = open(entry.path(), OFlags::WRONLY)?;
                guard()?;
                extend(&file, size).context("resize", entry.path())?;
            }
        }
        Ok(moved)
    }

    /// Sets the owners, permissions and times. Directories come after their entries, and so keep other users
    /// out until then.
    pub(super) fn seal(&self, syncs: bool, guard: Guard<'_>) -> Result<(), RunError> {
        for entry in self.entries.iter().rev() {
            guard()?;
            let path = PathBuf::from(&entry.path);
            if syncs && matches!(entry.kind, Kind::File { .. }) {
                open(&path, OFlags::RDONLY)?.sync_all().context("sync", &path)?;
            }
            let metadata = path.symlink_metadata().context("look up", &path)?;
            let uid = entry.uid.unwrap_or(getuid().as_raw());
            let gid = entry.gid.unwrap_or(getgid().as_raw());
            if (metadata.uid(), metadata.gid()) != (uid, gid) {
                match lchown(&path, Some(uid), Some(gid)) {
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
    pub(super) fn path(&self) -> &Path {
        self.path.as_ref()
    }

    /// Gives a regular file at least this many replicas, and waits for them.
    pub(super) fn replicate(&self, replicas: u32) -> Result<(), JobError> {
        let path = self.path();
        let file = open(path, OFlags::RDONLY)?;
        let replicate = |is_lacking| -> io::Result<()> {
            if is_lacking {
                // Setting an attribute needs write permission.
                let permissions = file.metadata()?.permissions();
                file.set_permissions(Permissions::from_mode(permissions.mode() | 0o200))?;
                let result = fsetxattr(&file, REPLICAS, replicas.to_string().as_bytes(), XattrFlags::empty());
                file.set_permissions(permissions)?;
                result?;
            }
            file.sync_all()
        };
        replicate(replicas_of(path)? < replicas).context("replicate", path)
    }
}

/// Opens a file without following links, which whoever can write a subdirectory could put in its place.
pub(super) fn open(path: &Path, access: OFlags) -> Result<File, JobError> {
    let mut flags = access | OFlags::CLOEXEC;
    if !access.contains(OFlags::PATH) {
        // A FIFO must not block the agent.
        flags |= OFlags::NONBLOCK;
    }
    let resolve = ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    openat2(CWD, path, flags, Mode::empty(), resolve).map(File::from).context("open", path)
}

/// Sets the size of a new file, whose range of addresses may still contain that of a deleted one.
fn extend(file: &File, size: u64) -> io::Result<()> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match file.set_len(size) {
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge && Instant::now() < deadline => {
                thread::sleep(RETRY_DELAY);
            }
            result => return result,
        }
    }
}

/// Deleted files that are still open. They keep their addresses until their successors take them over.
pub(super) struct Deleted(Vec<File>);

/// Removes everything but the control directory. The files are replaced instead of overwritten, so that a
/// process of an earlier attempt which has survived on an unreachable node cannot write to the new ones.
pub(super) fn clear(guard: Guard<'_>) -> Result<Deleted, RunError> {
    let limit = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: limit, maximum: limit })
        .context("raise", "RLIMIT_NOFILE")?;
    let files_max = limit.unwrap_or(u64::MAX).saturating_sub(SPARE_DESCRIPTORS);
    let mut deleted = Deleted(Vec::new());
    let mut top_level = Vec::new();
    walk(&mut |path, metadata| {
        if metadata.is_dir() && metadata.mode() & 0o700 != 0o700 {
            guard()?;
            let directory = open(path, OFlags::PATH | OFlags::DIRECTORY)?;
            set_mode(format!("/proc/self/fd/{}", directory.as_raw_fd()).as_ref(), 0o700)?;
        }
        if metadata.is_file() && metadata.len() > 0 && (deleted.0.len() as u64) < files_max {
            // A file that cannot be opened may lose its address, which `Tree::create` then reports.
            deleted.0.extend(open(path, OFlags::RDONLY).ok());
        }
        if path.parent() == Some(Path::new(".")) {
            top_level.push((PathBuf::from(path), metadata.is_dir()));
        }
        Ok(())
    })?;
    for (path, is_dir) in top_level {
        guard()?;
        // This works from descriptors, and so follows no link that appears meanwhile.
        let removed = if is_dir { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.context("remove", &path)?;
    }
    Ok(deleted)
}

/// Visits all entries but the control directory, and each directory before its entries.
fn walk(visit: &mut dyn FnMut(&Path, &Metadata) -> Result<(), RunError>) -> Result<(), RunError> {
    let state = Path::new(".");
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

fn set_mode(path: &Path, mode: u32) -> Result<(), JobError> {
    fs::set_permissions(path, Permissions::from_mode(mode & PERMISSION_BITS)).context("set the mode of", path)
}

fn attributes(path: &Path, kind: &Kind) -> Result<Vec<(OsString, Vec<u8>)>, JobError> {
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

pub(super) fn attribute(path: &Path, name: &OsStr) -> Result<Option<Vec<u8>>, JobError> {
    let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
    match lgetxattr(path, name, &mut value[..]) {
        Ok(length) => Ok(Some(value[..length].into())),
        Err(Errno::NODATA) => Ok(None),
        Err(errno) => Err(errno).context("read the attributes of", path),
    }
}

pub(super) fn set_attribute(path: &Path, name: &OsStr, value: &[u8]) -> Result<(), JobError> {
    lsetxattr(path, name, value, XattrFlags::empty()).context("set the attributes of", path)
}

/// Returns the replicas of a file, or those that a directory passes on.
pub(super) fn replicas_of(path: &Path) -> Result<u32, JobError> {
    let value = attribute(path, REPLICAS.as_ref())?;
    Ok(value.as_deref().and_then(scifs_control::files::parse_replicas).map_or(1, u32::from))
}

/// Returns the number of nodes that can hold replicas, which clients cannot.
pub(super) fn contributors(path: &Path) -> Result<u32, JobError> {
    let value = attribute(path, "user.scifs.contributors".as_ref())?.unwrap_or_default();
    serde_json::from_slice(&value).context("count the nodes of", path)
}
