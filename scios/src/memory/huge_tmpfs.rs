//! A private tmpfs whose files stand in for memfds, because they can have huge folios.
//!
//! A memfd gets huge folios only through a setting for the whole machine. This tmpfs is attached to no
//! directory, and has `huge=advise`: it allocates 4 KiB at a time, except through a mapping that asks for more.
//!
//! A huge folio only serves to allocate 512 frames at once, and is split before it holds any data. Revoking one
//! of its pages later would zero that page in place, even while a system call is reading it.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

use memmap2::{Advice, MmapOptions};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, FlockOperation, Mode, OFlags, flock};
use rustix::io::{DupFlags, Errno, retry_on_intr};
use rustix::mm;
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags};
use rustix::process::{Pid, WaitOptions, getegid, geteuid, waitpid};
use thiserror::Error;

use crate::limits::{HUGE_FOLIO_BYTES, PAGE_BYTES};
use crate::timer::poll_until;

/// khugepaged has the lowest priority, so a busy machine can delay it for long.
const KHUGEPAGED_TIMEOUT: Duration = Duration::from_secs(1);

/// Why this process cannot have huge folios.
#[derive(Clone, Copy, Debug, Error)]
pub enum NoHugeFolios {
    #[error(
        "cannot create a tmpfs with huge folios: {0}; run as root or allow unprivileged user namespaces, on a \
         kernel with CONFIG_TRANSPARENT_HUGEPAGE"
    )]
    Mount(Errno),
    #[error("cannot protect a file against truncation: {0}; use Linux 6.2 or later with Landlock enabled")]
    Landlock(Errno),
    #[error(
        "the kernel has allocated no huge folio; check that /sys/kernel/mm/transparent_hugepage/shmem_enabled \
         is not deny, and that memory is free"
    )]
    NotAllocated,
}

pub(super) struct HugeTmpfs {
    /// Locked while a file has a name, because two nodes in one process may choose the same.
    root: Mutex<OwnedFd>,
}

impl HugeTmpfs {
    pub(super) fn mount() -> Result<Self, Errno> {
        let root = match mount_detached() {
            Err(Errno::PERM) => mount_in_user_namespace(),
            mounted => mounted,
        };
        Ok(Self { root: Mutex::new(root?) })
    }

    /// Creates a sparse file that appears in /proc like a memfd called `name`, which is how clients recognize
    /// their mappings.
    ///
    /// Such a file cannot be sealed. Instead the descriptor does not permit ftruncate(2), and the file's mode
    /// keeps other users from opening it again.
    pub(super) fn create(&self, name: &str, bytes: u64) -> Result<OwnedFd, Errno> {
        let name = format!("memfd:{name}");
        let root = self.root.lock();
        let open = |flags: OFlags| {
            rustix::fs::openat(&*root, &name, flags | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)
        };
        let unrestricted = open(OFlags::CREATE | OFlags::EXCL)?;
        let restricted = open_without_truncation(|| open(OFlags::empty()));
        rustix::fs::unlinkat(&*root, &name, AtFlags::empty())?;
        rustix::fs::ftruncate(&unrestricted, bytes)?;
        restricted
    }
}

