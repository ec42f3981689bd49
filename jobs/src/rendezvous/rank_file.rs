//! The file through which a launcher shows the others of its job that it is alive, and what it has to say.
//!
//! The launcher locks the file for as long as it runs. The data is in extended attributes, which are
//! replicated and thus survive the writer's node.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, XattrFlags};
use rustix::io::Errno;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{IoContext, JobError};

const ATTRIBUTE_BYTES_MAX: usize = 24 << 10;

/// An open `rank-R` file. Only its owner, or whoever has claimed it after the owner's death, may unlink it.
#[derive(Debug)]
pub(crate) struct RankFile {
    file: File,
    path: PathBuf,
}

impl RankFile {
    pub(crate) fn open(path: &Path) -> Result<Option<Self>, JobError> {
        Self::open_with(path, File::options().read(true))
    }

    /// The record lock of [`Self::try_claim`] needs write access.
    fn open_to_claim(path: &Path) -> Result<Option<Self>, JobError> {
        Self::open_with(path, File::options().read(true).write(true))
    }

    fn open_with(path: &Path, options: &OpenOptions) -> Result<Option<Self>, JobError> {
        let Some(file) = unless_gone(options.open(path)).context("open", path)? else { return Ok(None) };
        // Whoever can write the directory of `--mount` may have replaced the job's directory since it was
        // checked, and a forged file would choose this rank's heap.
        check_private(path, &file.metadata().context("look up", path)?)?;
        Ok(Some(Self { file, path: path.into() }))
    }

    /// Creates and locks a file in place of a stale one. Returns `None` if that is in use, or if another
    /// process has interfered.
    pub(super) fn try_create(path: &Path) -> Result<Option<Self>, JobError> {
        Self::remove_if_stale(path)?;
        let file = match File::options().read(true).write(true).create_new(true).mode(0o600).open(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => None,
            result => unless_gone(result).context("create", path)?,
        };
        match file.map(|file| Self { file, path: path.into() }) {
            Some(file) if file.try_own()? => Ok(Some(file)),
            _ => Ok(None),
        }
    }

    /// Returns whether the file is locked through another descriptor.
    pub(super) fn is_owned(&self) -> Result<bool, JobError> {
        if !self.is_acquired(self.file.try_lock_shared())? {
            return Ok(true);
        }
        self.unlock().map(|()| false)
    }

    /// Takes or confirms the exclusive lock. This fails if the node has taken it away from this process.
    pub(crate) fn try_lock(&self) -> Result<bool, JobError> {
        self.is_acquired(self.file.try_lock())
    }

    /// Publishes this node's stores to all lazy files.
    pub(crate) fn release_stores(&self) -> Result<(), JobError> {
        self.file.sync_all().context("sync", &self.path)
    }

    pub(super) fn remove_if_stale(path: &Path) -> Result<(), JobError> {
        match Self::open_to_claim(path)? {
            Some(file) if file.try_claim()? => file.remove(),
            _ => Ok(()),
        }
    }

    /// Obtains the right to unlink a file that has no owner.
    ///
    /// With the exclusive lock, the dead launcher would look alive for a moment, and new ones would join its
    /// run. So the shared lock keeps an owner away, and a record lock excludes other claims.
    fn try_claim(&self) -> Result<bool, JobError> {
        if !self.is_acquired(self.file.try_lock_shared())? {
            return Ok(false);
        }
        let is_claimed = match rustix::fs::fcntl_lock(&self.file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => self.is_linked()?,
            Err(Errno::AGAIN | Errno::ACCESS) => false,
            Err(errno) => return Err(errno).context("lock", &self.path),
        };
        if !is_claimed {
            self.unlock()?;
        }
        Ok(is_claimed)
    }

    pub(crate) fn duplicate(&self) -> Result<File, JobError> {
        self.file.try_clone().context("duplicate the descriptor of", &self.path)
    }

    fn is_acquired(&self, result: Result<(), TryLockError>) -> Result<bool, JobError> {
        match result {
            Ok(()) => Ok(true),
            Err(TryLockError::WouldBlock) => Ok(false),
            Err(TryLockError::Error(error)) => Err(error).context("lock", &self.path),
        }
    }

    /// Takes the exclusive lock, and checks that the previous holder has not unlinked the file.
    pub(crate) fn try_own(&self) -> Result<bool, JobError> {
        Ok(self.try_lock()? && self.is_linked()?)
    }

    fn is_linked(&self) -> Result<bool, JobError> {
        let linked = unless_gone(self.path.metadata()).context("look up", &self.path)?;
        let own = self.file.metadata().context("look up", &self.path)?;
        Ok(linked.is_some_and(|linked| linked.ino() == own.ino()))
    }

    /// Releases the lock immediately. FUSE closes files asynchronously.
    fn unlock(&self) -> Result<(), JobError> {
        self.file.unlock().context("unlock", &self.path)
    }

    pub(super) fn remove(&self) -> Result<(), JobError> {
        fs::remove_file(&self.path).context("remove", &self.path)?;
        self.unlock()
    }

    /// Blocks until the rank has ended.
    pub(super) fn wait_for_unlock(&self) -> Result<(), JobError> {
        rustix::io::retry_on_intr(|| rustix::fs::flock(&self.file, FlockOperation::LockShared))
            .context("lock", &self.path)?;
        self.unlock()
    }

    pub(super) fn get<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, JobError> {
        let mut value = [0; ATTRIBUTE_BYTES_MAX];
        match rustix::fs::fgetxattr(&self.file, name, &mut value) {
            Ok(length) => serde_json::from_slice(&value[..length]).map(Some).context("parse", &self.path),
            Err(Errno::NODATA) => Ok(None),
            Err(errno) => Err(errno).context("read", &self.path),
        }
    }

    pub(super) fn set(&self, name: &str, value: &impl Serialize) -> Result<(), JobError> {
        let value = serde_json::to_vec(value).context("write", &self.path)?;
        rustix::fs::fsetxattr(&self.file, name, &value, XattrFlags::empty()).context("write", &self.path)
    }
}

/// Refuses a file or directory of the job that another user owns or can write.
pub(crate) fn check_private(path: &Path, metadata: &fs::Metadata) -> Result<(), JobError> {
    if metadata.uid() != rustix::process::getuid().as_raw() || metadata.mode() & 0o022 != 0 {
        return Err(JobError::ForeignJob(path.into()));
    }
    Ok(())
}

/// Maps the errors that follow from a concurrent removal to `None`.
pub(crate) fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::StaleNetworkFileHandle) =>
        {
            Ok(None)
        }
        result => result.map(Some),
    }
}

pub(crate) fn list(dir: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|it| it.file_name().to_string_lossy().starts_with(prefix)).map(|it| it.path()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_launcher_does_not_look_alive_while_its_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("rank-0");
        let owner = RankFile::try_create(&path).unwrap().unwrap();
        let successor = RankFile::open_to_claim(&path).unwrap().unwrap();
        let observer = RankFile::open(&path).unwrap().unwrap();
        assert!(observer.is_owned().unwrap());
        assert!(!successor.try_claim().unwrap());

        owner.unlock().unwrap();
        assert!(successor.try_claim().unwrap());
        assert!(!observer.is_owned().unwrap());
        assert!(!observer.try_own().unwrap());
    }
}
