//! Records the pages that are being revoked from the page cache or from processes.
//!
//! A revocation runs with the shard unlocked. Its thread *claims* the page first, so that only one thread
//! revokes a page from a mapper at a time. Otherwise the first to finish would let the mapper have the page
//! again, the second would report it as released, and later stores would be lost.

use std::collections::hash_map::Entry;

use rustc_hash::FxHashMap;

use crate::coherence::{MapperId, PageId};
use crate::pager::file::Run;

#[derive(Default)]
pub(crate) struct Revocations {
    claims: FxHashMap<(PageId, MapperId), RevocationClaim>,
    /// How many of the claims concern the page cache.
    invalidations: usize,
}

#[derive(Default)]
struct RevocationClaim {
    /// The kernel has read the page again, possibly after it was invalidated. Unlike a fault of a process
    /// during its revocation, a READ must be answered, because the invalidation may be waiting for it.
    was_reread: bool,
}

impl Revocations {
    /// Makes the caller responsible for revoking a page. Returns false if another thread already is.
    pub(crate) fn claim(&mut self, page: PageId, mapper: MapperId) -> bool {
        let Entry::Vacant(entry) = self.claims.entry((page, mapper)) else { return false };
        entry.insert(RevocationClaim::default());
        if mapper == MapperId::FILE {
            self.invalidations += 1;
        }
        true
    }

    /// Ends the claims on a run.
    pub(super) fn finish(&mut self, run: Run, mapper: MapperId) {
        for page in run.iter() {
            if self.claims.remove(&(page, mapper)).is_some() && mapper == MapperId::FILE {
                self.invalidations -= 1;
            }
        }
    }

    pub(crate) fn is_invalidating(&self, page: PageId) -> bool {
        self.claims.contains_key(&(page, MapperId::FILE))
    }

    pub(super) fn is_unmapping(&self, page: PageId) -> bool {
        self.claims.contains_key(&(page, MapperId::VM))
    }

    pub(super) fn is_invalidating_any(&self) -> bool {
        self.invalidations > 0
    }

    pub(super) fn is_unmapping_any(&self) -> bool {
        self.claims.len() > self.invalidations
    }

    /// Records that the kernel has read a page into its cache.
    pub(super) fn on_kernel_read(&mut self, page: PageId) {
        if let Some(claim) = self.claims.get_mut(&(page, MapperId::FILE)) {
            claim.was_reread = true;
        }
    }

    /// Returns whether the kernel has read any page of a run since its claim or the previous call.
    pub(super) fn take_reread(&mut self, run: Run) -> bool {
        let mut was_reread = false;
        for page in run.iter() {
            if let Some(claim) = self.claims.get_mut(&(page, MapperId::FILE)) {
                was_reread |= std::mem::take(&mut claim.was_reread);
            }
        }
        was_reread
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::SegmentId;

    #[test]
    fn claims_on_the_two_mappers_of_a_page_are_independent() {
        let page = PageId { segment: SegmentId(1), index: 3 };
        let mut revocations = Revocations::default();
        assert!(revocations.claim(page, MapperId::VM) && !revocations.claim(page, MapperId::VM));
        revocations.on_kernel_read(page);
        assert!(revocations.is_unmapping_any() && !revocations.is_invalidating_any());

        assert!(revocations.claim(page, MapperId::FILE));
        assert!(!revocations.take_reread(Run::single(page)), "the read preceded the claim");
        revocations.on_kernel_read(page);
        revocations.finish(Run::single(page), MapperId::VM);
        assert!(revocations.is_invalidating(page) && !revocations.is_unmapping_any());
        assert!(revocations.take_reread(Run::single(page)) && !revocations.take_reread(Run::single(page)));

        revocations.finish(Run::single(page), MapperId::FILE);
        assert!(!revocations.is_invalidating_any());
    }
}
