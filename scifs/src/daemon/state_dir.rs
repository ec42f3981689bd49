//! The directory of `state=`, from whose image a new cluster starts.
//!
//! While the founder restores it, the root directory has no owner. Members that join wait for that to change.
//! The founder also records the ancestry of its image there, with which they compare their own.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::libc::O_NOFOLLOW;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use scifs_control::mounts;
use scifs_control::options::StateConfig;
use scios::cluster::Standing;
use thiserror::Error;

use super::roster::{LastCluster, Roster};
use crate::checkpoint::image::{Ancestry, Image, ImageError, XATTR_ANCESTRY};
use crate::checkpoint::restore::{Restore, RestoreError};
use crate::namespace::{Attr, Command, Query, QueryResult, ROOT, RootAttrs, Time, XattrMode};
use crate::peers::FOUNDER;
use crate::services::{NodeServices, Services};

const IMAGE_NAME: &str = "checkpoint.img";
const LOCK_NAME: &str = "lock";

/// chown(2) cannot set this user ID.
const NO_OWNER: u32 = u32::MAX;

/// How long the previous user of the directory may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The founder waits this many failure timeouts for the members whose memory it needs.
const MEMORY_TIMEOUTS: u32 = 6;
/// A member stops waiting for a restore after this many failure timeouts without a lease.
const ISOLATION_TIMEOUTS: u32 = 2;

/// Fails if mounting would hide the directory.
pub(super) fn check_outside(dir: &Path, mountpoint: &Path) -> Result<(), StateError> {
    let mut resolved = dir.ancestors().filter_map(|path| path.canonicalize().ok());
    if resolved.any(|path| path.starts_with(mountpoint)) {
        Err(StateError::Volatile(dir.into()))
    } else {
        Ok(())
    }
}

#[derive(Debug, Error)]
pub enum StateError {
    #[error("cannot use state={dir}: {source}")]
    Io { dir: PathBuf, source: io::Error },
    #[error("state={0} is on SciFS, and would end with its cluster; choose a directory on a disk")]
    Volatile(PathBuf),
    #[error("state={0} is in use by a running cluster; join that cluster, or choose another directory")]
    InUse(PathBuf),
    #[error("{0} belongs to another user; if you trust it, change its owner with chown")]
    Owner(PathBuf),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error("cannot restore {path}, which is unchanged: {source}")]
    Restore { path: PathBuf, source: RestoreError },
    #[error("the founder of the cluster failed before it had restored its checkpoint; restart all nodes")]
    FounderFailed,
    #[error("lost contact with the cluster before it could be compared with state=; try again")]
    NotServing,
}

#[derive(Debug)]
pub(super) struct StateDir {
    pub(super) config: StateConfig,
    /// Each member that uses the directory holds a shared lock on this file in it. A node that is waiting for
    /// others holds none, because any of those that share the directory may become the founder.
    lock: File,
    was_unused: bool,
}

