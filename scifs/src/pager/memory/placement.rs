//! Estimates the free memory of each member and chooses the home of new extents.

use std::sync::Arc;

use rustc_hash::FxHashMap;
use scios::limits::PAGE_BYTES;
use scios::memory::SpillStatus;
use scios::sync::Mutex;

use super::watermarks::{high_watermark, read_reserve};
use crate::coherence::limits::EXTENT_PAGES;
use crate::coherence::{ExtentId, MemberNo, Placement};

/// The free memory that each member announced, and the bytes assigned to it since.
#[derive(Debug, Default)]
pub struct FreeMemory(Mutex<FxHashMap<u32, Estimate>>);

/// How much free memory a member must have announced to receive evicted pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    /// So much that it need not evict any pages in turn.
    Ample,
    /// No memory, but room in its spill file.
    Disk,
    /// More than its read reserve.
    Some,
    /// The home needs none, since it may have freed memory after its announcement.
    Unknown,
    /// No member needs any, because the pages may use most of its read reserve.
    Reserve,
}

#[derive(Clone, Copy, Debug, Default)]
struct Estimate {
    /// The member's memory budget, or 0 if unknown.
    budget: u64,
    announced: u64,
    spill: SpillStatus,
    /// Bytes assigned in each recent announcement interval, newest first. `announced` may not reflect them
    /// yet.
    assigned: [u64; ANNOUNCEMENT_LAG],
}

/// The number of intervals by which an announcement can lag, since the leader relays them periodically.
const ANNOUNCEMENT_LAG: usize = 4;

impl Estimate {
    /// Returns a lower bound on the free bytes. It is negative if the member is overcommitted.
    fn min_free(&self) -> i128 {
        i128::from(self.announced) - self.assigned.iter().map(|assigned| i128::from(*assigned)).sum::<i128>()
    }

    /// Returns an upper bound, which assumes that the last announcement reflects all earlier assignments.
    fn max_free(&self) -> i128 {
        i128::from(self.announced) - i128::from(self.assigned[0])
    }

    /// Returns whether a new extent is certain to fit without using the read reserve.
    fn can_become_home(&self) -> bool {
        self.min_free() >= i128::from(read_reserve(self.budget)) + HEADROOM_BYTES_MIN
    }

    fn fits_extent(&self) -> bool {
        self.announced >= read_reserve(self.budget) + EXTENT_BYTES || self.can_spill_extent()
    }

    fn assign(&mut self, bytes: u64) {
        self.assigned[0] = self.assigned[0].saturating_add(bytes);
    }

    fn can_spill_extent(&self) -> bool {
        self.spill.free_bytes >= EXTENT_BYTES
    }
}

impl FreeMemory {
    /// Records a member's announcement.
    pub fn set(&self, member: u32, free_bytes: u64) {
        let mut members = self.0.lock();
        let free = members.entry(member).or_default();
        free.announced = free_bytes;
        free.assigned.rotate_right(1);
        free.assigned[0] = 0;
    }

    /// Records the spill space that a member has announced.
    pub fn set_spill(&self, member: u32, spill: SpillStatus) {
        self.0.lock().entry(member).or_default().spill = spill;
    }

    /// Records a member's budget, which counts as free until its first announcement.
    pub fn add_member(&self, member: u32, memory_bytes: u64) {
        let all = Estimate { budget: memory_bytes, announced: memory_bytes, ..Estimate::default() };
        self.0.lock().entry(member).or_insert(all).budget = memory_bytes;
    }

    /// Returns whether a member last reported room for an extent.
    pub(in crate::pager) fn has_room(&self, member: u32) -> bool {
        self.0.lock().get(&member).is_some_and(Estimate::fits_extent)
    }

    pub(in crate::pager) fn others_have_room(&self, me: u32) -> bool {
        self.0.lock().iter().any(|(member, free)| *member != me && free.fits_extent())
    }

    /// Chooses a member with enough room to take over evicted pages: their home, which can return them in
    /// fewer hops, or else the one with the most free memory.
    pub(in crate::pager) fn choose_recipient(
        &self,
        home: Option<MemberNo>,
        room: Room,
        is_candidate: impl Fn(MemberNo) -> bool,
    ) -> Option<MemberNo> {
        let members = self.0.lock();
        let qualifies = |member: MemberNo, free: &Estimate| {
            let has_room = match (room, Some(member) == home) {
                (Room::Ample, _) => free.announced >= high_watermark(free.budget, free.spill) + EXTENT_BYTES,
                (Room::Disk, _) => free.can_spill_extent(),
                (Room::Some, true) => free.announced >= read_reserve(free.budget),
                (Room::Unknown, true) | (Room::Reserve, _) => true,
                (_, false) => free.fits_extent(),
            };
            has_room && is_candidate(member)
        };
        if let Some(home) = home {
            let is_suitable = match members.get(&home.0) {
                Some(free) => qualifies(home, free),
                None => is_candidate(home),
            };
            if is_suitable {
                return Some(home);
            }
        }
        let qualified = members.iter().filter(|(member, free)| qualifies(MemberNo(**member), free));
        let (member, _) = qualified.max_by_key(|(member, free)| (free.max_free(), **member))?;
        Some(MemberNo(*member))
    }

