//! Decides which results a read may return. A failed operation may take effect, in whole or in part, at any
//! time until the fault has healed.

use std::ops::Range;

use super::Result;
use super::client::{HOLE, Stamp, WORD_BYTES};

/// The end time of a write that is in progress or has failed.
const OPEN: u64 = u64::MAX;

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
    /// For each word, the newest write that is known to have taken effect.
    newest: Vec<Stamp>,
}

impl History {
    pub(super) fn new(words: Range<usize>) -> Self {
        let writes = vec![Write { start: 0, end: 0, writer: "zeros".into() }];
        Self { first: words.start, clock: 0, writes, newest: vec![HOLE; words.len()] }
    }

    pub(super) fn begin_write(&mut self, writer: String) -> Stamp {
        self.clock += 1;
        self.writes.push(Write { start: self.clock, end: OPEN, writer });
        (self.writes.len() - 1) as Stamp
    }

    pub(super) fn ack_write(&mut self, words: Range<usize>, stamp: Stamp) {
        self.writes[stamp as usize].end = self.clock;
        self.newest(words).iter_mut().for_each(|newest| *newest = stamp.max(*newest));
    }

    /// Returns the `expected` argument of `check_read`.
    pub(super) fn begin_read(&mut self, words: Range<usize>) -> Vec<Stamp> {
        self.newest(words).to_vec()
    }

    pub(super) fn check_read(&mut self, words: Range<usize>, expected: &[Stamp], found: &[Stamp]) -> Result {
        for (at, (&expected, &found)) in words.zip(expected.iter().zip(found)) {
            let required = &self.writes[expected as usize];
            let seen = self.writes.get(found as usize).ok_or("read data that was never written")?;
            if seen.end < required.start {
                let (byte, old, new) = (at * WORD_BYTES, &seen.writer, &required.writer);
                let message =
                    format!("stale byte {byte}: found write {found} [{old}] after {expected} [{new}]");
                return Err(message.into());
            }
            let newest = &mut self.newest[at - self.first];
            *newest = found.max(*newest);
        }
        Ok(())
    }

    /// Ends the failed writes. No operation may be in progress.
    pub(super) fn on_healed(&mut self) {
        self.writes.iter_mut().for_each(|write| write.end = write.end.min(self.clock));
    }

    fn newest(&mut self, words: Range<usize>) -> &mut [Stamp] {
        &mut self.newest[words.start - self.first..words.end - self.first]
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

    pub(super) fn check_read(&self, found: &[Stamp]) -> Result {
        let (old, new) = (&self.contents, self.attempted.as_ref().unwrap_or(&self.contents));
        if !(old.len().min(new.len())..=old.len().max(new.len())).contains(&found.len()) {
            let (found, expected) = (found.len() * WORD_BYTES, old.len() * WORD_BYTES);
            return Err(format!("the size is {found} bytes instead of {expected}").into());
        }
        // A truncation zeroes the tail of the last page before it changes the size.
        let is_valid =
            |at: usize| old.get(at) == Some(&found[at]) || *new.get(at).unwrap_or(&HOLE) == found[at];
        let Some(at) = (0..found.len()).find(|at| !is_valid(*at)) else { return Ok(()) };
        let (byte, expected) = (at * WORD_BYTES, old.get(at).unwrap_or_else(|| &new[at]));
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

    fn may_read(history: &mut History, stamp: Stamp) -> bool {
        let expected = history.begin_read(8..9);
        history.check_read(8..9, &expected, &[stamp]).is_ok()
    }

    fn write(history: &mut History) -> Stamp {
        let stamp = history.begin_write(String::new());
        history.ack_write(8..9, stamp);
        stamp
    }

    #[test]
    fn acknowledged_write_makes_earlier_values_stale() {
        let history = &mut History::new(8..9);
        assert!(may_read(history, HOLE));
        let (old, new) = (write(history), write(history));
        assert_eq!(
            [HOLE, old, new, new + 1].map(|stamp| may_read(history, stamp)),
            [false, false, true, false]
        );
    }

    #[test]
    fn failed_write_may_take_effect_until_healing_but_is_never_undone() {
        let history = &mut History::new(8..9);
        let (old, failed) = (write(history), history.begin_write(String::new()));
        assert_eq!([old, failed, old].map(|stamp| may_read(history, stamp)), [true, true, false]);
        write(history);
        assert!(may_read(history, failed));
        history.on_healed();
        write(history);
        assert!(!may_read(history, failed));
    }

    #[test]
    fn log_accepts_only_acknowledged_or_attempted_contents() {
        let mut log = Log::default();
        log.resize(2, 7, true);
        log.resize(3, 8, false);
        let reads: [&[Stamp]; 5] = [&[7, 7], &[7, 7, 8], &[7], &[7, HOLE], &[7, 7, HOLE]];
        assert_eq!(reads.map(|found| log.check_read(found).is_ok()), [true, true, false, false, false]);
    }
}
