//! Requests to a mount's control file: futex calls and claims on mapped files.
//!
//! sem_post(3) is async-signal-safe, so the code that wakes a sleeper neither locks nor allocates.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};
use scifs_abi::{self as abi, CONTROL_NAME};

use super::table::{self, File};
use crate::sys::{self, Identity, Request, move_to_high_number};

/// Mounts whose control file stays open. Requests to further mounts open it each time.
const CACHED_MAX: usize = 16;

static REQUESTS: Cache = Cache::new(OFlags::empty());
/// Closing one of these descriptors performs a release.
static RELEASING: Cache = Cache::new(OFlags::SYNC);
/// The daemon learns of each close of these descriptors, and so of the death of a process with promises.
static PROMISING: Cache = Cache::new(OFlags::SYNC);
/// Descriptors of bind-mounted files, which stand in for the control file of a mount that has no directory in
/// this mount namespace. They are never closed, because that would release the application's POSIX locks on
/// the file.
static SUBSTITUTES: Slots = Slots::new();
/// The control file's inode number, which is the same on all mounts.
static INODE: AtomicU64 = AtomicU64::new(0);

/// A device number in the high half and a descriptor in the low half, so that both change atomically.
#[derive(Clone, Copy)]
struct Entry(u64);

impl Entry {
    fn new(device: u64, file: RawFd) -> Option<Self> {
        let device = u32::try_from(device).ok()?;
        Some(Self(u64::from(device) << 32 | u64::from(file.unsigned_abs())))
    }

    fn device(self) -> u64 {
        self.0 >> 32
    }

    /// Borrows the descriptor if it still refers to a file that `accept` recognizes.
    fn validate(self, accept: impl FnOnce(Identity) -> bool) -> Option<BorrowedFd<'static>> {
        // SAFETY: the number is not negative. If the application has closed or reused it, only statx sees it.
        let file = unsafe { BorrowedFd::borrow_raw(self.0 as RawFd) };
        Identity::of(file).is_ok_and(accept).then_some(file)
    }
}

/// Holds an [`Entry`], or zero.
struct Slot(AtomicU64);

impl Slot {
    fn get(&self) -> Option<Entry> {
        let word = self.0.load(SeqCst);
        (word != 0).then_some(Entry(word))
    }

    /// Returns false if the slot is occupied.
    fn fill(&self, entry: Entry) -> bool {
        self.0.compare_exchange(0, entry.0, SeqCst, SeqCst).is_ok()
    }

    /// Returns false if another thread has removed the entry first.
    fn remove(&self, entry: Entry) -> bool {
        self.0.compare_exchange(entry.0, 0, SeqCst, SeqCst).is_ok()
    }
}

/// A lock-free map from mounts to descriptors.
struct Slots([Slot; CACHED_MAX]);

impl Slots {
    const fn new() -> Self {
        Self([const { Slot(AtomicU64::new(0)) }; CACHED_MAX])
    }

    /// Returns the descriptor for a mount, and forgets those that the application has closed.
    fn find(&self, device: u64, accept: impl Fn(Identity) -> bool) -> Option<BorrowedFd<'static>> {
        for slot in &self.0 {
            if let Some(entry) = slot.get()
                && entry.device() == device
            {
                if let Some(file) = entry.validate(&accept) {
                    return Some(file);
                }
                slot.remove(entry);
            }
        }
        None
    }

    fn has_room_for(&self, device: u64) -> bool {
        u32::try_from(device).is_ok() && self.0.iter().any(|slot| slot.get().is_none())
    }

    /// Stores a descriptor in a free slot, and returns whether it could.
    fn remember(&self, device: u64, file: RawFd) -> bool {
        let Some(entry) = Entry::new(device, file) else { return false };
        for slot in &self.0 {
            if slot.fill(entry) {
                return true;
            }
        }
        false
    }
}

/// Descriptors of control files. They carry no claims, so a forked child can keep using them.
struct Cache {
    flags: OFlags,
    slots: Slots,
}

impl Cache {
    const fn new(flags: OFlags) -> Self {
        Self { flags, slots: Slots::new() }
    }

