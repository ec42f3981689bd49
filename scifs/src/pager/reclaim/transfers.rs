//! Tracks the evictions in flight, and the members that ignore them.

use rustc_hash::FxHashMap;
use scios::Nanos;

use crate::coherence::MemberNo;
use crate::pager::file::Run;
use crate::pager::limits::{EVICTION_TIMEOUT, REFUSAL_RETENTION};

#[derive(Default)]
pub(super) struct Transfers {
    in_flight: Vec<Transfer>,
    /// When each member last ignored an eviction. A full member does so, and announces it only later.
    refusals: FxHashMap<MemberNo, Nanos>,
    /// The number of evictions so far.
    count: usize,
}

struct Transfer {
    run: Run,
    /// `None` for redundant copies, which are only dropped.
    to: Option<MemberNo>,
    started: Nanos,
}

impl Transfers {
    pub(super) fn begin(&mut self, run: Run, to: Option<MemberNo>) {
        self.count += 1;
        self.in_flight.push(Transfer { run, to, started: Nanos::monotonic() });
    }

    /// Forgets the transfers that have completed or timed out. Returns the pages of the others.
    pub(super) fn poll(&mut self, mut remaining: impl FnMut(Run) -> usize) -> usize {
        let now = Nanos::monotonic();
        self.refusals.retain(|_, at| now.since(*at) < REFUSAL_RETENTION);
        let mut pages = 0;
        for transfer in std::mem::take(&mut self.in_flight) {
            let left = remaining(transfer.run);
            if left == 0 {
                continue;
            }
            if now.since(transfer.started) <= EVICTION_TIMEOUT {
                pages += left;
                self.in_flight.push(transfer);
            } else if let Some(member) = transfer.to {
                self.refusals.insert(member, now);
            }
        }
        pages
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns the members that have not yet taken the pages that were recently offered to them.
    pub(super) fn awaited_members(&self) -> impl Iterator<Item = MemberNo> {
        self.in_flight.iter().filter_map(|transfer| transfer.to).chain(self.refusals.keys().copied())
    }

    pub(super) fn has_refused(&self, member: MemberNo) -> bool {
        self.refusals.contains_key(&member)
    }
}
