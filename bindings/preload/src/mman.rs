//! Interposes mmap, munmap, mremap, msync and mprotect. Shared mappings of SciFS files use the fast path if
//! possible, and are recorded in [`ranges`] on either path. On the fast path, the kernel reports neither msync
//! nor munmap to the file system, so this library syncs files and performs the releases for lazy ones. It also
//! keeps the mappings of read-only descriptors from becoming writable.
//!
//! A range is forgotten before the kernel frees its addresses, because another thread may reuse them at once.
//! The system calls are made directly, since the libc wrappers would resolve to these functions.

use std::ffi::{c_int, c_void};
use std::os::fd::BorrowedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};

use libc::{MAP_FAILED, MREMAP_DONTUNMAP, MREMAP_FIXED, MREMAP_MAYMOVE, off_t};
use nix::sys::statfs::{FUSE_SUPER_MAGIC, fstatfs};
use rustix::io::{Errno, retry_on_intr};
use scifs_client::attach::{self, Forks, Why};
use scifs_client::ranges::{self, File, Range};
use scifs_client::sys::{Request, relocate, without_cancellation};
use scifs_client::{lazy, threads};

use crate::interpose::interpose;
use crate::{check, mlock, setting_errno, verbose};

/// Interposes mmap(2).
///
/// # Safety
/// Same as mmap(2).
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn mmap(
    address: usize,
    length: usize,
    protection: c_int,
    flags: c_int,
    file: c_int,
    offset: off_t,
) -> *mut c_void {
    setting_errno(MAP_FAILED, || {
        let request = Request { address, length, protection, flags, offset: offset as u64 };
        let fuse_file = if offset >= 0 { shared_fuse_file(flags, file) } else { None };
        // SAFETY: guaranteed by the caller.
        let outcome = fuse_file.and_then(|file| unsafe { try_fast_path(file, &request) });
        let fast_start = outcome.and_then(Result::ok);
        let start = match fast_start {
            Some(start) => start,
            // SAFETY: forwards the caller's arguments unchanged.
            None => check(unsafe {
                libc::syscall(libc::SYS_mmap, address, length, protection, flags, file, offset)
            })?,
        };
        let end = end_of(start, length);
        let replaced = recorded(start, end);
        let file = match record(start, end, request.offset, fuse_file, fast_start.is_some()) {
            Ok(file) => file,
            Err(errno) => {
                // Locks in a mapping that is not recorded would silently fail to work across nodes.
                // SAFETY: the mapping has not been published.
                unsafe { munmap(start, length) };
                return Err(errno);
            }
        };
        on_unmapped(&replaced);
        if let Some(file) = file {
            lazy::release_on_exit(file);
            if let (Some(descriptor), Some(outcome)) = (fuse_file, outcome) {
                without_cancellation(|| verbose::report_mapping(descriptor, length, outcome));
            }
        }
        Ok(start as *mut c_void)
    })
}

/// Updates the table for a new mapping, and returns its file if that is on a SciFS mount.
fn record(
    start: usize,
    end: usize,
    offset: u64,
    fuse_file: Option<BorrowedFd<'_>>,
    is_fast: bool,
) -> Result<Option<File>, Errno> {
    if let Some(descriptor) = fuse_file
        && let Some(file) = identify(descriptor)?
    {
        let range = Range { start, end, offset, file };
        if is_fast {
            ranges::insert_anchored(range, descriptor)?;
        } else {
            ranges::insert(range)?;
        }
        return Ok(Some(file));
    }
    // With MAP_FIXED, any mapping can replace one of a SciFS file.
    ranges::remove(start, end)?;
    Ok(None)
}

/// Releases what the process has kept for ranges that may no longer be mapped.
fn on_unmapped(former: &[Range]) {
    if !former.is_empty() {
        ranges::release_anchors(former);
        threads::release_unmapped();
    }
}

/// Interposes mmap64, which is identical to mmap on 64-bit targets.
///
/// # Safety
/// Same as mmap(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn mmap64(
    address: usize,
    length: usize,
    protection: c_int,
    flags: c_int,
    file: c_int,
    offset: off_t,
) -> *mut c_void {
    // SAFETY: guaranteed by the caller.
    unsafe { mmap(address, length, protection, flags, file, offset) }
}

