//! Notices that a process touches pages in order, also in several places by turns, and says how many to map at once. Pure.

use super::limits::RUN_PAGES_MAX;
use crate::pager::Recent;

/// The threads of a process, or what seem to be some.
#[derive(Clone, Debug, Default)]
pub(super) struct Streaks(Recent<Streak>);

#[derive(Clone, Copy, Debug)]
struct Streak {
    inode: u64,
    /// What it touches next if it goes on in order.
    next: u32,
    pages: u32,
}

impl Streaks {
    /// A page is touched that isn't mapped. Gives how many to map from it on.
    pub(super) fn touch(&mut self, inode: u64, page: u32) -> u32 {
        let next = page.saturating_add(1);
        let goes_on = |streak: &Streak| (streak.inode, streak.next) == (inode, page) && page > 0;
        let Some(streak) = self.0.find(goes_on) else {
            self.0.put(Streak { inode, next, pages: 1 });
            return 1;
        };
        streak.next = next;
        streak.pages = (streak.pages * 2).min(RUN_PAGES_MAX);
        streak.pages
    }

    /// So many were mapped.
    pub(super) fn mapped(&mut self, inode: u64, page: u32, pages: u32) {
        let next = page.saturating_add(1);
        if let Some(streak) = self.0.find(|streak| (streak.inode, streak.next) == (inode, next)) {
            streak.next = page.saturating_add(pages);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_goes_on_in_order_is_given_more_each_time() {
        let (mut streak, mut page, mut faults) = (Streaks::default(), 0, 0);
        while page < 10 * RUN_PAGES_MAX {
            let pages = streak.touch(7, page);
            streak.mapped(7, page, pages);
            (page, faults) = (page + pages, faults + 1);
        }
        assert!(faults < 20, "{faults}");
    }

    #[test]
    fn who_jumps_is_given_what_it_asks_for() {
        let mut streak = Streaks::default();
        assert!((0..100).all(|n| streak.touch(7, n * 7_919 % 10_007) == 1));
        assert_eq!((streak.touch(7, 5), streak.touch(8, 6), streak.touch(8, 7)), (1, 1, 2));
    }
}
