//! Futex and barrier metrics.

use scios::metrics::{Counter, Gauge, Registry};

#[derive(Debug, Default)]
pub(super) struct Metrics {
    pub(super) waiting: Gauge,
    pub(super) waits: Counter,
    pub(super) woken: Counter,
    pub(super) notified: Counter,
    pub(super) arrivals: Counter,
    pub(super) broken: Counter,
    pub(super) tree_links: Gauge,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let counter = |name, help| registry.counter(name, help, &[]);
        Self {
            waiting: registry.gauge(
                "scifs_waiting_count",
                "Local threads currently waiting on a futex word or barrier.",
                &[],
            ),
            waits: counter("scifs_waits_total", "Futex waits by local processes."),
            woken: counter("scifs_waits_woken_total", "Futex waits ended by a notification."),
            notified: counter("scifs_notifications_total", "Futex notifications by local processes."),
            arrivals: counter("scifs_barrier_arrivals_total", "Barrier arrivals by local processes."),
            broken: counter(
                "scifs_barrier_broken_total",
                "Barrier arrivals that failed because a party died.",
            ),
            tree_links: registry.gauge(
                "scifs_barrier_tree_links_count",
                "Parents and children of this node in the trees that combine barrier arrivals.",
                &[],
            ),
        }
    }
}