    /// Calls `request` with the control file of a mount. Fails if that cannot be opened.
    fn with<T>(&self, device: u64, request: impl FnOnce(BorrowedFd<'_>) -> T) -> Result<T, Errno> {
        match self.slots.find(device, |found| found == control_identity(device)) {
            Some(file) => Ok(request(file)),
            None => sys::without_cancellation(|| self.open_and_call(device, request)),
        }
    }

    #[cold]
    fn open_and_call<T>(&self, device: u64, request: impl FnOnce(BorrowedFd<'_>) -> T) -> Result<T, Errno> {
        let file = open_with(device, self.flags)?;
        if !self.slots.remember(device, file.as_raw_fd()) {
            return Ok(request(file.as_fd()));
        }
        // SAFETY: the cache keeps the descriptor open while the process maps a file of this mount.
        Ok(request(unsafe { BorrowedFd::borrow_raw(file.into_raw_fd()) }))
    }

    fn close_unused(&self, is_used: impl Fn(u64) -> bool) {
        for slot in &self.slots.0 {
            let Some(entry) = slot.get() else { continue };
            if is_used(entry.device()) || !slot.remove(entry) {
                continue;
            }
            if let Some(file) = entry.validate(|found| found == control_identity(entry.device())) {
                // SAFETY: the descriptor belonged to the cache entry that this thread removed.
                let file = unsafe { OwnedFd::from_raw_fd(file.as_raw_fd()) };
                sys::without_cancellation(|| drop(file));
            }
        }
    }
}

fn control_identity(device: u64) -> Identity {
    Identity { device, inode: INODE.load(SeqCst) }
}

/// Opens the control file of the mount with this device number. Fails with ENODEV if no directory of the
/// mount is accessible.
pub(crate) fn open(device: u64) -> Result<OwnedFd, Errno> {
    open_with(device, OFlags::empty())
}

fn open_with(device: u64, flags: OFlags) -> Result<OwnedFd, Errno> {
    let mut last_error = Errno::NODEV;
    // With bind mounts there are several paths to the same device, and any of them may be inaccessible.
    let file = sys::find_mount(|mount| {
        if mount.device != device {
            return None;
        }
        match open_in(mount.path, device, flags) {
            Ok(file) => Some(file),
            Err(errno) => {
                last_error = errno;
                None
            }
        }
    });
    file.ok_or(last_error)
}

fn open_in(mount_point: &CStr, device: u64, flags: OFlags) -> Result<OwnedFd, Errno> {
    let directory = rustix::fs::open(mount_point, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    // Another file system may be mounted on top.
    if Identity::of(directory.as_fd())?.device != device {
        return Err(Errno::NODEV);
    }
    let flags = flags | OFlags::RDONLY | OFlags::CLOEXEC;
    let file = rustix::fs::openat(directory, CONTROL_NAME, flags, Mode::empty())?;
    INODE.store(Identity::of(file.as_fd())?.inode, SeqCst);
    Ok(move_to_high_number(file))
}

/// Makes a keyed request to the control file of a mount, or else to a bind-mounted file of it.
pub(crate) fn call<T>(device: u64, request: impl Fn(BorrowedFd<'_>) -> Result<T, Errno>) -> Result<T, Errno> {
    // All files of a mount serve keyed requests alike, so a substitute's inode does not matter.
    if let Some(file) = SUBSTITUTES.find(device, |found| found.device == device) {
        return request(file);
    }
    match REQUESTS.with(device, &request) {
        Ok(result) => result,
        Err(Errno::NOTDIR) => request(sys::without_cancellation(|| open_substitute(device))?),
        Err(errno) => Err(errno),
    }
}

#[cold]
fn open_substitute(device: u64) -> Result<BorrowedFd<'static>, Errno> {
    // A descriptor that cannot be remembered would leak with every request.
    if !SUBSTITUTES.has_room_for(device) {
        return Err(Errno::MFILE);
    }
    let file = sys::find_mount(|mount| {
        if mount.device != device {
            return None;
        }
        // Another file system may be mounted on top, and opening a FIFO or a device has side effects.
        let stat = rustix::fs::stat(mount.path).ok()?;
        if stat.st_dev != device || !FileType::from_raw_mode(stat.st_mode).is_file() {
            return None;
        }
        rustix::fs::open(mount.path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()
    });
    // Moving the descriptor to a high number would close the original.
    let number = file.ok_or(Errno::NOTDIR)?.into_raw_fd();
    SUBSTITUTES.remember(device, number);
    // SAFETY: this library never closes the descriptor.
    Ok(unsafe { BorrowedFd::borrow_raw(number) })
}

/// Keeps a descriptor open whose closing, on exit or exec at the latest, performs a release on the mount.
pub(crate) fn release_on_close(device: u64) -> Result<(), Errno> {
    RELEASING.with(device, |_| ())
}

/// Makes a request to the descriptor that carries this process's promises on a mount.
pub(crate) fn promising<T>(
    device: u64,
    request: impl FnOnce(BorrowedFd<'_>) -> Result<T, Errno>,
) -> Result<T, Errno> {
    // Threads that race may each cache a descriptor, but every later search finds the same one.
    let find = || PROMISING.slots.find(device, |found| found == control_identity(device));
    if let Some(file) = find() {
        return request(file);
    }
    PROMISING.with(device, |_| ())?;
    request(find().ok_or(Errno::MFILE)?)
}

/// Closes the cached descriptors of mounts that are no longer in use, so that they can be unmounted.
pub(crate) fn close_unused() {
    REQUESTS.close_unused(|device| table::search(|range| range.file.device == device).is_some());
    PROMISING.close_unused(|device| table::search(|range| range.file.device == device).is_some());
    RELEASING.close_unused(|device| {
        table::search(|range| range.file.device == device && range.file.is_lazy).is_some()
    });
}

pub(crate) fn is_claimed(file: File, number: u64) -> Result<bool, Errno> {
    let request = abi::Claim { key: file.key, number, operation: abi::claim::TEST, reserved: 0 };
    let reply = retry_on_intr(|| call(file.device, |control| sys::ioctl::claim(control, &request)))?;
    Ok(reply != 0)
}

/// Takes a claim, which lasts until the returned range is dropped. The caller must prevent forks meanwhile.
///
/// The range is a mapping that keeps the claim's open file description alive. Unlike a descriptor, it cannot
/// be closed by accident or inherited, and it outlives the last store of every thread.
pub(crate) fn claim(file: File, number: u64, operation: u32) -> Result<sys::Range, Errno> {
    let request = abi::Claim { key: file.key, number, operation, reserved: 0 };
    sys::without_cancellation(|| claim_through(open(file.device)?, &request))
}

fn claim_through(control: OwnedFd, request: &abi::Claim) -> Result<sys::Range, Errno> {
    retry_on_intr(|| sys::ioctl::claim(control.as_fd(), request))?;
    let length = sys::page_bytes();
    let request =
        Request { address: 0, length, protection: libc::PROT_NONE, flags: libc::MAP_PRIVATE, offset: 0 };
    // SAFETY: the request replaces no mapping, and the new one is not published.
    let range = unsafe { sys::Range::from_raw(sys::map(&request, control.as_fd())?, length) };
    sys::dont_fork(range.address(), length)?;
    Ok(range)
}
