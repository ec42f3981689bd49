//! The pages that the kernel accesses at a time when it cannot fail, and that therefore stay mapped.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use scifs_spread_abi::PAGE_BYTES;

use crate::lock;

/// The number of pins of each address, by whether the kernel writes there. It changes only under the pager's
/// lock.
static PINS: Mutex<BTreeMap<(usize, bool), usize>> = Mutex::new(BTreeMap::new());

/// The holder must access the word once, in the way in which the kernel will.
#[derive(Debug)]
#[must_use]
pub(crate) struct Pin((usize, bool));

impl Pin {
    pub(crate) fn new(address: usize, is_written: bool) -> Self {
        let _state = lock(&super::STATE);
        *lock(&PINS).entry((address, is_written)).or_default() += 1;
        Self((address, is_written))
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut state = lock(&super::STATE);
        if let Some(pager) = &mut state.pager
            && let Some((start, unit)) = pager.units.find(self.0.0)
            && unit.is_mapped()
        {
            pager.units.let_go(start);
        }
        let mut pins = lock(&PINS);
        match pins.get_mut(&self.0) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(pins.remove(&self.0)),
        }
    }
}

/// Returns the first pinned page of a range.
pub(super) fn first_in(range: &Range<usize>) -> Option<usize> {
    let pins = lock(&PINS);
    let ((address, _), _) = pins.range((range.start, false)..(range.end, false)).next()?;
    Some(address - address % PAGE_BYTES)
}

pub(super) fn is_written(range: &Range<usize>) -> bool {
    lock(&PINS).range((range.start, false)..(range.end, false)).any(|((_, is_written), _)| *is_written)
}

/// Forgets the pins of the threads that a forked child lacks.
pub(super) fn clear() {
    lock(&PINS).clear();
}
