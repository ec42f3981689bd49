//! The consistency model under which this node serves an open file.
//!
//! The first open selects the model, and it stays in effect until the last close. The pinning that clients
//! do is correct only if the model does not change under their mappings.

use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;
use rustc_hash::FxHashSet;

use crate::namespace::Consistency;
use crate::pager::{File, Pager};

/// The distinct ranges that can be pinned in a file. A further one pins the whole file.
const PINNED_RANGES_MAX: usize = 1 << 16;

/// Exists while a file is open on this node.
#[derive(Default)]
pub(crate) struct LocalModel(Mutex<State>);

#[derive(Default)]
struct State {
    is_selected: bool,
    /// A client has asked for the model, and relies on it.
    is_reported: bool,
    pinned: FxHashSet<RangeInclusive<u32>>,
}

impl LocalModel {
    /// Applies the file's model if this is the first open, and otherwise waits until that one has. Blocks.
    pub(crate) fn select(&self, pager: &Pager, file: &Arc<File>, consistency: Consistency) {
        let mut state = self.0.lock();
        if !std::mem::replace(&mut state.is_selected, true) {
            apply(pager, file, consistency);
        }
    }

    /// Applies another model, unless a client relies on the current one. Blocks.
    pub(crate) fn change(&self, pager: &Pager, file: &Arc<File>, consistency: Consistency) {
        let mut state = self.0.lock();
        if !state.is_reported {
            state.is_selected = true;
            apply(pager, file, consistency);
        }
    }

    /// Returns whether the file is lazy, and keeps that from changing.
    pub(crate) fn report(&self, file: &File) -> bool {
        let mut state = self.0.lock();
        state.is_reported = true;
        file.is_lazy()
    }

    pub(crate) fn is_reported(&self) -> bool {
        self.0.lock().is_reported
    }

    /// Records a request to pin `pages` of a file that ends with `last_page`, and returns the pages to pin.
    pub(crate) fn admit_pin(&self, pages: RangeInclusive<u32>, last_page: u32) -> RangeInclusive<u32> {
        let pinned = &mut self.0.lock().pinned;
        if pinned.len() < PINNED_RANGES_MAX {
            pinned.insert(pages.clone());
        }
        if pinned.contains(&pages) { pages } else { 0..=last_page }
    }
}

fn apply(pager: &Pager, file: &Arc<File>, consistency: Consistency) {
    let is_lazy = consistency == Consistency::Lazy;
    if is_lazy || file.is_lazy() {
        pager.set_lazy(file, is_lazy);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_distinct_ranges_pin_the_whole_file() {
        let (model, limit) = (LocalModel::default(), PINNED_RANGES_MAX as u32);
        for page in (0..limit).chain(0..limit) {
            assert_eq!(model.admit_pin(page..=page, 2 * limit), page..=page);
        }
        assert_eq!(model.admit_pin(limit..=limit, 2 * limit), 0..=2 * limit);
    }
}
