//! Counts the waits that can end in an error although nothing has failed, because a thread or a node was too slow.
//!
//! `docs/reference/limits.md` describes each. None of them may end in wrong data.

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

impl Wait {
    const fn new(label: &'static str) -> Self {
        Self { label, expiries: LazyLock::new(Counter::default) }
    }

    pub(crate) fn count(&self) {
        self.expiries.increment();
    }
}

pub(crate) fn register_metrics(registry: &Registry) {
    let help = "Waits that ran out, after which a call may have failed only because something was slow.";
    for wait in [&ORPHAN, &MODEL_CHANGE, &EARLIER_REQUESTS, &REMAP, &LAYOUT, &MEMORY] {
        registry.register_counter("scifs_waits_expired_total", help, &[("wait", wait.label)], &wait.expiries);
    }
}
