//! In-memory Raft storage: log entries, hard state and the latest snapshot.
//!
//! Nothing needs to be persistent. A restarted node has a new [`NodeId`], so it cannot contradict the votes
//! or acks of its previous incarnation.
//!
//! [`NodeId`]: crate::NodeId

use std::cell::Cell;
use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};

#[derive(Debug)]
pub(super) struct Log {
    hard: HardState,
    /// Index and term of the entry that precedes `entries`.
    base: (u64, u64),
    entries: VecDeque<Entry>,
    conf: ConfState,
    snapshot: Snapshot,
    /// The node for which raft-rs requested a newer snapshot than the stored one.
    wanted: Cell<Option<u64>>,
}

impl Log {
    /// Creates the log of a joining node, which waits for a snapshot.
    pub(super) fn empty() -> Self {
        Self {
            hard: HardState::default(),
            base: (0, 0),
            entries: VecDeque::new(),
            conf: ConfState::default(),
            snapshot: Snapshot::default(),
            wanted: Cell::new(None),
        }
    }

    /// Creates a log that starts from `snapshot`.
    pub(super) fn from_snapshot(snapshot: Snapshot) -> Self {
        let mut log = Self::empty();
        let index = snapshot.get_metadata().index;
        let term = snapshot.get_metadata().term;
        log.hard.term = term;
        log.hard.commit = index;
        log.install(snapshot);
        log
    }

    /// Replaces the whole log with a snapshot from the leader.
    pub(super) fn install(&mut self, snapshot: Snapshot) {
        let meta = snapshot.get_metadata();
        self.base = (meta.index, meta.term);
        self.entries.clear();
        self.conf = meta.get_conf_state().clone();
        self.hard.commit = self.hard.commit.max(meta.index);
        self.snapshot = snapshot;
    }

    pub(super) fn set_hard_state(&mut self, hard: HardState) {
        self.hard = hard;
    }

    pub(super) fn set_commit(&mut self, commit: u64) {
        self.hard.commit = commit;
    }

    pub(super) fn set_conf(&mut self, conf: ConfState) {
        self.conf = conf;
    }

    pub(super) fn conf(&self) -> &ConfState {
        &self.conf
    }

    /// Appends entries, first truncating any conflicting (and therefore uncommitted) suffix.
    pub(super) fn append(&mut self, new: Vec<Entry>) {
        let Some(first) = new.first() else { return };
        let keep = first.index.saturating_sub(self.base.0 + 1);
        self.entries.truncate(usize::try_from(keep).unwrap_or(usize::MAX));
        self.entries.extend(new);
    }

    /// Stores a snapshot of the state at `index`, for members that need compacted entries.
    pub(super) fn set_snapshot(&mut self, index: u64, data: Vec<u8>) {
        let Ok(term) = self.term(index) else { return };
        let mut snapshot = Snapshot { data: data.into(), ..Snapshot::default() };
        snapshot.mut_metadata().index = index;
        snapshot.mut_metadata().term = term;
        snapshot.mut_metadata().set_conf_state(self.conf.clone());
        self.snapshot = snapshot;
        self.wanted.set(None);
    }

    /// Discards entries up to `index`, which must be applied. If that outdates the snapshot, the next member
    /// that needs one causes a new one to be taken.
    pub(super) fn compact(&mut self, index: u64) {
        debug_assert!(index <= self.hard.commit);
        while let Some(first) = self.entries.front().filter(|e| e.index <= index) {
            self.base = (first.index, first.term);
            self.entries.pop_front();
        }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the index of the last compacted entry.
    pub(super) fn base(&self) -> u64 {
        self.base.0
    }

    pub(super) fn snapshot_bytes(&self) -> usize {
        self.snapshot.data.len()
    }

    pub(super) fn snapshot_wanted(&self) -> Option<u64> {
        self.wanted.get()
    }

    fn last(&self) -> u64 {
        self.base.0 + self.entries.len() as u64
    }

    /// Converts a log index to a position in `entries`.
    fn position(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.base.0 + 1)?).ok()
    }
}

impl Storage for Log {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState { hard_state: self.hard.clone(), conf_state: self.conf.clone() })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let Some(start) = self.position(low) else { return Err(Error::Store(StorageError::Compacted)) };
        if high > self.last() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let count = usize::try_from(high.saturating_sub(low)).unwrap_or(usize::MAX);
        let mut found: Vec<Entry> = self.entries.iter().skip(start).take(count).cloned().collect();
        raft::util::limit_size(&mut found, max_size.into());
        Ok(found)
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.base.0 {
            return Ok(self.base.1);
        }
        let Some(position) = self.position(index) else { return Err(Error::Store(StorageError::Compacted)) };
        match self.entries.get(position) {
            Some(entry) => Ok(entry.term),
            None => Err(Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.base.0 + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last())
    }

    /// Returns the stored snapshot if it is recent enough and its configuration includes `to`.
    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        let meta = self.snapshot.get_metadata();
        let conf = meta.get_conf_state();
        let includes_target =
            [&conf.voters, &conf.learners, &conf.voters_outgoing].iter().any(|ids| ids.contains(&to));
        if includes_target && meta.index >= request_index && meta.index >= self.base.0 {
            return Ok(self.snapshot.clone());
        }
        self.wanted.set(Some(to));
        Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}
