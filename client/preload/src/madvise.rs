//! Rejects MADV_REMOVE on fast-path mappings with EOPNOTSUPP.
//!
//! The kernel would punch a hole in this node's memfd only, bypassing the coherence protocol. Applications
//! can call `fallocate` on the file instead. MADV_DOFORK is rejected too if the daemon cannot track forks,
//! because a child would then access the memfd without a userfaultfd.

use std::ffi::{c_int, c_void};

/// The prefix of SciFS memfds in `/proc/self/maps`.
const MEMFD_PREFIX: &str = "/memfd:scifs-";

/// Interposes madvise(2).
///
/// # Safety
/// Same as madvise(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn madvise(address: *mut c_void, length: usize, advice: c_int) -> c_int {
    let bypasses_daemon =
        advice == libc::MADV_REMOVE || advice == libc::MADV_DOFORK && scifs_client::recreates_mappings();
    if bypasses_daemon && overlaps_fast_path(address as usize, length) {
        nix::errno::Errno::EOPNOTSUPP.set();
        return -1;
    }
    // SAFETY: forwards the caller's arguments unchanged. The libc wrapper would resolve to this function.
    unsafe { libc::syscall(libc::SYS_madvise, address, length, advice) as c_int }
}

/// Returns whether the range overlaps a fast-path mapping.
fn overlaps_fast_path(address: usize, length: usize) -> bool {
    let table = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let end = address.saturating_add(length);
    table
        .lines()
        .filter(|line| line.contains(MEMFD_PREFIX))
        .any(|line| range(line).is_some_and(|(first, last)| first < end && address < last))
}

/// Parses the address range of a line such as `7fd7c0a18000-7fd7c0b18000 rw-s ...`.
fn range(line: &str) -> Option<(usize, usize)> {
    let (first, last) = line.split(' ').next()?.split_once('-')?;
    Some((usize::from_str_radix(first, 16).ok()?, usize::from_str_radix(last, 16).ok()?))
}