/// Interposes munmap(2). Like close(2), it takes effect even if the release fails.
///
/// # Safety
/// Same as munmap(2).
#[unsafe(no_mangle)]
pub(crate) unsafe extern "C" fn munmap(address: usize, length: usize) -> c_int {
    setting_errno(-1, || {
        let end = end_of(address, length);
        let former = recorded(address, end);
        let released = if former.is_empty() { Ok(()) } else { lazy::release_range(address, end) };
        // SAFETY: forwards the caller's arguments unchanged.
        freeing(address, end, || check(unsafe { libc::syscall(libc::SYS_munmap, address, length) }))?;
        on_unmapped(&former);
        released.map(|()| 0)
    })
}

interpose! {
    fn msync(address: usize, length: usize, flags: c_int) -> c_int {
        match msync::glibc(address, length, flags) {
            0 => setting_errno(-1, || lazy::msync(address, end_of(address, length), flags).map(|()| 0)),
            failed => failed,
        }
    }
}

/// Interposes mprotect(2).
///
/// # Safety
/// Same as mprotect(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn mprotect(address: usize, length: usize, protection: c_int) -> c_int {
    setting_errno(-1, || {
        check_protection(address, length, protection)?;
        // SAFETY: forwards the caller's arguments unchanged.
        check(unsafe { libc::syscall(libc::SYS_mprotect, address, length, protection) }).map(|_| 0)
    })
}

interpose! {
    fn pkey_mprotect(address: usize, length: usize, protection: c_int, key: c_int) -> c_int {
        match check_protection(address, length, protection) {
            Ok(()) => pkey_mprotect::glibc(address, length, protection, key),
            Err(errno) => setting_errno(-1, || Err(errno)),
        }
    }
}

/// Refuses write access to a mapping of a read-only descriptor, as the kernel does on the FUSE path.
fn check_protection(start: usize, length: usize, protection: c_int) -> Result<(), Errno> {
    if protection & libc::PROT_WRITE == 0 {
        return Ok(());
    }
    let mut end = end_of(start, length);
    while start < end
        && let Some(range) = ranges::overlapping(start, end)
    {
        if !range.file.is_writable() {
            return Err(Errno::ACCESS);
        }
        end = range.start;
    }
    Ok(())
}

/// Interposes mremap(2). The last argument is variadic, which on Linux is passed like a fixed one.
///
/// # Safety
/// Same as mremap(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn mremap(
    old: usize,
    old_size: usize,
    new_size: usize,
    flags: c_int,
    target: usize,
) -> *mut c_void {
    let has_target = flags & (MREMAP_FIXED | MREMAP_DONTUNMAP) != 0;
    let target = if has_target { target } else { 0 };
    let remap = |flags: c_int| {
        // SAFETY: forwards the caller's arguments, at most without the permission to move.
        check(unsafe { libc::syscall(libc::SYS_mremap, old, old_size, new_size, flags, target) })
    };
    setting_errno(MAP_FAILED, || {
        let old_end = end_of(old, old_size);
        let kept_end = end_of(old, new_size);
        // An old size of zero duplicates the mapping.
        let source_end = if old_size == 0 { end_of(old, 1) } else { old_end };
        let sources = recorded(old, source_end);
        let growth = kept_end.saturating_sub(old_end);
        let was_locked =
            growth > 0 && !sources.is_empty() && mlock::unlock_for_growth(&(old..source_end), growth)?;
        let remapped = if sources.is_empty() || old_size == 0 || flags & MREMAP_DONTUNMAP != 0 {
            remap(flags)
        } else if has_target {
            freeing(old, old_end, || remap(flags))
        } else {
            // Other threads may keep using a mapping that is resized in place, so it must stay recorded.
            match freeing(kept_end, old_end, || remap(flags & !MREMAP_MAYMOVE)) {
                Err(Errno::NOMEM) if flags & MREMAP_MAYMOVE != 0 => {
                    let offset = sources[sources.len() - 1].offset;
                    // SAFETY: the caller permits the move.
                    freeing(old, old_end, || unsafe { relocate(old, old_size, new_size, offset) })
                }
                result => result,
            }
        };
        if was_locked && (old_size == 0 || remapped.is_err()) {
            mlock::lock(&(old..source_end));
        }
        let start = remapped?;
        let end = end_of(start, new_size);
        if was_locked {
            mlock::lock(&(start..end));
        }
        let replaced = if start == old { Vec::new() } else { recorded(start, end) };
        if !replaced.is_empty() {
            ranges::remove(start, end)?;
        }
        for source in sources.iter().filter(|source| source.start < kept_end) {
            let moved = |address: usize| (address - old + start).min(end);
            let end = if source.end == source_end { end } else { moved(source.end) };
            ranges::insert(Range { start: moved(source.start), end, ..*source })?;
        }
        on_unmapped(&replaced);
        on_unmapped(&sources);
        Ok(start as *mut c_void)
    })
}

