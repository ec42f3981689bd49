//! Tracks the messages that transactions will send once they have committed.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use rustix::io::Errno;
use scifs_abi::messages::PROMISES_MAX;

use crate::sync::messages::Place;

/// The open promises, by handle of the control file and number.
#[derive(Default)]
pub(crate) struct Promises(Mutex<FxHashMap<u64, BTreeMap<u32, Place>>>);

impl Promises {
    /// Records a promise, and returns its number.
    pub(crate) fn add(&self, fh: u64, place: Place) -> Result<u32, Errno> {
        let mut handles = self.0.lock();
        let open = handles.entry(fh).or_default();
        let number =
            (1..=PROMISES_MAX as u32).find(|number| !open.contains_key(number)).ok_or(Errno::TOOBIG)?;
        open.insert(number, place);
        Ok(number)
    }

    pub(crate) fn remove(&self, fh: u64, number: u32) -> Option<Place> {
        self.0.lock().get_mut(&fh)?.remove(&number)
    }

    pub(crate) fn places(&self, fh: u64) -> Vec<Place> {
        self.0.lock().get(&fh).map(|open| open.values().copied().collect()).unwrap_or_default()
    }

    pub(crate) fn remove_all(&self, fh: u64) -> Vec<Place> {
        self.0.lock().remove(&fh).unwrap_or_default().into_values().collect()
    }
}
