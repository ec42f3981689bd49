//! Reads the mount table and detaches mounts. Neither accesses a mount, which would block if its daemon hangs.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

struct Mount {
    mountpoint: PathBuf,
    file_system: String,
}

/// Lists all mounts, oldest first.
fn table() -> io::Result<Vec<Mount>> {
    let bytes = std::fs::read("/proc/self/mounts")?;
    let mut mounts = Vec::new();
    for line in String::from_utf8_lossy(&bytes).lines() {
        let fields: Vec<_> = line.split(' ').collect();
        if let [_source, mountpoint, file_system, ..] = fields[..] {
            mounts.push(Mount { mountpoint: unescape(mountpoint).into(), file_system: file_system.into() });
        }
    }
    Ok(mounts)
}

/// Decodes the four characters that the kernel escapes in the mount table.
fn unescape(field: &str) -> String {
    field.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

/// Returns whether the topmost mount at a canonical path is a SciFS mount.
pub fn is_mounted(mountpoint: &str) -> bool {
    let mounts = table().expect("the mount table is readable");
    let topmost = mounts.iter().rfind(|mount| mount.mountpoint == Path::new(mountpoint));
    topmost.is_some_and(|mount| mount.file_system == "fuse.scifs")
}

/// Detaches all mounts at or below a canonical path, and returns whether none is left.
pub(crate) fn detach_below(dir: &Path) -> bool {
    let is_below = |mount: &Mount| mount.mountpoint.starts_with(dir);
    for mount in table().unwrap_or_default().iter().rev() {
        if is_below(mount) {
            detach(&mount.mountpoint);
        }
    }
    table().is_ok_and(|mounts| !mounts.iter().any(is_below))
}

fn detach(mountpoint: &Path) {
    // `FORCE` aborts the FUSE connection, which releases the threads that are blocked on the mount.
    if unmount(mountpoint, UnmountFlags::FORCE | UnmountFlags::DETACH) == Err(Errno::PERM) {
        // Only root may call umount(2). The caller checks the outcome.
        let _ = Command::new("fusermount3").arg("-uz").arg(mountpoint).stderr(Stdio::null()).status();
    }
}
