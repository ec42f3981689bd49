//! Reads the mount table and maps SciFS mounts to the nodes that serve them.
//!
//! Each mounted node creates a symlink to its control socket, named after the mount's device number. The
//! device number identifies a mount across bind mounts and mount namespaces. It is read from
//! `/proc/self/mountinfo`, because accessing the mount itself would block if its daemon is hung. A second
//! symlink, named after a hash of the mountpoint, identifies a node that has outlived its mount.

use std::ffi::OsString;
use std::hash::BuildHasher;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use rustc_hash::FxBuildHasher;

use crate::pid_of;
use crate::sockets::{is_private_dir, runtime_dir};

/// The file system type of SciFS mounts.
pub const MOUNT_TYPE: &str = "fuse.scifs";

/// Starts the name of a job's mountpoint. The runtime directory of its node has the same path and an extension.
pub const JOB_PREFIX: &str = "scifs-job-";

const MOUNTINFO: &str = "/proc/self/mountinfo";

/// One line of `/proc/self/mountinfo`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountEntry {
    /// The device number as `MAJOR:MINOR`. For FUSE, the major is 0 and the minor is the connection number.
    pub device: String,
    pub mountpoint: PathBuf,
    pub kind: String,
    pub source: String,
    /// The user who mounted a FUSE file system.
    pub owner: Option<u32>,
    /// Whether a FUSE file system has `allow_other`.
    pub is_shared: bool,
}

impl MountEntry {
    /// Returns the abstract name of the mount's observer socket.
    pub fn observer_name(&self) -> String {
        format!("scifs/observers/{}", self.device)
    }
}

/// Lists all mounts visible to this process, oldest first.
pub fn all() -> io::Result<Vec<MountEntry>> {
    read_table(MOUNTINFO)
}

fn read_table(path: &str) -> io::Result<Vec<MountEntry>> {
    let table = std::fs::read(path)?;
    Ok(table.split(|byte| *byte == b'\n').filter_map(parse).collect())
}

/// Returns whether a process sees a SciFS mount at `mountpoint`, which must be a canonical path.
pub fn is_mounted_for(pid: u32, mountpoint: &Path) -> bool {
    let table = read_table(&format!("/proc/{pid}/mountinfo")).unwrap_or_default();
    table.iter().any(|mounted| mounted.kind == MOUNT_TYPE && mounted.mountpoint == mountpoint)
}

/// Returns the topmost mount at exactly `path`.
pub fn at(path: &Path) -> io::Result<Option<MountEntry>> {
    let path = resolve_outside_scifs(path)?;
    Ok(all()?.into_iter().rfind(|mounted| mounted.mountpoint == path))
}

/// Returns the topmost mount at exactly `path` if it is a SciFS mount.
pub fn scifs_at(path: &Path) -> io::Result<Option<MountEntry>> {
    Ok(at(path)?.filter(|mounted| mounted.kind == MOUNT_TYPE))
}

/// Returns the SciFS mount that contains `path`.
pub fn containing(path: &Path) -> io::Result<Option<MountEntry>> {
    let path = resolve_outside_scifs(path)?;
    let deepest = all()?
        .into_iter()
        .filter(|mounted| path.starts_with(&mounted.mountpoint))
        // On a tie, `max_by_key` returns the last entry, which is the topmost mount.
        .max_by_key(|mounted| mounted.mountpoint.as_os_str().len());
    Ok(deepest.filter(|mounted| mounted.kind == MOUNT_TYPE))
}

/// Makes `path` absolute and resolves symlinks, but stops at the first SciFS mount to avoid accessing it.
fn resolve_outside_scifs(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let table = all()?;
    let is_scifs = |path: &Path| table.iter().any(|m| m.kind == MOUNT_TYPE && m.mountpoint == path);
    let mut resolved = PathBuf::from("/");
    for (at, part) in path.components().enumerate() {
        resolved = match part {
            std::path::Component::ParentDir => {
                resolved.parent().map_or_else(|| "/".into(), Path::to_path_buf)
            }
            part => resolved.join(part),
        };
        if is_scifs(&resolved) {
            return Ok(resolved.join(path.components().skip(at + 1).collect::<PathBuf>()));
        }
        if resolved.is_symlink() {
            resolved = resolved.canonicalize()?;
            if is_scifs(&resolved) {
                return Ok(resolved.join(path.components().skip(at + 1).collect::<PathBuf>()));
            }
        }
    }
    Ok(resolved)
}