    /// Chooses each of the candidates in turn, for when announcements are too old to be of use.
    pub(in crate::pager) fn choose_in_turn(
        &self,
        turn: usize,
        is_candidate: impl Fn(MemberNo) -> bool,
    ) -> Option<MemberNo> {
        let members = self.0.lock();
        let candidates =
            || members.keys().map(|member| MemberNo(*member)).filter(|member| is_candidate(*member));
        candidates().nth(turn.checked_rem(candidates().count())?)
    }

    /// Records that `bytes` of pages are moving to a member.
    pub(in crate::pager) fn assign(&self, member: MemberNo, bytes: u64) {
        if let Some(free) = self.0.lock().get_mut(&member.0) {
            free.assign(bytes);
        }
    }

    /// Assigns `bytes` of replicas to up to `count` of the candidates. Prefers those with room, and then
    /// those that come first.
    pub fn assign_replicas(&self, mut candidates: Vec<u32>, count: usize, bytes: u64) -> Vec<u32> {
        let mut members = self.0.lock();
        // A node needs a quarter of its memory for the pages that its processes use.
        let has_room = |free: &Estimate| free.max_free() > i128::from(free.budget / 4);
        let shortage = |free: &Estimate| if has_room(free) { i128::MIN } else { -free.max_free() };
        candidates.sort_by_key(|member| members.get(member).map_or(i128::MAX, shortage));
        candidates.truncate(count);
        for member in &candidates {
            if let Some(free) = members.get_mut(member) {
                free.assign(bytes);
            }
        }
        candidates
    }

    pub fn remove_member(&self, member: u32) {
        self.0.lock().remove(&member);
    }
}

/// Homes an extent on the first member to touch it. If that member is short of memory, picks the one with the
/// most free memory, so that the pages can be evicted there.
#[derive(Debug)]
pub(crate) struct FirstTouchPlacement {
    free: Arc<FreeMemory>,
}

/// The free memory, beyond the read reserve, that a member needs to become the home of a new extent.
const HEADROOM_BYTES_MIN: i128 = 4 << 20;

const EXTENT_BYTES: u64 = EXTENT_PAGES as u64 * PAGE_BYTES as u64;

impl FirstTouchPlacement {
    pub(crate) fn new(free: &Arc<FreeMemory>) -> Self {
        Self { free: Arc::clone(free) }
    }
}

impl Placement for FirstTouchPlacement {
    fn home(&self, _: ExtentId, toucher: MemberNo, _: MemberNo) -> MemberNo {
        let mut members = self.free.0.lock();
        let mut home = toucher;
        // A client has no estimate.
        if !members.get(&toucher.0).is_some_and(Estimate::can_become_home) {
            // Rank by the lower bound. If all members are overcommitted, the upper bound is the best guess.
            let room = |free: &Estimate| (free.min_free().max(0), free.max_free());
            if let Some((member, _)) = members.iter().max_by_key(|(member, free)| (room(free), **member)) {
                home = MemberNo(*member);
            }
        }
        // Extents are spread evenly over the registrars, so assume that each has assigned as much as this
        // one.
        let registrars = members.len() as u64;
        if let Some(free) = members.get_mut(&home.0) {
            free.assign(EXTENT_BYTES * registrars);
        }
        home
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::SegmentId;
    use crate::pager::limits::READ_RESERVE_DIVISOR;

    #[test]
    fn first_toucher_is_home_until_short_of_memory() {
        let free = Arc::new(FreeMemory::default());
        let placement = FirstTouchPlacement::new(&free);
        let home =
            || placement.home(ExtentId { segment: SegmentId(1), index: 0 }, MemberNo(1), MemberNo(0)).0;
        assert_eq!(home(), 1);
        free.set(1, HEADROOM_BYTES_MIN as u64);
        free.set(2, HEADROOM_BYTES_MIN as u64 * 9);
        assert_eq!(home(), 1);
        free.set(1, HEADROOM_BYTES_MIN as u64 - 1);
        assert_eq!(home(), 2);
        free.remove_member(2);
        assert_eq!(home(), 1);
    }

    #[test]
    fn assignments_count_until_announcements_reflect_them() {
        let free = Arc::new(FreeMemory::default());
        let placement = FirstTouchPlacement::new(&free);
        let home =
            |index| placement.home(ExtentId { segment: SegmentId(1), index }, MemberNo(1), MemberNo(0)).0;
        let extents = 20;
        let memory = HEADROOM_BYTES_MIN as u64 + extents * 2 * EXTENT_BYTES;
        for member in 1..=2 {
            free.add_member(member, memory + memory / (READ_RESERVE_DIVISOR - 1));
        }
        let own = (0..).take_while(|index| home(*index) == 1).count() as u64;
        assert_eq!(own, extents + 1, "each member is the registrar of half the extents");
        // The remaining memory of both is assigned evenly.
        let assigned: Vec<u32> = (0..40).map(home).collect();
        assert!((5..35).contains(&assigned.iter().filter(|member| **member == 1).count()), "{assigned:?}");
        // Announcements lag, so an assignment only expires after several of them.
        for member in 1..=2 {
            free.set(member, HEADROOM_BYTES_MIN as u64);
        }
        for _ in 1..ANNOUNCEMENT_LAG {
            assert!(free.0.lock()[&1].min_free() < 0);
            for member in 1..=2 {
                free.set(member, HEADROOM_BYTES_MIN as u64);
            }
        }
        assert_eq!(free.0.lock()[&1].min_free(), HEADROOM_BYTES_MIN);
    }
}
