//! Counts the waits that can run out although nothing has failed, because a thread or a node was too slow.
//!
//! `docs/reference/waits.md` says what follows for each.

use std::sync::LazyLock;

use scios::metrics::{Counter, Registry};

pub(crate) struct Wait {
    label: &'static str,
    expiries: LazyLock<Counter>,
}

pub(crate) static ORPHAN: Wait = Wait::new("orphan");
pub(crate) static MODEL_CHANGE: Wait = Wait::new("model_change");
pub(crate) static EARLIER_REQUESTS: Wait = Wait::new("earlier_requests");
pub(crate) static REMAP: Wait = Wait::new("remap");
pub(crate) static LAYOUT: Wait = Wait::new("layout");
pub(crate) static MEMORY: Wait = Wait::new("memory");
pub(crate) static INODE: Wait = Wait::new("inode");
pub(crate) static CORRECTION: Wait = Wait::new("correction");
pub(crate) static TRUNCATION: Wait = Wait::new("truncation");
pub(crate) static MOUNT_POINT: Wait = Wait::new("mount_point");

impl Wait {
    const fn new(label: &'static str) -> Self {
        Self { label, expiries: LazyLock::new(Counter::default) }
    }

    pub(crate) fn count(&self) {
        self.expiries.increment();
    }
}

pub(crate) fn register_metrics(registry: &Registry) {
    let help = "Waits that ran out. The page Timed waits of the manual says what follows for each.";
    let errors = [&ORPHAN, &MODEL_CHANGE, &EARLIER_REQUESTS, &REMAP, &LAYOUT, &MEMORY, &INODE, &TRUNCATION];
    let assumptions = [&CORRECTION, &MOUNT_POINT];
    for wait in errors.into_iter().chain(assumptions) {
        registry.register_counter("scifs_waits_expired_total", help, &[("wait", wait.label)], &wait.expiries);
    }
}