/// Parses a line such as `36 35 98:0 /mnt1 /mnt2 rw,noatime master:1 - ext3 /dev/root rw`.
fn parse(line: &[u8]) -> Option<MountEntry> {
    let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
    let (head, tail) = fields.split_at(fields.iter().position(|field| *field == b"-")?);
    let text = |field: &&[u8]| String::from_utf8_lossy(&unescape(field)).into_owned();
    let options = tail.get(3).map(text).unwrap_or_default();
    Some(MountEntry {
        owner: options.split(',').find_map(|option| option.strip_prefix("user_id=")?.parse().ok()),
        is_shared: options.split(',').any(|option| option == "allow_other"),
        device: head.get(2).map(text)?,
        mountpoint: PathBuf::from(OsString::from_vec(unescape(head.get(4)?))),
        kind: tail.get(1).map(text)?,
        source: tail.get(2).map(text)?,
    })
}

/// Decodes octal escapes such as `\040` for a space.
fn unescape(field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&first, after)) = rest.split_first() {
        let octal = match after.get(..3) {
            Some(digits) if first == b'\\' => std::str::from_utf8(digits).ok(),
            _ => None,
        };
        match octal.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = after.get(3..).unwrap_or_default();
            }
            None => {
                bytes.push(first);
                rest = after;
            }
        }
    }
    bytes
}

/// A symlink that connects a mount with its node's control socket. Removed on drop.
#[derive(Debug)]
pub struct MountRecord {
    path: PathBuf,
    socket: PathBuf,
}

impl MountRecord {
    /// Records that the node listening on `socket` serves the mount at `mountpoint`.
    pub fn write(mountpoint: &Path, socket: &Path) -> io::Result<Self> {
        let mounted = scifs_at(mountpoint)?.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
        let dir = socket.parent().unwrap_or(Path::new("/"));
        Self::link(dir.join(record_name(&mounted.device)), socket)
    }

    /// Records the mountpoint for which the node listening on `socket` was started.
    pub fn write_mountpoint(mountpoint: &Path, socket: &Path) -> io::Result<Self> {
        Self::link(socket.with_extension(record_extension(mountpoint)), socket)
    }

    fn link(path: PathBuf, socket: &Path) -> io::Result<Self> {
        // Names and device numbers are reused, so a killed node may have left a stale record.
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        std::os::unix::fs::symlink(socket, &path)?;
        Ok(Self { path, socket: socket.into() })
    }
}

impl Drop for MountRecord {
    fn drop(&mut self) {
        // A node briefly outlives its mount, so a new mount may already have reused the device number.
        if std::fs::read_link(&self.path).is_ok_and(|socket| socket != self.socket) {
            return;
        }
        if let Err(error) = std::fs::remove_file(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "cannot remove the mount record");
        }
    }
}

fn record_name(device: &str) -> String {
    format!("mount-{device}")
}

/// Lists the runtime directory and its subdirectories, which `scifs dev` clusters use.
fn record_dirs() -> impl Iterator<Item = PathBuf> {
    std::iter::once(runtime_dir()).chain(entries(runtime_dir()))
}

