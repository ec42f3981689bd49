//! Which addresses are unused, and where new mappings go.
//!
//! ```text
//! The window: | the main thread's stack | mappings, upwards from a random base ... | brk ... |
//! ```

use std::ops::Range;

use rangemap::RangeSet;
use rustix::rand::{GetRandomFlags, getrandom};
use scifs_spread_abi::PAGE_BYTES;

use crate::cpu::Call;
use crate::memory::{self, EXTENT_BYTES, PROGRAM_END, overlap};
use crate::report::OrFail;

/// Where real mappings go unless the program chooses. The addresses of SciFS files end where these begin.
const REAL_ADDRESSES: Range<usize> = 0x4000_0000_0000..PROGRAM_END;
/// The stack and brk(2) can each grow to one such part of the window.
const GROWTH_PARTS: usize = 8;
/// The stack, the mappings and brk(2) each begin anywhere within one such part of the window. More would cut
/// into the largest mapping that fits beside the half that malloc reserves.
const RANDOM_PARTS: usize = 32;

/// What a mapping at some address consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Area {
    /// Private memory of the program, which moves into the shared file when a thread leaves rank 0.
    Window,
    /// A mapping that only rank 0 ever has.
    Real,
    /// The rank uses the address. To the program, it is unmapped and cannot be mapped.
    Reserved,
}

/// Splits a range where the area changes.
pub(super) fn areas(range: Range<usize>) -> Vec<(Area, Range<usize>)> {
    let shared = memory::shared();
    let file = shared.addresses();
    let mut areas = rangemap::RangeMap::new();
    areas.insert(0..usize::MAX, Area::Reserved);
    areas.insert(0..PROGRAM_END, Area::Real);
    areas.insert(file, Area::Reserved);
    for addresses in shared.program_addresses() {
        areas.insert(addresses, Area::Window);
    }
    areas.overlapping(&range).map(|(addresses, area)| (*area, overlap(addresses, &range))).collect()
}

/// Returns the area of a range. One that spans several is of no more use than a reserved one.
pub(super) fn area_of(range: &Range<usize>) -> Area {
    match areas(range.clone())[..] {
        [(area, _)] => area,
        _ => Area::Reserved,
    }
}

#[derive(Debug)]
pub(super) struct Layout {
    free: RangeSet<usize>,
    ever_used: RangeSet<usize>,
    is_randomized: bool,
    /// Where the search for room begins in each area.
    window_base: usize,
    real_base: usize,
}

impl Layout {
    pub(super) fn new() -> Self {
        let window = memory::shared().window();
        let mut layout = Self {
            free: [window.clone(), REAL_ADDRESSES].into(),
            ever_used: RangeSet::new(),
            is_randomized: is_randomization_wanted(),
            window_base: window.start + window.len() / GROWTH_PARTS,
            real_base: REAL_ADDRESSES.start,
        };
        layout.window_base += layout.random_offset(window.len() / RANDOM_PARTS, PAGE_BYTES);
        layout.real_base += layout.random_offset(REAL_ADDRESSES.len() / 2, PAGE_BYTES);
        layout
    }

    /// Returns a multiple of `unit` below `limit`, which is zero if the user has turned randomization off.
    pub(super) fn random_offset(&self, limit: usize, unit: usize) -> usize {
        let mut bytes = [0; size_of::<usize>()];
        if self.is_randomized {
            getrandom(&mut bytes, GetRandomFlags::empty()).or_fail("randomize addresses");
        }
        usize::from_ne_bytes(bytes) % (limit / unit) * unit
    }

    /// Chooses the addresses into which the main thread's stack can grow.
    pub(super) fn choose_stack_room(&self) -> Range<usize> {
        let window = memory::shared().window();
        let offset = self.random_offset(window.len() / RANDOM_PARTS, PAGE_BYTES);
        window.start..window.start + window.len() / GROWTH_PARTS - offset
    }

    pub(super) fn choose_break(&self) -> usize {
        let window = memory::shared().window();
        window.end - window.len() / GROWTH_PARTS + self.random_offset(window.len() / RANDOM_PARTS, PAGE_BYTES)
    }

    /// Finds unused pages, at `hint` if they are free there.
    pub(super) fn find_room(&self, area: Area, hint: usize, bytes: usize) -> Option<Range<usize>> {
        let (all, base) = match area {
            Area::Window => (memory::shared().window(), self.window_base),
            Area::Real => (REAL_ADDRESSES, self.real_base),
            Area::Reserved => return None,
        };
        let hint = hint - hint % PAGE_BYTES;
        let wanted = hint..hint.saturating_add(bytes);
        if all.start <= wanted.start && wanted.end <= all.end && self.is_free(&wanted) {
            return Some(wanted);
        }
        let alignment = if bytes >= EXTENT_BYTES { EXTENT_BYTES } else { PAGE_BYTES };
        for addresses in [base..all.end, all] {
            for free in self.free.overlapping(&addresses) {
                let free = overlap(free, &addresses);
                let start = free.start.next_multiple_of(alignment);
                if start.saturating_add(bytes) <= free.end {
                    return Some(start..start + bytes);
                }
            }
        }
        None
    }

    pub(super) fn is_free(&self, range: &Range<usize>) -> bool {
        self.free.gaps(range).next().is_none()
    }

    /// Returns the mapped parts of a range of the window.
    pub(super) fn mapped(&self, range: &Range<usize>) -> Vec<Range<usize>> {
        self.free.gaps(range).collect()
    }

    /// Returns the other parts.
    pub(super) fn unused(&self, range: &Range<usize>) -> Vec<Range<usize>> {
        self.free.overlapping(range).map(|free| overlap(free, range)).collect()
    }

    /// Returns the addresses that are mapped or have been.
    pub(super) fn ever_used(&self) -> impl Iterator<Item = Range<usize>> {
        self.ever_used.iter().cloned()
    }

    pub(super) fn is_mapped(&self, range: &Range<usize>) -> bool {
        !self.free.overlaps(range)
    }

    pub(super) fn take(&mut self, range: Range<usize>) {
        self.ever_used.insert(range.clone());
        self.free.remove(range);
    }

    pub(super) fn release(&mut self, range: Range<usize>) {
        self.free.insert(range);
    }
}

fn is_randomization_wanted() -> bool {
    const QUERY: usize = 0xffff_ffff;
    let personality = Call::new(libc::SYS_personality, &[QUERY]).make().unwrap_or(0);
    let is_disabled = std::fs::read("/proc/sys/kernel/randomize_va_space").is_ok_and(|text| text == b"0\n");
    personality as i32 & libc::ADDR_NO_RANDOMIZE == 0 && !is_disabled
}