/// Makes a system call that frees `start..end` if it succeeds.
fn freeing(start: usize, end: usize, call: impl FnOnce() -> Result<usize, Errno>) -> Result<usize, Errno> {
    let freed = recorded(start, end);
    if !freed.is_empty() {
        ranges::remove(start, end)?;
    }
    let result = call();
    if result.is_err() {
        for range in freed {
            ranges::insert(range)?;
        }
    }
    result
}

/// Returns the recorded parts of `start..end`. It allocates only if there are any.
fn recorded(start: usize, mut end: usize) -> Vec<Range> {
    let mut parts = Vec::new();
    while start < end
        && let Some(range) = ranges::overlapping(start, end)
    {
        let first = range.start.max(start);
        parts.push(Range { start: first, end: range.end.min(end), offset: range.offset_of(first), ..range });
        end = first;
    }
    parts
}

/// Returns the end of the pages that a range covers. The range is empty if the kernel would reject it.
fn end_of(start: usize, length: usize) -> usize {
    // SAFETY: the call only reads a variable. Unlike rustix, it never opens /proc.
    let page = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as usize;
    if !start.is_multiple_of(page) {
        return start;
    }
    let end = length.checked_next_multiple_of(page).and_then(|length| start.checked_add(length));
    end.unwrap_or(start)
}

/// Checks for a shared mapping of a FUSE file. Most requests are ruled out without a system call.
fn shared_fuse_file<'call>(flags: c_int, file: c_int) -> Option<BorrowedFd<'call>> {
    let is_shared = matches!(flags & libc::MAP_TYPE, libc::MAP_SHARED | libc::MAP_SHARED_VALIDATE);
    if !is_shared || flags & libc::MAP_ANONYMOUS != 0 || file < 0 {
        return None;
    }
    // SAFETY: `file` is not negative. fstatfs fails if it is not open, and otherwise the caller of mmap keeps
    // it open.
    let file = unsafe { BorrowedFd::borrow_raw(file) };
    fstatfs(file).is_ok_and(|stat| stat.filesystem_type() == FUSE_SUPER_MAGIC).then_some(file)
}

/// Identifies a FUSE file, unless it belongs to another file system.
fn identify(file: BorrowedFd<'_>) -> Result<Option<File>, Errno> {
    match retry_on_intr(|| File::of(file)) {
        Err(errno) if errno == Errno::NOTTY || !scifs_client::is_scifs_file(file) => Ok(None),
        result => result.map(Some),
    }
}

/// Tries to create a fast-path mapping and returns its address, or `None` after a panic.
///
/// # Safety
/// Same as mmap(2).
unsafe fn try_fast_path(file: BorrowedFd<'_>, request: &Request) -> Option<Result<usize, Why>> {
    // SAFETY: guaranteed by the caller.
    let attempt = || unsafe { attach::map(file, request, Forks::Needed) }.map(|mapping| mapping.address);
    without_cancellation(|| catch_unwind(AssertUnwindSafe(attempt)).ok())
}
