//! Decides which results a read may return. A failed operation may take effect, in whole or in part, at any
//! time until the fault has healed.
//!
//! In a replicated file, an outage may undo the writes that were not synced. That must be invisible through
//! the descriptors that were open before.

use std::ops::Range;

use super::Result;
use super::client::{Stamp, WORD_BYTES};

/// The end time of a write that is in progress or has failed.
const OPEN: u64 = u64::MAX;

/// Counts the beginnings and ends of outages, and is therefore odd during one.
pub(super) type Phase = usize;

pub(super) fn is_outage(phase: Phase) -> bool {
    phase % 2 == 1
}

/// What is known about one word.
#[derive(Clone, Copy, Default)]
pub(super) struct Word {
    /// The newest write that has taken effect, and the last phase in which it was made or read.
    newest: (Stamp, Phase),
    synced: Stamp,
}

impl Word {
    /// Returns the write that a descriptor must see, given the phase in which its open returned.
    fn required(self, opened: Phase) -> Stamp {
        let (newest, phase) = self.newest;
        if opened < phase || opened == phase && !is_outage(phase) { newest } else { self.synced }
    }
}

struct Write {
    start: u64,
    end: u64,
    writer: String,
}

/// The history of a range of words that clients access concurrently, in logical time.
///
/// A value is stale if its write ended before the start of another write that had been acknowledged or
/// observed when the read began. Overlapping writes may take effect in either order.
pub(super) struct History {
    first: usize,
    clock: u64,
    /// Indexed by stamp, and therefore ordered by start time.
    writes: Vec<Write>,
    words: Vec<Word>,
}

impl History {
    pub(super) fn new(words: Range<usize>) -> Self {
        let writes = vec![Write { start: 0, end: 0, writer: "zeros".into() }];
        Self { first: words.start, clock: 0, writes, words: vec![Word::default(); words.len()] }
    }

    pub(super) fn begin_write(&mut self, writer: String) -> Stamp {
        self.clock += 1;
        self.writes.push(Write { start: self.clock, end: OPEN, writer });
        (self.writes.len() - 1) as Stamp
    }

    /// Records the success of a write that began in `phase`.
    pub(super) fn ack_write(&mut self, words: Range<usize>, stamp: Stamp, phase: Phase) {
        self.writes[stamp as usize].end = self.clock;
        for word in self.words(words).iter_mut() {
            word.newest = word.newest.max((stamp, phase));
        }
    }

    /// Begins a read or sync. Returns the `before` argument of `check_read` or `ack_sync`.
    pub(super) fn snapshot(&mut self, words: Range<usize>) -> Vec<Word> {
        self.words(words).to_vec()
    }

    /// Records the success of a sync of all words, through a descriptor from the phase `opened`.
    pub(super) fn ack_sync(&mut self, before: &[Word], opened: Phase) {
        for (word, before) in self.words.iter_mut().zip(before) {
            word.synced = word.synced.max(before.required(opened));
        }
    }

    /// Checks a read that began in `phase`, through a descriptor from the phase `opened`.
    pub(super) fn check_read(
        &mut self,
        words: Range<usize>,
        before: &[Word],
        found: &[Stamp],
        (opened, phase): (Phase, Phase),
    ) -> Result {
        for (at, (before, &found)) in words.zip(before.iter().zip(found)) {
            let expected = before.required(opened);
            let required = &self.writes[expected as usize];
            let seen = self.writes.get(found as usize).ok_or("read data that was never written")?;
            if seen.end < required.start {
                let byte = at * WORD_BYTES;
                let old = &seen.writer;
                let new = &required.writer;
                let kind = if expected == before.synced { "synced" } else { "unsynced" };
                let message =
                    format!("stale byte {byte}: found write {found} [{old}] after {kind} {expected} [{new}]");
                return Err(message.into());
            }
            let newest = &mut self.words[at - self.first].newest;
            *newest = (found, phase).max(*newest);
        }
        Ok(())
    }

    /// Ends the failed writes. No operation may be in progress.
    pub(super) fn on_healed(&mut self) {
        for write in self.writes.iter_mut() {
            write.end = write.end.min(self.clock);
        }
    }

    fn words(&mut self, words: Range<usize>) -> &mut [Word] {
        &mut self.words[words.start - self.first..words.end - self.first]
    }
}

