//! Validates a mountpoint, to give clearer errors than the kernel's `EBUSY` or `ENOTCONN`.

use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::io::Errno;

use scifs_command::CommandError;
use scifs_control::exit::Exit;
use scifs_control::{mounts, sockets};

#[derive(Debug, thiserror::Error)]
pub(crate) enum MountpointError {
    #[error("missing mountpoint; for example: scifs /dsm")]
    None,
    #[error("cannot mount on {path}: {source}; create it with: mkdir -p {path}")]
    Missing { path: PathBuf, source: io::Error },
    #[error("{first:?} is neither a directory nor a command; did you mean scifs {command}?")]
    Command { first: String, command: String },
    #[error("cannot mount on {path}: it is not a directory")]
    NotADirectory { path: PathBuf },
    #[error("cannot mount on {path}: {source}")]
    Denied { path: PathBuf, source: io::Error },
    #[error("{path} is already mounted{by_node}; unmount it with: scifs umount {path}")]
    Busy { path: PathBuf, by_node: String },
    #[error("the daemon serving {path} has died; remove the stale mount with: umount {path}")]
    Dead { path: PathBuf },
    #[error("{path} is not valid UTF-8; choose another mountpoint")]
    NotUtf8 { path: PathBuf },
    #[error("/dev/fuse is missing; run `modprobe fuse`, or start the container with --device /dev/fuse")]
    NoDevice,
    #[error("cannot read the mount table: {0}; is /proc mounted?")]
    MountTable(io::Error),
}

impl CommandError for MountpointError {
    fn exit(&self) -> Exit {
        match self {
            Self::Busy { .. } | Self::Dead { .. } => Exit::Failed,
            Self::NoDevice | Self::MountTable(_) => Exit::System,
            _ => Exit::Usage,
        }
    }
}

/// Validates a mountpoint and returns its canonical path. As with mount(8), it need not be empty.
pub(super) fn check(path: &Path) -> Result<PathBuf, MountpointError> {
    // Check the mount table first, to recognize an existing SciFS mount whether it is live or dead.
    if let Some(mounted) = mounts::scifs_at(path).map_err(MountpointError::MountTable)? {
        return Err(if has_dead_daemon(path) {
            MountpointError::Dead { path: mounted.mountpoint }
        } else {
            MountpointError::Busy { path: mounted.mountpoint.clone(), by_node: served_by(&mounted) }
        });
    }
    let metadata = std::fs::metadata(path).map_err(|source| {
        let path = path.to_path_buf();
        match source.kind() {
            io::ErrorKind::NotFound => MountpointError::Missing { path, source },
            io::ErrorKind::NotADirectory => MountpointError::NotADirectory { path },
            _ if is_dead(&source) => MountpointError::Dead { path },
            _ => MountpointError::Denied { path, source },
        }
    })?;
    if !metadata.is_dir() {
        return Err(MountpointError::NotADirectory { path: path.into() });
    }
    if !Path::new("/dev/fuse").exists() {
        return Err(MountpointError::NoDevice);
    }
    let absolute =
        path.canonicalize().map_err(|source| MountpointError::Denied { path: path.into(), source })?;
    match absolute.to_str() {
        Some(_) => Ok(absolute),
        None => Err(MountpointError::NotUtf8 { path: absolute }),
    }
}

/// Asks the daemon of a mount, because a plain stat(2) may be answered from the kernel's cache.
pub(super) fn has_dead_daemon(path: &Path) -> bool {
    statx(CWD, path, AtFlags::STATX_FORCE_SYNC, StatxFlags::MODE).is_err_and(|errno| is_dead(&errno.into()))
}

/// Returns whether the error means that a FUSE daemon died before or during the request.
fn is_dead(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOTCONN | Errno::CONNABORTED))
}

fn served_by(mounted: &mounts::MountEntry) -> String {
    let socket = mounts::socket_of(mounted);
    let name = socket.as_deref().and_then(sockets::name_of);
    name.map(|name| format!(" by node {name}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_directories_and_explains_rejections() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path();
        let file = dir.join("file");
        std::fs::write(&file, "").unwrap();
        assert_eq!(check(dir).unwrap(), dir);
        let errors =
            [dir.join("none"), file.clone(), file.join("below")].map(|path| check(&path).unwrap_err());
        let messages = ["mkdir -p", "is not a directory", "is not a directory"];
        for (error, expected) in errors.iter().zip(messages) {
            assert!(error.to_string().contains(expected), "{error}");
            assert_eq!(error.exit(), Exit::Usage);
        }
    }
}
