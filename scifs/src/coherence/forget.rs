//! Discards the state of segments whose file was deleted or truncated.
//!
//! Such segments are never requested again, so each member discards them independently, without messages.
//! Until all members have done so, late messages may still arrive, and the driver drops them. This cannot
//! leave a request hanging: its sender will eventually discard the segment too. Other segments are
//! unaffected, because segments share no state.

use std::ops::RangeInclusive;

use super::engine::Engine;
use super::ids::{ExtentId, PageId, SegmentId, Token};

impl Engine {
    /// Discards all state of `segments` and returns the pending faults, which the engine will not complete.
    pub fn forget(&mut self, segments: RangeInclusive<SegmentId>) -> Vec<(PageId, Token)> {
        let (first, last) = (*segments.start(), *segments.end());
        let page = |segment, index| PageId { segment, index };
        let pages = page(first, 0)..=page(last, u32::MAX);
        let extents = ExtentId { segment: first, index: 0 }..=ExtentId { segment: last, index: u32::MAX };
        let mut unanswered = Vec::new();
        for (page, held) in self.held.take(pages.clone()) {
            let waiters = held.busy.into_iter().flat_map(|busy| busy.waiters);
            unanswered.extend(waiters.filter_map(|waiter| Some((page, waiter.token?))));
        }
        self.directory.take(pages.clone());
        self.diffs.extract_if(pages.clone(), |_, _| true).for_each(drop);
        self.diff_log.extract_if((*pages.start(), 0)..=(*pages.end(), u64::MAX), |_, _| true).for_each(drop);
        self.extents.extract_if(extents.clone(), |_, _| true).for_each(drop);
        self.registered.extract_if(extents.clone(), |_, _| true).for_each(drop);
        self.backups.extract_if(extents.clone(), |_, _| true).for_each(drop);
        self.unreported.extract_if(extents.clone(), |_, _| true).for_each(drop);
        self.retained_counts.extract_if(extents.clone(), |_, _| true).for_each(drop);
        self.active_pages.extract_if(pages.clone(), |_| true).for_each(drop);
        self.blocked_entries.extract_if(pages, |_| true).for_each(drop);
        self.rebuilds.forget(&extents);
        self.returning.forget(&extents);
        if let Some(barrier) = &mut self.barrier {
            barrier.deferred_lookups.retain(|(_, extent)| !extents.contains(extent));
        }
        unanswered
    }
}

#[cfg(test)]
mod tests {
    use scios::Nanos;

    use super::super::{Effect, Fault, Input, MapperId, MemberNo, Mode};
    use super::*;

    fn fault(segment: u64, token: u64) -> Input {
        let page = PageId { segment: SegmentId(segment), index: 7 };
        let token = Token(token);
        Input::Fault(Fault {
            consistency: crate::coherence::Consistency::Strict,
            page,
            mapper: MapperId::FILE,
            mode: Mode::Write,
            overwrite: false,
            keep: false,
            run: 1,
            token,
        })
    }

    #[test]
    fn forget_discards_only_the_given_segments() {
        let mut engine = Engine::for_test(&[0]);
        for segment in 1..=4 {
            engine.handle(Nanos(1), fault(segment, segment));
        }
        assert_eq!(engine.pages().count(), 4);
        assert!(engine.forget(SegmentId(2)..=SegmentId(3)).is_empty());
        let left: Vec<_> = engine.pages().map(|page| page.page.segment.0).collect();
        assert_eq!(left, [1, 4]);
        assert_eq!(engine.homes().count(), 2);
        assert_eq!((engine.extents.len(), engine.registered.len()), (2, 2));
    }

    #[test]
    fn forget_returns_pending_faults() {
        let mut engine = Engine::for_test(&[0, 1]);
        let segment = (1..).find(|s| {
            let sent = engine.handle(Nanos(1), fault(*s, *s));
            matches!(sent.as_slice(), [Effect::Send { to: MemberNo(1), .. }])
        });
        let segment = SegmentId(segment.unwrap());
        let page = PageId { segment, index: 7 };
        assert_eq!(engine.forget(segment..=segment), [(page, Token(segment.0))]);
        assert!(engine.page(page).is_none() && engine.home(page).is_none());
    }

    #[test]
    fn forgotten_segment_reads_as_zeros() {
        let mut engine = Engine::for_test(&[0]);
        engine.handle(Nanos(1), fault(1, 1));
        engine.forget(SegmentId(0)..=SegmentId(u64::MAX));
        let effects = engine.handle(Nanos(2), fault(1, 2));
        let zeroed = |e: &Effect| matches!(e, Effect::Zero { .. });
        assert!(effects.as_slice().iter().any(zeroed), "{effects:?}");
    }
}