/// Asks for a huge folio at an aligned position in a file of the tmpfs, and for its split into pages. The kernel
/// may silently allocate a smaller one, which includes the last page, or leave it whole.
///
/// khugepaged may notice the mapping that this needs, and join the pages again at any time while it holds the
/// mapping's open file. This waits for that to end, and calls `on_timeout` if it does not.
pub(super) fn allocate_and_split(
    file: BorrowedFd<'_>,
    position: u64,
    on_timeout: impl FnOnce(),
) -> io::Result<()> {
    let reopened =
        File::options().read(true).write(true).open(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    // The lock ends with the last reference to the open file.
    flock(&reopened, FlockOperation::NonBlockingLockExclusive)?;
    let mapping = MmapOptions::new().offset(position).len(HUGE_FOLIO_BYTES as usize).map_raw(&reopened)?;
    drop(reopened);

    let advise = || {
        let last_page = mapping.len() - PAGE_BYTES;
        mapping.advise(Advice::HugePage)?;
        mapping.advise_range(Advice::PopulateWrite, last_page, PAGE_BYTES)?;
        // SAFETY: the page is within the mapping, and keeps its contents. To age it alone, the kernel splits its
        // folio.
        Ok(unsafe {
            mm::madvise(mapping.as_mut_ptr().add(last_page).cast(), PAGE_BYTES, mm::Advice::LinuxCold)
        }?)
    };
    let result = advise();
    drop(mapping);

    let is_released = || flock(file, FlockOperation::NonBlockingLockExclusive).is_ok();
    if !poll_until(Duration::from_micros(100), KHUGEPAGED_TIMEOUT, is_released) {
        on_timeout();
    }
    flock(file, FlockOperation::Unlock)?;
    result
}

/// Returns the root of a new tmpfs. This is async-signal-safe.
fn mount_detached() -> Result<OwnedFd, Errno> {
    let context = mount::fsopen(c"tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    // Zero means no limit. The memory budget has its own.
    for (key, value) in [(c"huge", c"advise"), (c"size", c"0"), (c"nr_inodes", c"0"), (c"mode", c"700")] {
        mount::fsconfig_set_string(&context, key, value)?;
    }
    mount::fsconfig_create(&context)?;
    mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::MOUNT_ATTR_NOSUID)
}

/// Mounts without privileges, in a child process that has its own user namespace but shares our descriptors.
fn mount_in_user_namespace() -> Result<OwnedFd, Errno> {
    let uid_map = format!("0 {} 1", geteuid().as_raw());
    let gid_map = format!("0 {} 1", getegid().as_raw());
    // The child replaces this descriptor with its result.
    let mut root = rustix::fs::open(c"/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let mut run_child = || {
        write_file(c"/proc/self/setgroups", "deny")?;
        write_file(c"/proc/self/uid_map", &uid_map)?;
        write_file(c"/proc/self/gid_map", &gid_map)?;
        rustix::io::dup3(mount_detached()?, &mut root, DupFlags::CLOEXEC)
    };
    let flags = libc::CLONE_NEWUSER | libc::CLONE_NEWNS | libc::CLONE_FILES | libc::SIGCHLD;
    // SAFETY: without a new stack this is like fork(2). The child only makes system calls, and closes no
    // descriptor but those that it has opened.
    let child =
        check(unsafe { libc::syscall(libc::SYS_clone, libc::c_long::from(flags), 0_usize, 0, 0, 0) })?;
    let Some(child) = Pid::from_raw(child) else {
        let code = run_child().err().map_or(0, Errno::raw_os_error);
        // SAFETY: this ends the child without running any of the parent's destructors.
        unsafe { libc::_exit(code) }
    };
    let exited = retry_on_intr(|| waitpid(Some(child), WaitOptions::empty()))?;
    match exited.and_then(|(_, status)| status.exit_status()) {
        Some(0) => Ok(root),
        Some(code) => Err(Errno::from_raw_os_error(code)),
        None => Err(Errno::INTR),
    }
}

fn write_file(path: &CStr, text: &str) -> Result<(), Errno> {
    let file = rustix::fs::open(path, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
    rustix::io::write(file, text.as_bytes()).map(drop)
}

/// Runs `open` on a thread that may truncate nothing. The descriptor keeps that restriction wherever it goes;
/// see landlock(7).
fn open_without_truncation(open: impl FnOnce() -> Result<OwnedFd, Errno> + Send) -> Result<OwnedFd, Errno> {
    std::thread::scope(|scope| {
        let thread =
            std::thread::Builder::new().spawn_scoped(scope, || forbid_truncation().and_then(|()| open()));
        thread.map_err(|_| Errno::AGAIN)?.join().unwrap_or(Err(Errno::IO))
    })
}

fn forbid_truncation() -> Result<(), Errno> {
    const LANDLOCK_ACCESS_FS_TRUNCATE: u64 = 1 << 14;
    rustix::thread::set_no_new_privs(true)?;
    let handled = LANDLOCK_ACCESS_FS_TRUNCATE;
    // SAFETY: the shortest form of `landlock_ruleset_attr` is this one word, which the kernel only reads.
    let created =
        unsafe { libc::syscall(libc::SYS_landlock_create_ruleset, &raw const handled, size_of::<u64>(), 0) };
    // SAFETY: the call has returned a new descriptor.
    let ruleset = unsafe { OwnedFd::from_raw_fd(check(created)?) };
    // SAFETY: the call takes no pointers, and restricts only this thread.
    check(unsafe { libc::syscall(libc::SYS_landlock_restrict_self, ruleset.as_raw_fd(), 0) }).map(drop)
}

fn check(result: libc::c_long) -> Result<RawFd, Errno> {
    if result < 0 {
        return Err(Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO));
    }
    Ok(result as RawFd)
}
