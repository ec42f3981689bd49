//! Distributes each member's free memory and load.
//!
//! Members report with every lease renewal, and the leader piggybacks a bounded number of updates on each
//! grant. This is soft state for status output and placement: it may be stale, so correctness must not depend
//! on it.

use std::collections::BTreeMap;

use crate::NodeId;
use crate::cluster::message::{Announcement, Cursor};
use crate::limits::ANNOUNCEMENTS_PER_REPLY_MAX;

#[derive(Debug, Default)]
pub(crate) struct Announcements {
    term: u64,
    last_version: u64,
    by_member: BTreeMap<NodeId, (u64, Announcement)>,
    by_version: BTreeMap<u64, NodeId>,
}

impl Announcements {
    /// Starts a term as leader. Versions are local to a leader, so cursors from other terms restart at zero.
    pub(crate) fn start_term(&mut self, term: u64) {
        self.term = term;
    }

    pub(super) fn update(&mut self, announcement: Announcement) {
        if let Some((version, known)) = self.by_member.get(&announcement.member) {
            if *known == announcement {
                return;
            }
            self.by_version.remove(version);
        }
        self.last_version += 1;
        self.by_version.insert(self.last_version, announcement.member);
        self.by_member.insert(announcement.member, (self.last_version, announcement));
    }

    pub(crate) fn remove(&mut self, member: NodeId) {
        if let Some((version, _)) = self.by_member.remove(&member) {
            self.by_version.remove(&version);
        }
    }

    /// Returns the next cursor and one batch of the updates after `cursor`, oldest first.
    pub(super) fn since(&self, cursor: Cursor) -> (Cursor, Vec<Announcement>) {
        let mut version = if cursor.term == self.term { cursor.version } else { 0 };
        let updates = self.by_version.range(version.saturating_add(1)..);
        let mut batch = Vec::new();
        for (next, member) in updates.take(ANNOUNCEMENTS_PER_REPLY_MAX) {
            version = *next;
            batch.extend(self.get(*member));
        }
        (Cursor { term: self.term, version }, batch)
    }

    pub(crate) fn get(&self, member: NodeId) -> Option<Announcement> {
        self.by_member.get(&member).map(|(_, announcement)| *announcement)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announcement(n: u64) -> Announcement {
        Announcement { member: NodeId::new(n).unwrap(), free: n, load: 0, spill: Default::default() }
    }

    #[test]
    fn all_updates_are_delivered_in_bounded_batches() {
        let mut all = Announcements::default();
        all.start_term(3);
        for n in 1..=100 {
            all.update(announcement(n));
        }
        let mut cursor = Cursor::default();
        let mut received = Vec::new();
        loop {
            let (next, batch) = all.since(cursor);
            assert!(batch.len() <= ANNOUNCEMENTS_PER_REPLY_MAX);
            if batch.is_empty() {
                break;
            }
            received.extend(batch);
            cursor = next;
        }
        assert_eq!(received.len(), 100);
        all.update(announcement(7));
        assert!(all.since(cursor).1.is_empty(), "an unchanged announcement was resent");
        all.update(Announcement { load: 5, ..announcement(7) });
        assert_eq!(all.since(cursor).1.len(), 1);
    }
}
