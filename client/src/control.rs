//! Requests to a mount's control file: futex calls and claims on mapped files.
//!
//! sem_post(3) is async-signal-safe, so the code that wakes a sleeper neither locks nor allocates.

#![allow(unsafe_code)]

use std::ffi::CStr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use rustix::fs::{AtFlags, FileType, Mode, OFlags, StatxFlags};
use rustix::io::Errno;

use crate::abi::{self, CONTROL_NAME};
use crate::attach::page_bytes;
use crate::descriptor::move_to_high_number;
use crate::ranges::{self, File};
use crate::sys::{self, Request};

/// Mounts whose control file stays open. Requests to further mounts open it each time.
const CACHED_MAX: usize = 16;
/// Longer lines of the mount table are ignored.
const LINE_BYTES_MAX: usize = 2048;

/// Descriptors of control files, at most one per mount. They carry no claims, so a forked child can keep
/// using them.
pub(crate) struct Cache {
    flags: OFlags,
    /// Each is zero, or a device number in the high half and a descriptor in the low half.
    entries: [AtomicU64; CACHED_MAX],
}

static REQUESTS: Cache = Cache::new(OFlags::empty());
/// Closing one of these descriptors performs a release.
pub(crate) static RELEASING: Cache = Cache::new(OFlags::SYNC);
/// Descriptors of bind-mounted files, which stand in for the control file of a mount that has no directory in
/// this mount namespace. They are never closed, because that would release the application's POSIX locks on
/// the file. The entries have the format of those in a [`Cache`].
static SUBSTITUTES: [AtomicU64; CACHED_MAX] = [const { AtomicU64::new(0) }; CACHED_MAX];
/// The control file's inode number, which is the same on all mounts.
static INODE: AtomicU64 = AtomicU64::new(0);

/// Returns the device and inode from cached attributes, which avoids a FUSE request.
pub(crate) fn identity(file: BorrowedFd<'_>) -> Result<(u64, u64), Errno> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let stat = rustix::fs::statx(file, c"", flags, StatxFlags::INO)?;
    Ok((rustix::fs::makedev(stat.stx_dev_major, stat.stx_dev_minor), stat.stx_ino % (1 << abi::INODE_BITS)))
}

