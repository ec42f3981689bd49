//! Reads the pages of a cut from the members. No page changes its holders.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use scifs_control::reports::checkpoint::CutError;
use scios::limits::PAGE_BYTES;

use super::limits::{READ_PAGES_MAX, READS_IN_FLIGHT, RENEW_INTERVAL};
use super::members::{Call, Members};
use super::wire::{Outcome, Step};
use crate::checkpoint::source::{Batch, Inode, PageStream};

pub(super) struct Stream {
    /// Dropped as soon as the cut is complete or has failed, and replaced by that result.
    members: Result<Members, Result<(), CutError>>,
    /// Each member and the number of its pages that have not been requested. The members take turns.
    unrequested: VecDeque<(usize, u64)>,
    in_flight: VecDeque<Call>,
    /// The result of the last read, and the inode, first page and bytes of its remaining batches.
    data: Vec<u8>,
    batches: VecDeque<(Inode, u32, Range<usize>)>,
    renewed: Instant,
}

impl Stream {
    pub(super) fn new(members: Members, pages: Vec<(usize, u64)>) -> Self {
        Self {
            members: Ok(members),
            unrequested: pages.into(),
            in_flight: VecDeque::new(),
            data: Vec::new(),
            batches: VecDeque::new(),
            renewed: Instant::now(),
        }
    }

    /// Completes the next read, and returns false if there is none.
    fn read(&mut self) -> Result<bool, CutError> {
        let members = match &self.members {
            Ok(members) => members,
            Err(result) => return result.clone().map(|()| false),
        };
        while self.in_flight.len() < READS_IN_FLIGHT
            && let Some((member, left)) = self.unrequested.pop_front()
        {
            if left > 0 {
                let pages = left.min(READ_PAGES_MAX.into());
                self.in_flight.push_back(members.start(member, Step::Read(pages as u8)));
                self.unrequested.push_back((member, left - pages));
            }
        }
        let Some(call) = self.in_flight.pop_front() else { return Ok(false) };
        let incomplete = || CutError::Interrupted("a member has sent incomplete pages".into());
        let Outcome::Read(pages) = members.finish(call, &mut self.data).map_err(|failure| failure.error)?
        else {
            return Err(incomplete());
        };
        let mut end = 0;
        for (extent, mask) in pages {
            for run in mask.runs() {
                let bytes = end..end + run.len() * PAGE_BYTES;
                end = bytes.end;
                self.batches.push_back((extent.inode, extent.first_page() + run.start, bytes));
            }
        }
        (end == self.data.len()).then_some(true).ok_or_else(incomplete)
    }
}

impl PageStream for Stream {
    fn next(&mut self) -> Result<Option<Batch<'_>>, CutError> {
        if let Ok(members) = &self.members
            && self.renewed.elapsed() > RENEW_INTERVAL
        {
            members.renew();
            self.renewed = Instant::now();
        }
        if self.batches.is_empty() {
            let result = self.read();
            if result != Ok(true) {
                self.batches.clear();
                self.members = Err(result.clone().map(drop));
                result?;
            }
        }
        let batch = |(inode, first_page, bytes)| Batch { inode, first_page, data: &self.data[bytes] };
        Ok(self.batches.pop_front().map(batch))
    }
}
