//! The addresses at which the interceptor places mappings.
//!
//! A seccomp filter sees only the arguments of a call. Mappings therefore go into two windows of the address
//! space, and the filter lets all calls of munmap, mremap and mprotect pass that concern other memory. The
//! windows lie between the kernel's choices under `ulimit -s unlimited` and the addresses of SciFS files.
//!
//! The filter also stops the calls for the addresses of SciFS files. Each mapping in these *watched* ranges
//! has a *shadow*: an inaccessible mapping of the file itself, at a fixed distance. It keeps the open file
//! description alive, and so its locks, also across fork. The interceptor repeats munmap and mremap on it,
//! and thus needs no record of a process's mappings.

use std::ops::Range;

use scifs_control::files::{ADDRESS_END, ADDRESS_FIRST};

pub(super) const PAGE: u64 = 4096;
const HUGE_PAGE: u64 = 2 << 20;

pub(super) const WINDOWS: Range<u64> = 0x1600_0000_0000..0x1a00_0000_0000;
/// For mappings of read-only descriptors, which mprotect must not make writable.
pub(super) const READ_ONLY: Range<u64> = 0x1800_0000_0000..WINDOWS.end;
pub(super) const WRITABLE: Range<u64> = WINDOWS.start..READ_ONLY.start;
const FILE_ADDRESSES: Range<u64> = ADDRESS_FIRST..ADDRESS_END;
/// Each is followed by as many addresses for its shadows.
pub(super) const WATCHED: [Range<u64>; 2] = [WINDOWS, FILE_ADDRESSES];
/// For the arguments of injected calls. Elsewhere, they could fill a gap that the program is about to map.
pub(super) const SCRATCH: u64 = 0x1e00_0000_0000;

/// The span of the first attempt to place a mapping. It doubles with every collision.
const FIRST_SPAN: u64 = 16 << 30;
const ATTEMPTS_MAX: u32 = 32;

pub(super) fn window(is_read_only: bool) -> Range<u64> {
    if is_read_only { READ_ONLY } else { WRITABLE }
}

/// Returns the address of the shadow, if `address` is watched.
pub(super) fn shadow_of(address: u64) -> Option<u64> {
    let watched = WATCHED.into_iter().find(|watched| watched.contains(&address))?;
    Some(address + (watched.end - watched.start))
}

/// Returns the shadows of the watched parts of a range.
pub(super) fn shadows_of(range: &Range<u64>) -> Vec<Range<u64>> {
    let shadow_of_part = |watched: &Range<u64>| {
        let part = intersection(range, watched)?;
        let start = shadow_of(part.start)?;
        Some(start..start + (part.end - part.start))
    };
    WATCHED.iter().filter_map(shadow_of_part).collect()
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
        assert_eq!(shadow_of(WINDOWS.end - PAGE), Some(SCRATCH - PAGE));
    }
}
