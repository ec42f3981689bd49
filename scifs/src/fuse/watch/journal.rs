//! The most recent changes of the namespace, in the order of their revisions.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::fuse::limits::JOURNAL_BYTES_MAX;
use crate::namespace::Change;

#[derive(Debug, Default)]
pub(super) struct Journal {
    changes: VecDeque<Arc<Change>>,
    /// The revision of the last change.
    newest: u64,
    bytes: usize,
}

impl Journal {
    /// Adds the changes that lead up to `revision`. Discards the earlier ones if some are missing in between.
    pub(super) fn append(&mut self, revision: u64, changes: &[Arc<Change>]) {
        let numbered = || changes.iter().filter(|change| change.has_revision());
        if self.newest.checked_add(numbered().count() as u64) != Some(revision) {
            *self = Self::default();
        }
        self.newest = revision;
        for change in numbered() {
            self.bytes += change.heap_bytes();
            self.changes.push_back(Arc::clone(change));
        }
        while self.bytes > JOURNAL_BYTES_MAX
            && let Some(oldest) = self.changes.pop_front()
        {
            self.bytes -= oldest.heap_bytes();
        }
    }

    /// Returns the revisions after which every change is known.
    pub(super) fn span(&self) -> RangeInclusive<u64> {
        self.newest.saturating_sub(self.changes.len() as u64)..=self.newest
    }

    /// Iterates over the changes after a revision, unless it is outside the span.
    pub(super) fn after(&self, revision: u64) -> Option<impl Iterator<Item = &Arc<Change>>> {
        let span = self.span();
        span.contains(&revision).then(|| self.changes.range((revision - span.start()) as usize..))
    }
}
