//! The lifetime of a FUSE connection: mounting, FUSE_INIT, the worker threads and unmounting.

use std::io;
use std::path::{Path, PathBuf};

use fuser::{BackgroundSession, Filesystem, InitFlags, KernelConfig, SessionACL, Version};
use parking_lot::Mutex;

use super::limits::TRANSFER_BYTES_MAX;
use super::mount::{self, KernelMountOptions, MountError};

const PROTOCOL_MIN: Version = Version(7, 31);

/// Capabilities to enable if the kernel offers them.
///
/// ATOMIC_O_TRUNC and HANDLE_KILLPRIV are omitted because the kernel's fallback, a SETATTR, needs no extra
/// code. READDIRPLUS would make a plain `ls` query the attributes of every file.
const CAPABILITIES: InitFlags = InitFlags::FUSE_POSIX_LOCKS
    .union(InitFlags::FUSE_FLOCK_LOCKS)
    .union(InitFlags::FUSE_PARALLEL_DIROPS)
    .union(InitFlags::FUSE_EXPLICIT_INVAL_DATA)
    .union(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP);

/// Selects the connection parameters of a SciFS mount. Call this from [`Filesystem::init`].
pub fn negotiate(config: &mut KernelConfig) -> io::Result<()> {
    let version = config.kernel_abi();
    if version < PROTOCOL_MIN {
        return Err(io::Error::other(format!(
            "the kernel supports FUSE {version}, but {PROTOCOL_MIN} is required; use Linux 5.4 or later"
        )));
    }
    let rejected = |parameter| io::Error::other(format!("unsupported value for {parameter}"));
    // `add_capabilities` enables nothing if any flag is unsupported.
    config.add_capabilities(CAPABILITIES & config.capabilities()).map_err(|_| rejected("flags"))?;
    // With ASYNC_DIO, the parts of one large write could arrive out of order, and a short write would fail
    // with EIO. SETXATTR_EXT serves only ACLs, which SciFS does not have.
    config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO | InitFlags::FUSE_SETXATTR_EXT);
    config.set_max_write(TRANSFER_BYTES_MAX).map_err(|_| rejected("max_write"))?;
    // Disable kernel readahead, which would take pages away from their writers. This also keeps page faults
    // synchronous, although `fuser` enables ASYNC_READ. `fuser` rejects 0, but the kernel rounds down
    // to whole pages. The call fails only if readahead is already disabled.
    let _ = config.set_max_readahead(1);
    // Writeback shares the background queue with the READs of MADV_WILLNEED, which may wait for writeback on
    // another node. Two nodes with full queues would deadlock.
    config.set_max_background(u16::MAX).map_err(|_| rejected("max_background"))?;
    Ok(())
}

/// A mounted FUSE file system. Dropping it unmounts and joins the workers.
#[derive(Debug)]
pub struct Session {
    mountpoint: PathBuf,
    /// `None` once the workers have exited.
    workers: Mutex<Option<BackgroundSession>>,
}

impl Session {
    /// Mounts `filesystem` and starts serving it. `prepare` runs between FUSE_INIT and the first request.
    ///
    /// At least two workers are started, so that one can serve the writeback that another is waiting for.
    pub fn mount<F: Filesystem>(
        mountpoint: &Path,
        kernel_options: &KernelMountOptions,
        workers: usize,
        filesystem: F,
        prepare: impl FnOnce(&fuser::Session<F>) -> io::Result<()>,
    ) -> Result<Self, MountError> {
        let device = mount::mount(mountpoint, kernel_options)?;
        let mut config = fuser::Config::default();
        config.n_threads = Some(workers.max(2));
        // The kernel enforces `allow_other`, so `fuser` need not filter by user.
        let started =
            fuser::Session::from_fd(filesystem, device.into(), SessionACL::All, config).and_then(|session| {
                prepare(&session)?;
                session.spawn()
            });
        match started {
            Ok(workers) => Ok(Self { mountpoint: mountpoint.into(), workers: Mutex::new(Some(workers)) }),
            Err(source) => {
                unmount_or_log(mountpoint);
                Err(MountError::System { operation: "start the FUSE session", source })
            }
        }
    }

    /// Blocks until the file system is unmounted, by this process or another.
    pub fn wait(&self) {
        // The lock is held while joining, so that concurrent callers block too.
        let mut workers = self.workers.lock();
        if let Some(Err(error)) = workers.take().map(BackgroundSession::join) {
            tracing::error!(%error, "FUSE session failed");
        }
    }

    /// Detaches the mount, even if files are still open.
    pub fn unmount(&self) -> Result<(), MountError> {
        mount::unmount(&self.mountpoint)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.workers.get_mut().is_some() {
            unmount_or_log(&self.mountpoint);
            self.wait();
        }
    }
}

fn unmount_or_log(mountpoint: &Path) {
    if let Err(error) = mount::unmount(mountpoint) {
        tracing::debug!(%error, "failed to unmount during cleanup");
    }
}
