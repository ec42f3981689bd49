//! The addresses at which the interceptor places mappings.
//!
//! A seccomp filter sees only the arguments of a call. Mappings therefore go into two windows of the address
//! space, and the filter lets all calls of munmap, mremap and mprotect pass that concern other memory. The
//! windows lie between the kernel's choices under `ulimit -s unlimited` and the addresses of SciFS files.
//!
//! Each mapping in a window has a *shadow*: an inaccessible mapping of the file itself, at a fixed distance. It
//! keeps the open file description alive, and so its locks, also across fork. The interceptor repeats munmap
//! and mremap on it, and thus needs no record of a process's mappings.

use std::ops::Range;

pub(super) const PAGE: u64 = 4096;
const HUGE_PAGE: u64 = 2 << 20;

pub(super) const WINDOWS: Range<u64> = 0x1600_0000_0000..0x1a00_0000_0000;
/// For mappings of read-only descriptors, which mprotect must not make writable.
pub(super) const READ_ONLY: Range<u64> = 0x1800_0000_0000..WINDOWS.end;
pub(super) const WRITABLE: Range<u64> = WINDOWS.start..READ_ONLY.start;
/// For the arguments of injected calls. Elsewhere, they could fill a gap that the program is about to map.
pub(super) const SCRATCH: u64 = 0x1e00_0000_0000;

/// The span of the first attempt to place a mapping. It doubles with every collision.
const FIRST_SPAN: u64 = 16 << 30;
const ATTEMPTS_MAX: u32 = 32;

pub(super) fn window(is_read_only: bool) -> Range<u64> {
    if is_read_only { READ_ONLY } else { WRITABLE }
}

pub(super) fn shadow_of(address: u64) -> u64 {
    address + (WINDOWS.end - WINDOWS.start)
}

/// Returns the pages that a call refers to, unless the kernel rejects its arguments.
pub(super) fn pages(address: u64, length: u64) -> Option<Range<u64>> {
    let end = address.checked_add(length.checked_next_multiple_of(PAGE)?)?;
    (address.is_multiple_of(PAGE) && address < end).then_some(address..end)
}

pub(super) fn intersection(one: &Range<u64>, other: &Range<u64>) -> Option<Range<u64>> {
    Some(one.start.max(other.start)..one.end.min(other.end)).filter(|common| !common.is_empty())
}

/// Returns addresses to try for a mapping. They are random, which leaves most mappings room to grow, and do not
/// permit huge pages for the file offset `offset`.
pub(super) fn candidates(window: Range<u64>, length: u64, offset: u64) -> impl Iterator<Item = u64> {
    let room = (window.end - window.start - HUGE_PAGE).saturating_sub(length);
    (0..ATTEMPTS_MAX).filter_map(move |attempt| {
        let random = u64::from_ne_bytes(scifs_command::random().ok()?);
        let distance = random.checked_rem(room.min(FIRST_SPAN << attempt.min(16)))?;
        Some(window.start + distance / HUGE_PAGE * HUGE_PAGE + offset % HUGE_PAGE)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn candidates_fit_the_window_and_never_permit_huge_pages() {
        for (length, offset) in [(PAGE, 0), (1 << 40, HUGE_PAGE - PAGE), (5 * PAGE, 3 * PAGE)] {
            assert_eq!(candidates(READ_ONLY, length, offset).count(), ATTEMPTS_MAX as usize);
            for address in candidates(READ_ONLY, length, offset) {
                assert!(READ_ONLY.start <= address && address + length <= READ_ONLY.end);
                assert!(!scifs_abi::permits_huge_pages(address, offset));
            }
        }
        assert_eq!(candidates(READ_ONLY, 1 << 41, 0).count(), 0);
        assert_eq!(shadow_of(WINDOWS.end), SCRATCH);
    }
}
