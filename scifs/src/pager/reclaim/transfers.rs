//! Tracks the evictions in flight, and the members that ignore them.

use std::time::Instant;

use rustc_hash::FxHashMap;

use crate::coherence::MemberNo;
use crate::pager::file::Run;
use crate::pager::limits::{EVICTION_TIMEOUT, REFUSAL_RETENTION};

#[derive(Default)]
pub(super) struct Transfers {
    in_flight: Vec<Transfer>,
    /// When each member last ignored an eviction. A full member does so, and announces it only later.
    refusals: FxHashMap<MemberNo, Instant>,
    /// The number of evictions so far.
    pub(super) count: usize,
}

struct Transfer {
    run: Run,
    /// `None` for redundant copies, which are only dropped.
    to: Option<MemberNo>,
    started: Instant,
}

impl Transfers {
    pub(super) fn begin(&mut self, run: Run, to: Option<MemberNo>) {
        self.count += 1;
        self.in_flight.push(Transfer { run, to, started: Instant::now() });
    }

    /// Forgets the transfers that have completed or timed out. Returns the pages of the others.
    pub(super) fn poll(&mut self, mut remaining: impl FnMut(Run) -> usize) -> usize {
        let (now, mut pages) = (Instant::now(), 0);
        self.refusals.retain(|_, at| now - *at < REFUSAL_RETENTION);
        self.in_flight.retain(|transfer| match remaining(transfer.run) {
            0 => false,
            _ if now - transfer.started > EVICTION_TIMEOUT => {
                self.refusals.extend(transfer.to.map(|member| (member, now)));
                false
            }
            left => {
                pages += left;
                true
            }
        });
        pages
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(super) fn has_refused(&self, member: MemberNo) -> bool {
        self.refusals.contains_key(&member)
    }
}