/// Calls `visit` with the device and path of each SciFS mount until it returns a value.
pub(crate) fn find_mount<T>(mut visit: impl FnMut(u64, &CStr) -> Option<T>) -> Option<T> {
    let table =
        rustix::fs::open(c"/proc/self/mountinfo", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()?;
    let (mut buffer, mut filled) = ([0; LINE_BYTES_MAX], 0);
    loop {
        match rustix::io::retry_on_intr(|| rustix::io::read(&table, &mut buffer[filled..])).ok()? {
            0 => return None,
            bytes => filled += bytes,
        }
        while let Some(end) = buffer[..filled].iter().position(|byte| *byte == b'\n') {
            if let Some(found) =
                parse_mount(&mut buffer[..end]).and_then(|(device, path)| visit(device, path))
            {
                return Some(found);
            }
            buffer.copy_within(end + 1..filled, 0);
            filled -= end + 1;
        }
        filled %= LINE_BYTES_MAX;
    }
}

/// Parses a line such as `36 35 0:53 / /a\040b rw shared:7 - fuse.scifs n1:7000 rw`, unescaping it in place.
fn parse_mount(line: &mut [u8]) -> Option<(u64, &CStr)> {
    const TYPE: &[u8] = b" - fuse.scifs ";
    line.windows(TYPE.len()).find(|window| *window == TYPE)?;
    let mut fields = line.split_inclusive_mut(|byte| *byte == b' ').skip(2);
    let (major, minor) = std::str::from_utf8(fields.next()?).ok()?.trim_end().split_once(':')?;
    let device = rustix::fs::makedev(major.parse().ok()?, minor.parse().ok()?);
    let path = fields.nth(1)?;
    let (mut from, mut to) = (0, 0);
    while from + 1 < path.len() {
        let digits = path.get(from + 1..from + 4).filter(|_| path[from] == b'\\');
        let escaped = digits.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        path[to] = escaped.unwrap_or(path[from]);
        (from, to) = (from + if escaped.is_some() { 4 } else { 1 }, to + 1);
    }
    *path.get_mut(to)? = 0;
    Some((device, CStr::from_bytes_until_nul(path).ok()?))
}

/// Opens the control file of the mount with this device number. Fails with ENODEV if no directory of the
/// mount is accessible.
pub(crate) fn open(device: u64) -> Result<OwnedFd, Errno> {
    open_with(device, OFlags::empty())
}

fn open_with(device: u64, flags: OFlags) -> Result<OwnedFd, Errno> {
    let mut error = Errno::NODEV;
    let open_in = |path: &CStr| {
        let directory = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        // Another file system may be mounted on top.
        if identity(directory.as_fd())?.0 != device {
            return Err(Errno::NODEV);
        }
        let file = rustix::fs::openat(
            directory,
            CONTROL_NAME,
            flags | OFlags::RDONLY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        INODE.store(identity(file.as_fd())?.1, SeqCst);
        Ok(move_to_high_number(file))
    };
    find_mount(|found, path| (found == device).then(|| open_in(path).map_err(|errno| error = errno).ok())?)
        .ok_or(error)
}

/// Returns the descriptor of a cache entry, unless the application has closed it.
fn validate(entry: u64) -> Option<BorrowedFd<'static>> {
    // SAFETY: the number is not negative. If it was closed or reused, only statx sees it.
    let file = unsafe { BorrowedFd::borrow_raw(entry as i32) };
    (identity(file) == Ok((entry >> 32, INODE.load(SeqCst)))).then_some(file)
}

/// Makes a keyed request to the control file of a mount, or else to a bind-mounted file of it.
pub(crate) fn call<T>(device: u64, request: impl Fn(BorrowedFd<'_>) -> Result<T, Errno>) -> Result<T, Errno> {
    if let Some(file) = find_substitute(device) {
        return request(file);
    }
    // The outer result is that of opening the control file.
    match REQUESTS.call(device, |control| Ok(request(control))) {
        Ok(result) => result,
        Err(Errno::NOTDIR) => request(sys::without_cancellation(|| open_substitute(device))?),
        Err(errno) => Err(errno),
    }
}

fn find_substitute(device: u64) -> Option<BorrowedFd<'static>> {
    for slot in &SUBSTITUTES {
        let entry = slot.load(SeqCst);
        if entry >> 32 != device {
            continue;
        }
        // SAFETY: the number is not negative. If it was closed or reused, it is used only if it still refers
        // to a file of this mount, all of which serve keyed requests alike.
        let file = unsafe { BorrowedFd::borrow_raw(entry as i32) };
        if identity(file).is_ok_and(|(found, _)| found == device) {
            return Some(file);
        }
        let _ = slot.compare_exchange(entry, 0, SeqCst, SeqCst);
    }
    None
}

#[cold]
fn open_substitute(device: u64) -> Result<BorrowedFd<'static>, Errno> {
    // A descriptor that cannot be remembered would leak with every request.
    if device >> 32 != 0 || SUBSTITUTES.iter().all(|slot| slot.load(SeqCst) != 0) {
        return Err(Errno::MFILE);
    }
    let open = |found, path: &CStr| {
        // Another file system may be mounted on top, and opening a FIFO or a device has side effects.
        let stat = (found == device).then(|| rustix::fs::stat(path).ok())??;
        if stat.st_dev != device || !FileType::from_raw_mode(stat.st_mode).is_file() {
            return None;
        }
        rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).ok()
    };
    // Moving the descriptor to a high number would close the original.
    let number = find_mount(open).ok_or(Errno::NOTDIR)?.into_raw_fd();
    remember(&SUBSTITUTES, device, number);
    // SAFETY: this library never closes the descriptor.
    Ok(unsafe { BorrowedFd::borrow_raw(number) })
}

