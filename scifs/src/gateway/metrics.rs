//! The metrics of the gateway.

use scios::metrics::{Counter, Registry};

#[derive(Debug, Default)]
pub(super) struct Metrics {
    pub(super) bytes_read: Counter,
    pub(super) bytes_written: Counter,
    pub(super) full: Counter,
    pub(super) lost: Counter,
    pub(super) unavailable: Counter,
    pub(super) rejected: Counter,
}

impl Metrics {
    pub(super) fn register(&self, registry: &Registry) {
        let help = "Bytes that processes have read or written through this node's gateway.";
        for (operation, counter) in [("read", &self.bytes_read), ("write", &self.bytes_written)] {
            registry.register_counter(
                "scifs_gateway_bytes_total",
                help,
                &[("operation", operation)],
                counter,
            );
        }
        let help = "Requests to the gateway that have failed.";
        let failures = [("full", &self.full), ("lost", &self.lost), ("unavailable", &self.unavailable)];
        for (status, counter) in failures {
            registry.register_counter("scifs_gateway_failures_total", help, &[("status", status)], counter);
        }
        let help = "Connections that the gateway has closed because of an invalid ticket or request.";
        registry.register_counter("scifs_gateway_rejected_total", help, &[], &self.rejected);
    }
}
