//! The pager's counters and latency histograms.

use std::sync::OnceLock;
use std::time::Duration;

use scifs_control::reports::hot::PageCounts;
use scios::metrics::{Counter, Histogram, Registry};

const FAULT: &str = "scifs_fault_ns";
const FAULT_HELP: &str = "Page fault latency; here: served locally, elsewhere: needed another node.";

#[derive(Debug, Default)]
pub(super) struct Metrics {
    /// Requests that missed locally.
    pub(super) faults: Counter,
    pub(super) pages_sent: Counter,
    pub(super) pages_received: Counter,
    pub(super) pages_placed: Counter,
    /// Pages revoked from the page cache or from processes.
    pub(super) pages_revoked: Counter,
    pub(super) pages_compared: Counter,
    pub(super) readahead_pages: Counter,
    pub(super) huge_folios: Counter,
    pub(super) prefilled_pages: Counter,
    pub(super) twins: Counter,
    pub(super) diffs_sent: Counter,
    pub(super) diffs_applied: Counter,
    pub(super) snapshot_copies: Counter,
    pub(super) protocol_violations: Counter,
    local_latency: OnceLock<Histogram>,
    remote_latency: OnceLock<Histogram>,
}

impl Metrics {
    /// Records the latency of a completed page fault.
    pub(super) fn record_fault(&self, latency: Duration, local: bool) {
        let histogram = if local { &self.local_latency } else { &self.remote_latency };
        if let Some(histogram) = histogram.get() {
            histogram.record_duration(latency);
        }
    }
}

impl Metrics {
    pub(super) fn counts(&self) -> PageCounts {
        let faults = |cell: &OnceLock<Histogram>| cell.get().map_or(0, |histogram| histogram.summary().count);
        let remote_faults = faults(&self.remote_latency);
        let latency = |cell: &OnceLock<Histogram>| cell.get().map_or(0, |histogram| histogram.summary().sum);
        let remote_fault_ns = latency(&self.remote_latency);
        PageCounts {
            faults: faults(&self.local_latency) + remote_faults,
            remote_faults,
            fault_ns: latency(&self.local_latency) + remote_fault_ns,
            remote_fault_ns,
            received: self.pages_received.get(),
            sent: self.pages_sent.get(),
            revoked: self.pages_revoked.get(),
            diffs: self.diffs_sent.get() + self.diffs_applied.get(),
        }
    }

    pub(super) fn remote_latency(&self) -> Vec<(u64, u64)> {
        self.remote_latency.get().map(Histogram::buckets).unwrap_or_default()
    }

    pub(super) fn register(&self, registry: &Registry) {
        let all = [
            ("scifs_page_faults_total", "Accesses that had to request a page.", &self.faults),
            ("scifs_pages_sent_total", "Pages sent to other members.", &self.pages_sent),
            ("scifs_pages_received_total", "Pages received from other members.", &self.pages_received),
            (
                "scifs_pages_placed_total",
                "Received pages that RDMA wrote to their frames.",
                &self.pages_placed,
            ),
            (
                "scifs_pages_revoked_total",
                "Pages revoked from the page cache or from processes.",
                &self.pages_revoked,
            ),
            ("scifs_twins_total", "Shared copies of lazy pages that were prepared for writing.", &self.twins),
            ("scifs_diffs_sent_total", "Diffs of lazy pages sent to their homes.", &self.diffs_sent),
            (
                "scifs_diffs_applied_total",
                "Diffs of other members applied to local copies.",
                &self.diffs_applied,
            ),
            ("scifs_pages_compared_total", "Contended pages compared for scifs hot.", &self.pages_compared),
            (
                "scifs_pages_preserved_total",
                "Pages copied because they changed during a checkpoint.",
                &self.snapshot_copies,
            ),
            ("scifs_pages_ahead_total", "Pages requested by readahead.", &self.readahead_pages),
            ("scifs_huge_folios_total", "Huge folios from which frames were allocated.", &self.huge_folios),
            (
                "scifs_pages_given_total",
                "Pages stored in the page cache before the kernel requested them.",
                &self.prefilled_pages,
            ),
            (
                "scifs_peers_distrusted_total",
                "Coherence messages that violated the protocol.",
                &self.protocol_violations,
            ),
        ];
        for (name, help, counter) in all {
            registry.register_counter(name, help, &[], counter);
        }
        for (page, histogram) in [("here", &self.local_latency), ("elsewhere", &self.remote_latency)] {
            histogram.get_or_init(|| registry.histogram(FAULT, FAULT_HELP, &[("page", page)]));
        }
    }
}