fn entries(dir: PathBuf) -> impl Iterator<Item = PathBuf> {
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// Finds the control socket for a mount.
pub fn socket_of(mounted: &MountEntry) -> Option<PathBuf> {
    newest_socket(record_dirs().chain(runtime_dir_of_job(mounted)), mounted)
}

/// Finds the runtime directory of a job's mount, which only the job's own commands have in their environment.
fn runtime_dir_of_job(mounted: &MountEntry) -> Option<PathBuf> {
    let mountpoint = &mounted.mountpoint;
    if !mountpoint.file_name()?.to_str()?.starts_with(JOB_PREFIX) {
        return None;
    }
    // Looking up the mountpoint itself could block.
    let is_beside = |dir: &PathBuf| dir.extension().is_some() && dir.with_extension("") == *mountpoint;
    // Hosts that share `TMPDIR` see each other's directories, and may use the same device number.
    let is_live = |dir: &PathBuf| {
        std::fs::read_link(dir.join(record_name(&mounted.device)))
            .is_ok_and(|socket| pid_of(&socket).is_some())
    };
    entries(mountpoint.parent()?.into()).filter(is_beside).find(|dir| is_private_dir(dir) && is_live(dir))
}

/// Finds the running nodes that were started for `mountpoint`, even if they are no longer mounted.
pub fn sockets_for(mountpoint: &Path) -> Vec<PathBuf> {
    let Ok(mountpoint) = resolve_outside_scifs(mountpoint) else { return Vec::new() };
    let extension = record_extension(&mountpoint);
    let records = record_dirs().flat_map(entries).filter(|path| path.extension() == Some(extension.as_ref()));
    let modified = |path: &Path| path.symlink_metadata().and_then(|metadata| metadata.modified()).ok();
    let live_socket = |record: PathBuf| {
        let socket = std::fs::read_link(&record).ok()?;
        // A record that predates the socket was left by a killed node of the same name.
        (modified(&record) >= modified(&socket) && pid_of(&socket).is_some()).then_some(socket)
    };
    records.filter_map(live_socket).collect()
}

fn record_extension(mountpoint: &Path) -> String {
    format!("path-{:016x}", FxBuildHasher.hash_one(mountpoint))
}

/// Returns the target of the newest record for a device. Older records were left by killed nodes.
fn newest_socket(dirs: impl Iterator<Item = PathBuf>, mounted: &MountEntry) -> Option<PathBuf> {
    let records = dirs.filter_map(|node_dir| {
        let record = node_dir.join(record_name(&mounted.device));
        let written = std::fs::symlink_metadata(&record).and_then(|metadata| metadata.modified()).ok()?;
        Some((written, std::fs::read_link(record).ok()?))
    });
    records.max().map(|(_, socket)| socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_mountinfo_lines_with_escapes() {
        let line = b"129 29 0:53 / /a\\040b\\134c rw,nosuid shared:7 - fuse.scifs n1:7000 rw,user_id=0";
        let mounted = parse(line).unwrap();
        assert_eq!(mounted.mountpoint, Path::new("/a b\\c"));
        assert_eq!((mounted.device.as_str(), mounted.kind.as_str()), ("0:53", MOUNT_TYPE));
        assert_eq!(mounted.source, "n1:7000");
        assert_eq!((mounted.owner, mounted.is_shared), (Some(0), false));
        assert_eq!(parse(b""), None);
        assert_eq!(parse(b"1 2 - x"), None);
        assert_eq!(unescape(b"\\04"), b"\\04");
        assert_eq!(unescape(b"\\999"), b"\\999");
    }

    #[test]
    fn newest_record_wins_when_a_device_number_is_reused() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let dirs: Vec<PathBuf> = ["dead", "alive", "older"].map(|node| dir.join(node)).into();
        for (node_dir, seconds) in dirs.iter().zip([20, 30, 10]) {
            std::fs::create_dir_all(node_dir).unwrap();
            let record = node_dir.join("mount-0:53");
            std::os::unix::fs::symlink(node_dir.join("n.sock"), &record).unwrap();
            let time = rustix::fs::Timespec { tv_sec: seconds, tv_nsec: 0 };
            let times = rustix::fs::Timestamps { last_access: time, last_modification: time };
            rustix::fs::utimensat(rustix::fs::CWD, &record, &times, rustix::fs::AtFlags::SYMLINK_NOFOLLOW)
                .unwrap();
        }
        let mounted = MountEntry {
            device: "0:53".into(),
            mountpoint: "/dsm".into(),
            kind: MOUNT_TYPE.into(),
            source: "scifs".into(),
            owner: Some(0),
            is_shared: false,
        };
        let found = newest_socket(dirs.into_iter(), &mounted);
        assert_eq!(found, Some(dir.join("alive/n.sock")));
    }

    #[test]
    fn dropping_a_record_preserves_its_replacement() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let path = dir.join("mount-0:53");
        let records = ["a", "b"].map(|node| MountRecord { path: path.clone(), socket: dir.join(node) });
        std::os::unix::fs::symlink(&records[1].socket, &path).unwrap();
        let [old, new] = records;
        drop(old);
        assert!(path.is_symlink());
        drop(new);
        assert!(!path.is_symlink());
    }

    #[test]
    fn reads_the_mount_table_and_ignores_other_file_systems() {
        assert!(all().unwrap().iter().any(|mounted| mounted.mountpoint == Path::new("/")));
        assert_eq!(at(Path::new("/proc")).unwrap().unwrap().kind, "proc");
        assert_eq!(containing(Path::new("/proc/self")).unwrap(), None);
        assert!(resolve_outside_scifs(Path::new("/proc/../proc/self/fd")).unwrap().ends_with("fd"));
    }
}
