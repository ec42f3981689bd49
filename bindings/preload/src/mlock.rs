//! Unlocks a mapping while mremap(2) grows or duplicates it.
//!
//! The kernel faults in the new pages of a locked mapping before it reports the remap to the daemon. It also
//! refuses to let the daemon resolve faults until it has made that report, so the call would never return.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::ops::Range;

use rustix::io::Errno;
use scifs_client::sys::without_cancellation;

use crate::check;

/// Unlocks `source` if growing it by `growth` bytes would fault in pages, and returns whether it did. Like
/// mremap, it fails with EAGAIN if the new pages would exceed RLIMIT_MEMLOCK.
pub(crate) fn unlock_for_growth(source: &Range<usize>, growth: usize) -> Result<bool, Errno> {
    // Without /proc, assume the usual kind of lock.
    if !is_locked(source) || without_cancellation(|| is_locked_eagerly(source)) == Some(false) {
        return Ok(false);
    }
    check_limit(growth)?;
    // SAFETY: the call does not change the contents of memory.
    check(unsafe { libc::syscall(libc::SYS_munlock, source.start, source.len()) })?;
    Ok(true)
}

/// Locks a range. Like mremap, it ignores pages that cannot be faulted in, such as those beyond EOF.
pub(crate) fn lock(range: &Range<usize>) {
    // SAFETY: the call does not change the contents of memory.
    unsafe { libc::syscall(libc::SYS_mlock, range.start, range.len()) };
}

fn is_locked(range: &Range<usize>) -> bool {
    // SAFETY: MS_INVALIDATE has no effect on Linux, except that it fails for a locked mapping.
    check(unsafe { libc::syscall(libc::SYS_msync, range.start, range.len(), libc::MS_INVALIDATE) })
        == Err(Errno::BUSY)
}

/// Returns whether one VMA covers the range, as mremap requires, and was locked without MLOCK_ONFAULT.
fn is_locked_eagerly(range: &Range<usize>) -> Option<bool> {
    let smaps = BufReader::new(File::open("/proc/thread-self/smaps").ok()?);
    let mut is_covered = false;
    // File names need not be UTF-8.
    for line in smaps.split(b'\n') {
        let line = line.ok()?;
        let line = String::from_utf8_lossy(&line);
        if let Some(vma) = parse_addresses(&line) {
            is_covered = vma.start <= range.start && range.end <= vma.end;
        } else if is_covered && let Some(flags) = line.strip_prefix("VmFlags:") {
            return Some(!flags.split(' ').any(|flag| flag == "lf"));
        }
    }
    Some(false)
}

/// Parses the start of a line such as `7f00-7f80 rw-s ...`.
fn parse_addresses(line: &str) -> Option<Range<usize>> {
    let (start, end) = line.split(' ').next()?.split_once('-')?;
    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}

/// Checks that the process may lock `bytes` more, with a mapping that has no pages.
fn check_limit(bytes: usize) -> Result<(), Errno> {
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_LOCKED;
    // SAFETY: the new mapping replaces no other, and is never published.
    unsafe {
        let probe =
            check(libc::syscall(libc::SYS_mmap, 0_usize, bytes, libc::PROT_NONE, flags, -1, 0_usize))?;
        check(libc::syscall(libc::SYS_munmap, probe, bytes)).map(drop)
    }
}
