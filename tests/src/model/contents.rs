//! The contents of a modelled page.

use std::fmt;

use scifs::coherence::{Diff, LINE_BYTES};

/// The value of a page's counter: the number of atomic writes to it so far.
pub type Value = u32;

/// A counter, which also serves as a lock word, followed by [`Self::BYTES`] bytes for plain loads and stores.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Contents(u64);

impl Contents {
    pub const BYTES: u8 = 4;

    pub fn counter(self) -> Value {
        self.0 as Value
    }

    pub(super) fn with_counter(self, value: Value) -> Self {
        Self(self.0 >> Value::BITS << Value::BITS | u64::from(value))
    }

    pub fn byte(self, at: u8) -> u8 {
        self.0.to_le_bytes()[size_of::<Value>() + usize::from(at)]
    }

    pub(super) fn store(&mut self, at: u8, value: u8) {
        let mut bytes = self.0.to_le_bytes();
        bytes[size_of::<Value>() + usize::from(at)] = value;
        self.0 = u64::from_le_bytes(bytes);
    }

    /// Returns the changes from this twin to `frame`, and updates the twin.
    pub(super) fn take_diff(&mut self, frame: Self) -> Option<Diff> {
        self.as_line(|twin| Diff::take(twin, &frame.line()))
    }

    pub(super) fn patch(&mut self, diff: &Diff) {
        self.as_line(|line| diff.apply(line));
    }

    fn line(self) -> [u8; LINE_BYTES] {
        let mut line = [0; LINE_BYTES];
        line[..size_of::<Self>()].copy_from_slice(&self.0.to_le_bytes());
        line
    }

    fn as_line<T>(&mut self, change: impl FnOnce(&mut [u8]) -> T) -> T {
        let mut line = self.line();
        let result = change(&mut line);
        self.0 = u64::from_le_bytes(line.as_chunks().0[0]);
        result
    }
}

impl fmt::Debug for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:?}", self.counter(), &self.0.to_le_bytes()[size_of::<Value>()..])
    }
}
