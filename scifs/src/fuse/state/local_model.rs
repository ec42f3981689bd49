//! The consistency model under which this node serves an open file.
//!
//! The first open selects the model, and it stays in effect until the last close. The pinning that clients
//! do is correct only if the model does not change under their mappings.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::namespace::Consistency;
use crate::pager::{File, Pager};

/// Exists while a file is open on this node.
#[derive(Default)]
pub(crate) struct LocalModel(Mutex<State>);

#[derive(Default)]
struct State {
    is_selected: bool,
    /// A client has asked for the model, and relies on it.
    is_reported: bool,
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
}

fn apply(pager: &Pager, file: &Arc<File>, consistency: Consistency) {
    let is_lazy = consistency == Consistency::Lazy;
    if is_lazy || file.is_lazy() {
        pager.set_lazy(file, is_lazy);
    }
}
