//! Fences: cutting off the descriptors and mappings of a file after a rollback, while later opens work.
//!
//! A fence is *raised* at once, which invalidates all [`FencingToken`]s. It is *enforced* when the pages that
//! were mapped have been revoked. No page may be mapped in between.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use scios::sync::Mutex;

use super::state::File;

/// Counts the fences of one file on this node.
#[derive(Debug, Default)]
pub struct Fences {
    raised: AtomicU32,
    enforced: AtomicU32,
    enforcing: Mutex<()>,
}

impl Fences {
    pub fn raise(&self) {
        self.raised.fetch_add(1, Ordering::SeqCst);
    }

    pub fn raised(&self) -> u32 {
        self.raised.load(Ordering::SeqCst)
    }

    pub fn enforced(&self) -> u32 {
        self.enforced.load(Ordering::SeqCst)
    }

    /// Returns whether fenced mappings may still have pages.
    pub fn is_pending(&self) -> bool {
        self.enforced() != self.raised()
    }

    /// Blocks until the fences raised so far are enforced. Calls `revoke` unless another thread has done so.
    pub fn enforce(&self, revoke: impl FnOnce()) {
        let _enforcing = self.enforcing.lock();
        let raised = self.raised();
        if self.enforced() != raised {
            revoke();
            self.enforced.store(raised, Ordering::SeqCst);
        }
    }
}

/// The right to access a file until its next fence.
#[derive(Clone, Debug)]
pub struct FencingToken {
    pub file: Arc<File>,
    /// The number of fences that preceded the open.
    pub fences: u32,
}

impl FencingToken {
    pub fn new(file: Arc<File>) -> Self {
        Self { fences: file.fences().raised(), file }
    }

    pub fn is_fenced(&self) -> bool {
        self.fences != self.file.fences().raised()
    }
}
