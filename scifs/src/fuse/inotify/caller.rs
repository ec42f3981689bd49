//! The thread that makes the system calls of a replay.
//!
//! It has a descriptor table of its own. Not even SIGKILL ends a thread that waits for a FUSE reply, so with
//! a shared table it would keep `/dev/fuse` open after the daemon was killed, and wait forever. It therefore
//! gets only plain data, and does not log.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::{Receiver, Sender, bounded};
use rustix::fs::{
    self, AtFlags, CWD, FallocateFlags, FileType, Mode, OFlags, RenameFlags, StatxFlags, Timespec,
    Timestamps, UTIME_NOW, UTIME_OMIT,
};
use rustix::io::Errno;
use rustix::thread::gettid;

use crate::fuse::workarounds::{device_of, use_own_descriptors};

/// The names from the root of the mount to a file. The root itself has none.
pub(super) type Names = Vec<Arc<[u8]>>;

pub(super) enum Call {
    Create {
        path: Names,
        is_directory: bool,
    },
    Remove {
        path: Names,
        is_directory: bool,
    },
    Rename {
        from: Names,
        to: Names,
        flags: RenameFlags,
    },
    /// Causes IN_ATTRIB.
    SetAttributes(Names),
    /// Causes IN_MODIFY. The path is that of a regular file, as for the next.
    Modify(Names),
    /// Causes IN_CLOSE_WRITE.
    Close(Names),
}

pub(super) struct Caller {
    pub(super) thread: u32,
    calls: Sender<Call>,
    results: Receiver<io::Result<()>>,
}

impl Caller {
    /// Starts the thread, which ends when this is dropped. `device` is the `st_dev` of the mount.
    /// The file system must set `was_recognized` whenever it gets a request from the thread.
    pub(super) fn start(mountpoint: &Path, device: u64, was_recognized: Arc<AtomicBool>) -> io::Result<Self> {
        let mount = Mount { mountpoint: mountpoint.into(), device, was_recognized };
        let (calls, requested) = bounded(1);
        let (finished, results) = bounded(1);
        let (started, thread) = bounded(1);
        std::thread::Builder::new().name("fuse-replay".into()).spawn(move || {
            let _ = started.send(use_own_descriptors().map(|()| gettid().as_raw_pid().cast_unsigned()));
            for call in requested {
                let _ = finished.send(mount.perform(&call));
            }
        })?;
        Ok(Self { thread: thread.recv().map_err(io::Error::other)??, calls, results })
    }

    /// Blocks until the thread has made a call.
    pub(super) fn call(&self, call: Call) -> io::Result<()> {
        self.calls.send(call).map_err(|_| io::Error::other("the thread has exited"))?;
        self.results.recv().map_err(io::Error::other)?
    }
}

struct Mount {
    mountpoint: PathBuf,
    device: u64,
    was_recognized: Arc<AtomicBool>,
}

const NOW: Timespec = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
const OMIT: Timespec = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };

impl Mount {
    fn perform(&self, call: &Call) -> io::Result<()> {
        match call {
            Call::Create { path, is_directory } => {
                let (directory, name) = self.open_parent(path)?;
                if *is_directory {
                    fs::mkdirat(directory, name, Mode::empty())?;
                } else {
                    fs::mknodat(directory, name, FileType::RegularFile, Mode::empty(), 0)?;
                }
            }
            Call::Remove { path, is_directory } => {
                let (directory, name) = self.open_parent(path)?;
                fs::unlinkat(
                    directory,
                    name,
                    if *is_directory { AtFlags::REMOVEDIR } else { AtFlags::empty() },
                )?;
            }
            Call::Rename { from, to, flags } => {
                let (old_directory, old_name) = self.open_parent(from)?;
                let (new_directory, new_name) = self.open_parent(to)?;
                fs::renameat_with(old_directory, old_name, new_directory, new_name, *flags)?;
            }
            Call::SetAttributes(path) => {
                let file = self.open(path)?;
                set_times(&file, NOW).or_else(|_| fs::removexattr(link_to(&file), "user.scifs.replay"))?;
            }
            Call::Modify(path) => {
                let file = self.open(path)?;
                // The second method also causes IN_OPEN and IN_CLOSE_WRITE.
                set_times(&file, OMIT)
                    .or_else(|_| fs::fallocate(open_for_writing(&file)?, FallocateFlags::KEEP_SIZE, 0, 1))?;
            }
            Call::Close(path) => drop(open_for_writing(&self.open(path)?)?),
        }
        Ok(())
    }

    /// Opens a path without following links. Fails rather than leave the mount, because any other file system
    /// would really perform the call.
    fn open(&self, path: &[Arc<[u8]>]) -> io::Result<OwnedFd> {
        let step = |directory: BorrowedFd<'_>, name: &OsStr| -> io::Result<OwnedFd> {
            let file = fs::openat(
                directory,
                name,
                OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
                Mode::empty(),
            )?;
            if device_of(&file, Path::new(""))? == self.device { Ok(file) } else { Err(Errno::XDEV.into()) }
        };
        let mut file = step(CWD, self.mountpoint.join(".").as_os_str())?;
        // After an unmount, another file system can have the same path and device number. Only a request that
        // arrives proves that this is ours. The descriptor then keeps the number from being reused.
        self.was_recognized.store(false, Ordering::SeqCst);
        stat(&file)?;
        if !self.was_recognized.load(Ordering::SeqCst) {
            return Err(io::Error::other("the mount is gone, or belongs to another PID namespace"));
        }
        for name in path {
            file = step(file.as_fd(), OsStr::from_bytes(name))?;
        }
        Ok(file)
    }

    fn open_parent<'a>(&self, path: &'a [Arc<[u8]>]) -> io::Result<(OwnedFd, &'a OsStr)> {
        let (name, directories) = path.split_last().ok_or(Errno::INVAL)?;
        Ok((self.open(directories)?, OsStr::from_bytes(name)))
    }
}

/// Returns a path for the calls that do not accept an O_PATH descriptor.
fn link_to(file: &OwnedFd) -> String {
    format!("/proc/thread-self/fd/{}", file.as_raw_fd())
}

fn open_for_writing(file: &OwnedFd) -> Result<OwnedFd, Errno> {
    fs::open(link_to(file), OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())
}

fn stat(file: &OwnedFd) -> Result<(), Errno> {
    fs::statx(file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC, StatxFlags::BASIC_STATS).map(drop)
}

/// Sets the modification time. That alone counts as IN_MODIFY, and with the access time as IN_ATTRIB.
fn set_times(file: &OwnedFd, last_access: Timespec) -> Result<(), Errno> {
    fs::utimensat(CWD, link_to(file), &Timestamps { last_access, last_modification: NOW }, AtFlags::empty())?;
    // The kernel has taken the size from the reply, even if it knew a newer one.
    stat(file)
}
