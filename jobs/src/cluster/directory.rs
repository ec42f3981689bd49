//! The directories of a job's node in `TMPDIR`: the mountpoint `scifs-job-ID`, which is the same on all hosts,
//! and the runtime directory `scifs-job-ID.RANK`.
//!
//! The user's usual runtime directory will not do. srun copies `XDG_RUNTIME_DIR` from the login host, and on
//! the job's hosts that directory is missing or disappears when the user logs out.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use scifs_command::CliError;
use scifs_control::mounts::JOB_PREFIX;
use scifs_control::sockets;

use super::error::ClusterError;
use super::host_name;
use crate::daemon::{Detach, remove_mount};

/// A file in the runtime directory that the node's rank keeps locked. It holds the host's name, because
/// `TMPDIR` may be shared without its locks being shared.
const LOCK: &str = "lock";

#[derive(Debug)]
pub(crate) struct Paths {
    pub(crate) mountpoint: PathBuf,
    /// The value of `SCIFS_RUNTIME_DIR` with which commands find the node.
    pub(crate) runtime: PathBuf,
}

impl Paths {
    pub(super) fn new(id: &str, node_rank: u32) -> Self {
        Self::of_runtime(temp_dir().join(format!("{JOB_PREFIX}{id}.{node_rank}")))
    }

    /// Returns the control socket of the node, once that has started.
    pub(crate) fn socket(&self) -> Option<PathBuf> {
        let mut files = fs::read_dir(&self.runtime).ok()?.flatten().map(|entry| entry.path());
        files.find(|path| sockets::name_of(path).is_some())
    }

    fn of_runtime(runtime: PathBuf) -> Self {
        Self { mountpoint: runtime.with_extension(""), runtime }
    }
}

fn temp_dir() -> PathBuf {
    let dir = std::env::temp_dir();
    // Creating a directory in it reports what is wrong.
    dir.canonicalize().unwrap_or(dir)
}

/// The directories of a node, and the lock that shows that they are in use.
#[derive(Debug)]
pub(super) struct Directories {
    pub(super) paths: Paths,
    lock: File,
}

impl Directories {
    pub(super) fn create(paths: Paths) -> Result<Self, ClusterError> {
        let create = || {
            fs::DirBuilder::new().mode(0o700).create(&paths.runtime)?;
            let mut lock = File::create_new(paths.runtime.join(LOCK))?;
            lock.lock()?;
            lock.write_all(host_name().as_bytes())?;
            Ok(lock)
        };
        let lock = create().map_err(ClusterError::local("create", &paths.runtime))?;
        // Hosts that share `TMPDIR` also share the mountpoint.
        if let Err(error) = sockets::ensure_private_dir(&paths.mountpoint) {
            // The next job removes what remains.
            let _ = fs::remove_dir_all(&paths.runtime);
            return Err(ClusterError::local("create", &paths.mountpoint)(io::Error::other(error)));
        }
        Ok(Self { paths, lock })
    }

    /// Takes over a runtime directory of this user and host whose rank has been killed.
    fn adopt(runtime: PathBuf) -> Option<Self> {
        // Looking up a mountpoint, which has no extension, could block.
        let is_runtime =
            runtime.file_name()?.to_str()?.starts_with(JOB_PREFIX) && runtime.extension().is_some();
        if !is_runtime || !sockets::is_private_dir(&runtime) {
            return None;
        }
        let lock = File::options().read(true).write(true).open(runtime.join(LOCK)).ok()?;
        // The name is written under the lock, so a file that has it is not about to be locked.
        if io::read_to_string(&lock).ok()? != host_name() {
            return None;
        }
        lock.try_lock().ok()?;
        Some(Self { paths: Paths::of_runtime(runtime), lock })
    }

    /// Detaches the mount and removes the directories. The node must have been killed.
    pub(super) fn remove(self, detach: Detach) -> Result<(), CliError> {
        let Paths { mountpoint, runtime } = &self.paths;
        remove_mount(mountpoint, detach)?;
        let unless_gone = |result: io::Result<()>| match result {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        };
        unless_gone(fs::remove_dir(mountpoint)).map_err(ClusterError::local("remove", mountpoint))?;
        // NFS cannot remove a directory that has an open file.
        drop(self.lock);
        unless_gone(fs::remove_dir_all(runtime)).map_err(ClusterError::local("remove", runtime))?;
        Ok(())
    }
}

/// Removes the dead mounts and the directories of this user's jobs whose processes were all killed at once.
pub(crate) fn remove_abandoned(detach: Detach) {
    for entry in fs::read_dir(temp_dir()).into_iter().flatten().flatten() {
        if let Some(directories) = Directories::adopt(entry.path())
            && let Err(error) = directories.remove(detach)
        {
            eprintln!("scifs: cannot clean up after a killed job: {error}");
        }
    }
}
