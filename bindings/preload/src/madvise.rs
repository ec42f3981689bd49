//! Rejects MADV_REMOVE on fast-path mappings with EOPNOTSUPP, and remap_file_pages(2) with EINVAL.
//!
//! The kernel would punch a hole in this node's memfd only, bypassing the coherence protocol. Applications
//! can call `fallocate` on the file instead. MADV_DOFORK is rejected too if the daemon cannot track forks,
//! because a child would then access the memfd without a userfaultfd.
//!
//! Requests for huge pages have no effect there. Revoking a part of one would zero that part while a system call
//! is still reading it.

use std::ffi::{c_int, c_void};

use scifs_client::abi::MemfdId;
use scifs_client::ranges;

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
    // Allocators ask for huge pages often, so this check neither allocates nor reads /proc.
    let is_on_mount =
        || ranges::overlapping(address as usize, (address as usize).saturating_add(length)).is_some();
    match advice {
        libc::MADV_HUGEPAGE if is_on_mount() => return 0,
        libc::MADV_COLLAPSE if is_on_mount() => {
            nix::errno::Errno::EINVAL.set();
            return -1;
        }
        _ => {}
    }
    // SAFETY: forwards the caller's arguments unchanged. The libc wrapper would resolve to this function.
    unsafe { libc::syscall(libc::SYS_madvise, address, length, advice) as c_int }
}

/// Interposes remap_file_pages(2). The kernel would map the memfd anew without the userfaultfd, so that pages
/// which are on other nodes would read as zeros.
///
/// # Safety
/// Same as remap_file_pages(2).
#[unsafe(no_mangle)]
unsafe extern "C" fn remap_file_pages(
    address: usize,
    length: usize,
    protection: c_int,
    page: usize,
    flags: c_int,
) -> c_int {
    if overlaps_fast_path(address, length) {
        nix::errno::Errno::EINVAL.set();
        return -1;
    }
    // SAFETY: forwards the caller's arguments unchanged.
    unsafe { libc::syscall(libc::SYS_remap_file_pages, address, length, protection, page, flags) as c_int }
}

/// Returns whether the range overlaps a fast-path mapping.
fn overlaps_fast_path(address: usize, length: usize) -> bool {
    let table = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let end = address.saturating_add(length);
    table
        .lines()
        .filter(|line| MemfdId::of_mapping(line).is_some())
        .any(|line| range(line).is_some_and(|(first, last)| first < end && address < last))
}

/// Parses the address range of a line such as `7fd7c0a18000-7fd7c0b18000 rw-s ...`.
fn range(line: &str) -> Option<(usize, usize)> {
    let (first, last) = line.split(' ').next()?.split_once('-')?;
    Some((usize::from_str_radix(first, 16).ok()?, usize::from_str_radix(last, 16).ok()?))
}