/// The contents of a file that one client at a time appends to or truncates.
#[derive(Default)]
pub(super) struct Log {
    contents: Vec<Stamp>,
    /// The result that a failed operation would have had. No other change is attempted until it is resolved.
    attempted: Option<Vec<Stamp>>,
}

impl Log {
    /// Returns the size in words, unless it is indeterminate.
    pub(super) fn size(&self) -> Option<usize> {
        self.attempted.is_none().then_some(self.contents.len())
    }

    /// Records a change of size that fills any new words with `stamp`.
    pub(super) fn resize(&mut self, words: usize, stamp: Stamp, acked: bool) {
        let contents = if acked { &mut self.contents } else { self.attempted.insert(self.contents.clone()) };
        contents.resize(words, stamp);
    }

    /// Checks the contents. With `may_roll_back`, a failed extension may have added any data.
    pub(super) fn check_read(&self, found: &[Stamp], may_roll_back: bool) -> Result {
        let old = &self.contents;
        let new = self.attempted.as_ref().unwrap_or(&self.contents);
        if !(old.len().min(new.len())..=old.len().max(new.len())).contains(&found.len()) {
            let found = found.len() * WORD_BYTES;
            let expected = old.len() * WORD_BYTES;
            return Err(format!("the size is {found} bytes instead of {expected}").into());
        }
        let is_valid = |at: usize| {
            old.get(at).map_or(may_roll_back, |old| *old == found[at]) || new.get(at) == Some(&found[at])
        };
        let Some(at) = (0..found.len()).find(|at| !is_valid(*at)) else { return Ok(()) };
        let byte = at * WORD_BYTES;
        let expected = old.get(at).unwrap_or_else(|| &new[at]);
        Err(format!("wrong byte {byte}: found write {} instead of {expected} (0 is zeros)", found[at]).into())
    }

    /// Adopts the checked result of a read after healing.
    pub(super) fn on_healed(&mut self, contents: Vec<Stamp>) {
        *self = Self { contents, attempted: None };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::client::HOLE;

    fn may_read(history: &mut History, stamp: Stamp) -> bool {
        may_read_in(history, stamp, (0, 0))
    }

    fn may_read_in(history: &mut History, stamp: Stamp, phases: (Phase, Phase)) -> bool {
        let before = history.snapshot(8..9);
        history.check_read(8..9, &before, &[stamp], phases).is_ok()
    }

    fn write(history: &mut History) -> Stamp {
        let stamp = history.begin_write(String::new());
        history.ack_write(8..9, stamp, 0);
        stamp
    }

    #[test]
    fn acknowledged_write_makes_earlier_values_stale() {
        let history = &mut History::new(8..9);
        assert!(may_read(history, HOLE));
        let old = write(history);
        let new = write(history);
        assert_eq!(
            [HOLE, old, new, new + 1].map(|stamp| may_read(history, stamp)),
            [false, false, true, false]
        );
    }

    #[test]
    fn failed_write_may_take_effect_until_healing_but_is_never_undone() {
        let history = &mut History::new(8..9);
        let old = write(history);
        let failed = history.begin_write(String::new());
        assert_eq!([old, failed, old].map(|stamp| may_read(history, stamp)), [true, true, false]);
        write(history);
        assert!(may_read(history, failed));
        history.on_healed();
        write(history);
        assert!(!may_read(history, failed));
    }

    #[test]
    fn only_a_later_open_may_see_a_rollback_and_only_of_unsynced_writes() {
        let history = &mut History::new(8..9);
        let synced = write(history);
        let before = history.snapshot(8..9);
        let unsynced = write(history);
        history.ack_sync(&before, 0);
        assert_eq!([HOLE, synced].map(|stamp| may_read_in(history, stamp, (1, 1))), [false, true]);
        assert!(!may_read_in(history, synced, (0, 2)), "a silent rollback");
        assert_eq!([unsynced, synced].map(|stamp| may_read_in(history, stamp, (2, 2))), [true, false]);
    }

    #[test]
    fn log_accepts_only_acknowledged_or_attempted_contents() {
        let mut log = Log::default();
        log.resize(2, 7, true);
        log.resize(3, 8, false);
        let reads: [&[Stamp]; 5] = [&[7, 7], &[7, 7, 8], &[7], &[7, HOLE], &[7, 7, HOLE]];
        assert_eq!(
            reads.map(|found| log.check_read(found, false).is_ok()),
            [true, true, false, false, false]
        );
    }
}
