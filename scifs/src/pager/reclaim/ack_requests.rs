//! Limits how often reclaim asks new owners to stop delaying their acks.
//!
//! Every pass meets the same pages in transfer. If it asked for each of them, a slow member would fall ever
//! further behind. One request flushes the acks of all earlier grants, and without any an ack leaves with the
//! next tick.

use rustc_hash::FxHashSet;
use scios::Nanos;

use crate::coherence::{MemberNo, PageId};
use crate::pager::limits::ACK_REQUEST_RETENTION;

#[derive(Default)]
pub(super) struct AckRequests {
    covered: FxHashSet<PageId>,
    cleared_at: Option<Nanos>,
    /// The page that would continue the run of this pass's latest request.
    next: Option<(MemberNo, PageId)>,
}

impl AckRequests {
    pub(super) fn begin_pass(&mut self, now: Nanos) {
        self.next = None;
        if self.cleared_at.is_none_or(|at| now.since(at) >= ACK_REQUEST_RETENTION) {
            self.covered = FxHashSet::default();
            self.cleared_at = Some(now);
        }
    }

    /// Records that reclaim is waiting for the ack of a page, and returns whether to send a request.
    pub(super) fn should_ask(&mut self, owner: MemberNo, page: PageId) -> bool {
        if !self.covered.insert(page) {
            return false;
        }
        let continues_run = self.next == Some((owner, page));
        self.next = page.offset_in_extent(1).map(|next| (owner, next));
        !continues_run
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::SegmentId;

    #[test]
    fn a_run_in_transfer_causes_one_request_however_many_passes_meet_it() {
        let start = Nanos::monotonic();
        let mut requests = AckRequests::default();
        let mut pass = |now, pages| {
            requests.begin_pass(now);
            let pages = (0..pages).map(|index| PageId { segment: SegmentId(1), index });
            pages.filter(|page| requests.should_ask(MemberNo(1), *page)).count()
        };
        assert_eq!([pass(start, 64), pass(start, 64), pass(start, 128)], [1, 0, 1]);
        assert_eq!(pass(start + ACK_REQUEST_RETENTION, 128), 1);
    }
}