/// Stores a descriptor in a free entry, and returns whether it could.
fn remember(entries: &[AtomicU64], device: u64, file: RawFd) -> bool {
    let entry = device << 32 | u64::from(file.unsigned_abs());
    device >> 32 == 0 && entries.iter().any(|slot| slot.compare_exchange(0, entry, SeqCst, SeqCst).is_ok())
}

/// Closes the cached descriptors of mounts that are no longer in use, so that they can be unmounted.
pub(crate) fn close_unused() {
    REQUESTS.close_unused(|device| ranges::search(|range| range.file.device == device).is_some());
    RELEASING.close_unused(|device| {
        ranges::search(|range| range.file.device == device && range.file.is_lazy).is_some()
    });
}

impl Cache {
    const fn new(flags: OFlags) -> Self {
        Self { flags, entries: [const { AtomicU64::new(0) }; CACHED_MAX] }
    }

    pub(crate) fn call<T>(
        &self,
        device: u64,
        request: impl FnOnce(BorrowedFd<'_>) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        for slot in &self.entries {
            let entry = slot.load(SeqCst);
            if entry >> 32 == device {
                match validate(entry) {
                    Some(file) => return request(file),
                    None => drop(slot.compare_exchange(entry, 0, SeqCst, SeqCst)),
                }
            }
        }
        sys::without_cancellation(|| self.open_and_call(device, request))
    }

    #[cold]
    fn open_and_call<T>(
        &self,
        device: u64,
        request: impl FnOnce(BorrowedFd<'_>) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        let file = open_with(device, self.flags)?;
        if !remember(&self.entries, device, file.as_raw_fd()) {
            return request(file.as_fd());
        }
        // SAFETY: the cache keeps the descriptor open while the process maps a file of this mount.
        request(unsafe { BorrowedFd::borrow_raw(file.into_raw_fd()) })
    }

    fn close_unused(&self, is_used: impl Fn(u64) -> bool) {
        for slot in &self.entries {
            let entry = slot.load(SeqCst);
            let is_removed = entry != 0
                && !is_used(entry >> 32)
                && slot.compare_exchange(entry, 0, SeqCst, SeqCst).is_ok();
            if let Some(file) = is_removed.then(|| validate(entry)).flatten() {
                // SAFETY: the descriptor belonged to the cache entry that this thread removed.
                let file = unsafe { OwnedFd::from_raw_fd(file.as_raw_fd()) };
                sys::without_cancellation(|| drop(file));
            }
        }
    }
}

pub(crate) fn is_claimed(file: File, number: u64) -> Result<bool, Errno> {
    let request = abi::Claim { key: file.key, number, operation: abi::claim::TEST, reserved: 0 };
    let test = || call(file.device, |control| sys::ioctl::claim(control, &request));
    rustix::io::retry_on_intr(test).map(|reply| reply != 0)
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
    rustix::io::retry_on_intr(|| sys::ioctl::claim(control.as_fd(), request))?;
    let length = page_bytes();
    let request =
        Request { address: 0, length, protection: libc::PROT_NONE, flags: libc::MAP_PRIVATE, offset: 0 };
    // SAFETY: the request replaces no mapping, and the new one is not published.
    let pin = unsafe { sys::Range::from_raw(sys::map(&request, control.as_fd())?, length) };
    sys::dont_fork(pin.address(), length)?;
    Ok(pin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_scifs_mounts_are_parsed_from_mountinfo() {
        let parse = |line: &str| {
            parse_mount(&mut line.as_bytes().to_vec()).map(|(device, path)| (device, path.to_owned()))
        };
        let escaped = r"129 29 0:53 / /a\040b\134c\9 rw,nosuid shared:7 - fuse.scifs n1 rw";
        assert_eq!(parse(escaped), Some((53, cr"/a b\c\9".to_owned())));
        assert_eq!(parse("131 29 0:60 / /sshfs rw - fuse.sshfs n1 rw"), None);
        assert_eq!(parse("rest of a long line - fuse.scifs n1 rw"), None);
    }
}
