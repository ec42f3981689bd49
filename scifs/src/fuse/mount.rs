//! Mounts and unmounts: with mount(2) as root, and through fusermount3 otherwise.
//!
//! `fuser` can mount too, but it reports every failure as an `io::Error`. The exit code and the advice that
//! `scifs mount` gives depend on which step failed.

use std::fs::{File, OpenOptions};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::io::{Errno, FdFlags};
use rustix::mount::{MountFlags, UnmountFlags};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SocketFlags, SocketType,
};
use thiserror::Error;

/// The mount options that the kernel interprets.
#[derive(Clone, Debug)]
pub struct KernelMountOptions {
    /// The source column in the mount table.
    pub source: String,
    pub read_only: bool,
    pub nosuid: bool,
    pub nodev: bool,
    pub noexec: bool,
    pub noatime: bool,
    /// Allows access by users other than the one who mounted.
    pub allow_other: bool,
    /// Makes the kernel check permissions. The daemon relies on that.
    pub default_permissions: bool,
}

#[derive(Debug, Error)]
pub enum MountError {
    #[error("cannot mount on {path}: {source}; create the directory first: mkdir -p {path}")]
    MountPoint { path: PathBuf, source: io::Error },
    #[error("mount point {path} is not a directory")]
    NotADirectory { path: PathBuf },
    #[error("cannot open /dev/fuse: {source}; run `modprobe fuse`, or give the container --device /dev/fuse")]
    Device { source: io::Error },
    #[error("failed to mount {path}: {source}{}", capability_hint(source))]
    Refused { path: PathBuf, source: io::Error },
    #[error("cannot run fusermount3, which non-root mounts require: {source}; install the package fuse3")]
    Helper { source: io::Error },
    #[error("fusermount3 failed to mount {path}: {stderr}{}", permission_hint(stderr))]
    HelperRefused { path: PathBuf, stderr: String },
    #[error("failed to unmount {path}: {source}")]
    Unmount { path: PathBuf, source: io::Error },
    #[error("cannot {operation}: {source}")]
    System { operation: &'static str, source: io::Error },
}

fn capability_hint(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::PermissionDenied {
        "; in a container, add --cap-add SYS_ADMIN and, with AppArmor, --security-opt apparmor=unconfined"
    } else {
        ""
    }
}

fn permission_hint(stderr: &str) -> &'static str {
    let is_denied = stderr.contains("/dev/fuse") && stderr.contains("denied");
    if is_denied { "; allow users to open it: chmod 666 /dev/fuse" } else { "" }
}

const FS_TYPE: &str = "fuse.scifs";

/// Mounts on `path` and returns the connection's `/dev/fuse` descriptor.
pub(super) fn mount(path: &Path, config: &KernelMountOptions) -> Result<File, MountError> {
    let metadata =
        std::fs::metadata(path).map_err(|source| MountError::MountPoint { path: path.into(), source })?;
    if !metadata.is_dir() {
        return Err(MountError::NotADirectory { path: path.into() });
    }
    if rustix::process::geteuid().is_root() {
        mount_as_root(path, metadata.mode(), config)
    } else {
        mount_with_helper(path, config)
    }
}

fn mount_as_root(path: &Path, mode: u32, config: &KernelMountOptions) -> Result<File, MountError> {
    let device = OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/fuse")
        .map_err(|source| MountError::Device { source })?;
    let mut data = format!(
        "fd={},rootmode={:o},user_id={},group_id={}",
        device.as_raw_fd(),
        mode & 0o170_000,
        rustix::process::getuid().as_raw(),
        rustix::process::getgid().as_raw(),
    );
    if config.allow_other {
        data.push_str(",allow_other");
    }
    if config.default_permissions {
        data.push_str(",default_permissions");
    }
    let mut flags = MountFlags::empty();
    flags.set(MountFlags::RDONLY, config.read_only);
    flags.set(MountFlags::NOSUID, config.nosuid);
    flags.set(MountFlags::NODEV, config.nodev);
    flags.set(MountFlags::NOEXEC, config.noexec);
    flags.set(MountFlags::NOATIME, config.noatime);
    let data = std::ffi::CString::new(data).map_err(|error| MountError::System {
        operation: "encode the mount options",
        source: error.into(),
    })?;
    rustix::mount::mount(config.source.as_str(), path, FS_TYPE, flags, Some(data.as_c_str()))
        .map_err(|errno| MountError::Refused { path: path.into(), source: errno.into() })?;
    Ok(device)
}

/// Runs fusermount3, which passes the descriptor back over the socket named in `_FUSE_COMMFD`.
fn mount_with_helper(path: &Path, config: &KernelMountOptions) -> Result<File, MountError> {
    let system = |operation| move |errno: Errno| MountError::System { operation, source: errno.into() };
    let (local, remote) =
        rustix::net::socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)
            .map_err(system("create a socket pair"))?;
    rustix::io::fcntl_setfd(&remote, FdFlags::empty()).map_err(system("pass a socket to fusermount3"))?;
    let output = Command::new(scifs_control::tools::find("fusermount3"))
        .env("_FUSE_COMMFD", remote.as_raw_fd().to_string())
        .arg("-o")
        .arg(helper_options(config))
        .arg("--")
        .arg(path)
        .stdin(Stdio::null())
        .output()
        .map_err(|source| MountError::Helper { source })?;
    drop(remote);
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        return Err(MountError::HelperRefused { path: path.into(), stderr });
    }
    receive_device(&local).map_err(|errno| MountError::Helper { source: errno.into() })
}

fn helper_options(config: &KernelMountOptions) -> String {
    // fusermount3 always adds nosuid and nodev.
    let mut options = format!("subtype=scifs,fsname={}", config.source.replace(',', "\\,"));
    for (set, name) in [
        (config.read_only, ",ro"),
        (config.noexec, ",noexec"),
        (config.noatime, ",noatime"),
        (config.allow_other, ",allow_other"),
        (config.default_permissions, ",default_permissions"),
    ] {
        if set {
            options.push_str(name);
        }
    }
    options
}

fn receive_device(socket: &OwnedFd) -> Result<File, Errno> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let mut buffers = [io::IoSliceMut::new(&mut byte)];
    rustix::net::recvmsg(socket.as_fd(), &mut buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    control
        .drain()
        .find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut files) => files.next().map(File::from),
            _ => None,
        })
        .ok_or(Errno::NOTCONN)
}

/// Detaches the mount, even if it is busy.
pub(super) fn unmount(path: &Path) -> Result<(), MountError> {
    let failed = |source| MountError::Unmount { path: path.into(), source };
    if rustix::process::geteuid().is_root() {
        return rustix::mount::unmount(path, UnmountFlags::DETACH).map_err(|errno| failed(errno.into()));
    }
    let status = Command::new(scifs_control::tools::find("fusermount3"))
        .args(["-u", "-z", "--"])
        .arg(path)
        .stdin(Stdio::null())
        .status()
        .map_err(|source| MountError::Helper { source })?;
    if status.success() { Ok(()) } else { Err(failed(io::Error::other(format!("fusermount3: {status}")))) }
}
