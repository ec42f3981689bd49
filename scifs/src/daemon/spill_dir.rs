//! Creates the spill file in the directory of `spill=`.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::libc::{EOPNOTSUPP, O_EXCL, O_TMPFILE};
use scifs_control::mounts;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum SpillError {
    #[error("cannot use spill={dir}: {source}; choose an existing directory that this user can write to")]
    Io { dir: PathBuf, source: io::Error },
    #[error("spill={0} is on SciFS, whose memory it should extend; choose a directory on a local disk")]
    OnScifs(PathBuf),
    #[error(
        "the file system of spill={0} does not support O_TMPFILE; choose a directory on ext4, XFS or Btrfs"
    )]
    Unsupported(PathBuf),
}

/// Creates a file that can never get a name, so that nothing is left of it once the daemon has exited.
pub(super) fn create_file(dir: &Path) -> Result<File, SpillError> {
    let failed = |source: io::Error| match source.raw_os_error() {
        Some(EOPNOTSUPP) => SpillError::Unsupported(dir.into()),
        _ => SpillError::Io { dir: dir.into(), source },
    };
    if mounts::containing(dir).map_err(failed)?.is_some() {
        return Err(SpillError::OnScifs(dir.into()));
    }
    File::options()
        .read(true)
        .write(true)
        .mode(0o600)
        .custom_flags(O_TMPFILE | O_EXCL)
        .open(dir)
        .map_err(failed)
}
