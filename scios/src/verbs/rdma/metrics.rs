//! Counts what moving data costs, and the device's events. All lanes add to the same counters.

use crate::metrics::{Counter, Registry};

#[derive(Clone, Debug)]
pub(super) struct Metrics {
    pub(super) registrations: Counter,
    pub(super) sent_bytes: Counter,
    pub(super) copied_bytes: Counter,
    pub(super) work_requests: Counter,
    /// The bytes of one-sided writes, and those of long messages.
    pub(super) bulk_written: Counter,
    pub(super) bulk_sent: Counter,
    pub(super) events: Counter,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let counter = |name, help| registry.counter(name, help, &[]);
        let bulk_bytes = |verb| {
            let help = "Bytes of bulk transfers to peers: by RDMA WRITE, or by its fallback, SEND.";
            registry.counter("scifs_rdma_bulk_bytes_total", help, &[("verb", verb)])
        };
        Self {
            bulk_written: bulk_bytes("write"),
            bulk_sent: bulk_bytes("send"),
            registrations: counter(
                "scifs_rdma_registrations_total",
                "Memory regions registered with the NIC.",
            ),
            sent_bytes: counter(
                "scifs_rdma_sent_bytes_total",
                "Bytes of the messages and writes sent over RDMA.",
            ),
            copied_bytes: counter(
                "scifs_rdma_copied_bytes_total",
                "Bytes copied to send them: once into a registered buffer, and once more if they wait for one.",
            ),
            work_requests: counter("scifs_rdma_work_requests_total", "Work requests posted to send queues."),
            events: counter(
                "scifs_rdma_events_total",
                "Asynchronous events that the lanes have read from the NIC.",
            ),
        }
    }
}