impl StateDir {
    /// Creates the directory. `must_found` says that there is no `join=`, so that it must be unused.
    pub(super) fn open(config: StateConfig, must_found: bool) -> Result<Self, StateError> {
        let dir = config.dir.as_path();
        let failed = |source| StateError::Io { dir: dir.into(), source };
        let existing = dir.ancestors().find(|path| path.exists()).unwrap_or(dir);
        if mounts::containing(existing).map_err(failed)?.is_some() {
            return Err(StateError::Volatile(dir.into()));
        }
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
        rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).map_err(|errno| failed(errno.into()))?;
        // Any user who may list the directory could lock that itself.
        let lock = File::options()
            .append(true)
            .create(true)
            .mode(0o600)
            .custom_flags(O_NOFOLLOW)
            .open(dir.join(LOCK_NAME));
        let lock = lock.map_err(failed)?;
        let was_unused =
            try_lock(&lock, if must_found { EXIT_TIMEOUT } else { Duration::ZERO }).map_err(failed)?;
        match (must_found, was_unused) {
            (true, true) => lock.lock_shared().map_err(failed)?,
            (true, false) => return Err(StateError::InUse(dir.into())),
            (false, _) => lock.unlock().map_err(failed)?,
        }
        // A checkpoint must not be lost with the name of a new directory.
        let created = dir.ancestors().take_while(|path| *path != existing);
        created
            .filter_map(Path::parent)
            .try_for_each(|parent| File::open(parent)?.sync_all())
            .map_err(failed)?;
        Ok(Self { config, lock, was_unused })
    }

    pub(super) fn failed(&self, source: io::Error) -> StateError {
        StateError::Io { dir: self.config.dir.clone(), source }
    }

    pub(super) fn last_cluster(&self) -> Result<LastCluster, StateError> {
        Roster::read(&self.config.dir).map_err(|error| self.failed(error))
    }

    pub(super) fn image_path(&self) -> PathBuf {
        self.config.dir.join(IMAGE_NAME)
    }

    /// Opens the latest complete checkpoint, if there is one.
    pub(super) fn latest(&self) -> Result<Option<Image>, StateError> {
        let path = self.image_path();
        let image = loop {
            match Image::open(&path) {
                Ok(image) => break image,
                Err(ImageError::Locked(_)) => std::thread::sleep(POLL_INTERVAL),
                Err(ImageError::Empty(_)) => return Ok(None),
                // A dangling link may lead to a disk that is not mounted yet.
                Err(ImageError::Io { source, .. })
                    if source.kind() == ErrorKind::NotFound && !path.is_symlink() =>
                {
                    return Ok(None);
                }
                Err(error) => return Err(error.into()),
            }
        };
        let is_own = rustix::fs::fstat(image.as_fd())
            .is_ok_and(|stat| stat.st_uid == rustix::process::geteuid().as_raw());
        if is_own { Ok(Some(image)) } else { Err(StateError::Owner(path)) }
    }

    /// Restores the image if this node has founded the cluster, and otherwise checks that the cluster
    /// descends from it.
    pub(super) fn resume(
        &self,
        image: Option<&Image>,
        services: &Services,
        failure_timeout: Duration,
    ) -> Result<(), StateError> {
        let is_founder = services.namespace.member() == Some(FOUNDER);
        if is_founder
            && !self.was_unused
            && !try_lock(&self.lock, EXIT_TIMEOUT).map_err(|e| self.failed(e))?
        {
            return Err(StateError::InUse(self.config.dir.clone()));
        }
        self.lock.lock_shared().map_err(|error| self.failed(error))?;
        let Some(image) = image else { return Ok(()) };
        if is_founder {
            tracing::info!("restoring {}", image.path().display());
            let record = Command::SetXattr {
                inode: ROOT,
                name: XATTR_ANCESTRY.into(),
                value: Ancestry::inherited_from(image.catalog()).encode(),
                mode: XattrMode::Either,
                now: Time::now(),
            };
            services.namespace.run(&record).map_err(|_| StateError::NotServing)?;
            let restored = Restore::new(image, services, failure_timeout * MEMORY_TIMEOUTS).run(0);
            restored.map_err(|source| StateError::Restore { path: image.path().into(), source })
        } else if root(services).is_some_and(|root| root.birth != image.catalog().root().birth) {
            Err(ImageError::Foreign(image.path().into()).into())
        } else if ancestry(services, failure_timeout)?.includes(image.catalog()) {
            Ok(())
        } else if image.save_point(None).is_none() {
            Err(ImageError::Unordered(image.path().into()).into())
        } else {
            Err(ImageError::Diverged(image.path().into()).into())
        }
    }
}

/// Takes an exclusive lock. Returns false if the file stays locked for `timeout`.
fn try_lock(file: &File, timeout: Duration) -> io::Result<bool> {
    let start = Instant::now();
    loop {
        match flock(file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(true),
            Err(Errno::WOULDBLOCK) if start.elapsed() < timeout => std::thread::sleep(POLL_INTERVAL),
            Err(Errno::WOULDBLOCK) => return Ok(false),
            Err(errno) => return Err(errno.into()),
        }
    }
}

/// Returns the history of the cluster so far. Waits until a founder with an image has recorded its ancestry.
fn ancestry(services: &Services, timeout: Duration) -> Result<Ancestry, StateError> {
    let start = Instant::now();
    let inherited = loop {
        let is_restoring = root(services).is_some_and(|root| root.uid == NO_OWNER);
        match services.namespace.query_local(&Query::GetXattr { inode: ROOT, name: XATTR_ANCESTRY.into() }) {
            Ok(QueryResult::Value(value)) => break Ancestry::decode(&value),
            _ if !is_restoring => break Ancestry::default(),
            _ if start.elapsed() > timeout => return Err(StateError::FounderFailed),
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    };
    Ok(inherited.up_to(&services.cluster.view(), u64::MAX))
}

/// Returns the root directory of a cluster that starts from `image`. Its birth time identifies the file
/// system.
pub(super) fn unrestored_root(image: &Image) -> RootAttrs {
    RootAttrs { uid: NO_OWNER, gid: 0, mode: 0, now: image.catalog().root().birth }
}

fn root(services: &Services) -> Option<Attr> {
    match services.namespace.query_local(&Query::GetAttr { inode: ROOT }) {
        Ok(QueryResult::Attr(attr)) => Some(attr),
        _ => None,
    }
}

/// Blocks while the founder restores its checkpoint.
pub(super) fn wait_for_restore(service: &NodeServices, failure_timeout: Duration) -> Result<(), StateError> {
    let mut last_serving = None;
    loop {
        match service.current() {
            Some(services) if root(&services).is_none_or(|root| root.uid != NO_OWNER) => return Ok(()),
            Some(services) if services.cluster.view().member_by_number(FOUNDER).is_none() => {
                return Err(StateError::FounderFailed);
            }
            Some(services) if services.cluster.status().standing == Standing::Serving => {
                last_serving = Some(Instant::now())
            }
            None if last_serving.is_none() => return Ok(()),
            _ if last_serving.get_or_insert_with(Instant::now).elapsed()
                > failure_timeout * ISOLATION_TIMEOUTS =>
            {
                return Err(StateError::FounderFailed);
            }
            _ => {}
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
