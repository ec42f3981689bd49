//! The descriptors through which this process participates in named barriers, one per mount.
//!
//! Each is a private open file description of a mount's control file. If it is released before the process
//! has left its barriers, the daemon reports the process as dead to the other parties.

use std::sync::Arc;

use crate::sys::{self, Descriptor};

/// A thread that waits at a barrier holds a further reference.
#[derive(Debug)]
pub(crate) struct BarrierFiles(Vec<Arc<Descriptor>>);

impl BarrierFiles {
    pub(super) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(crate) fn find(&mut self, device: u64) -> Option<Arc<Descriptor>> {
        // Forget the descriptors that the application has closed.
        self.0.retain(|file| file.get().is_ok());
        self.0.iter().find(|file| file.device() == device).cloned()
    }

    pub(crate) fn add(&mut self, file: Arc<Descriptor>) {
        self.0.push(file);
    }

    pub(crate) fn all(&self) -> Vec<Arc<Descriptor>> {
        self.0.clone()
    }

    /// Removes the descriptor of a mount unless a thread is waiting on it.
    pub(crate) fn take_idle(&mut self, device: u64) -> Option<Arc<Descriptor>> {
        let index = self.0.iter().position(|file| file.device() == device && Arc::strong_count(file) == 1)?;
        Some(self.0.remove(index))
    }

    /// Closes the child's duplicates, which would hide the parent's death.
    pub(super) fn close_in_child(&mut self) {
        for file in self.0.drain(..) {
            // Dropping is not enough, since a thread of the parent may have held a reference.
            if file.get().is_ok()
                && let Some(number) = file.number()
            {
                sys::close_inherited(number);
            }
            std::mem::forget(file);
        }
    }
}
