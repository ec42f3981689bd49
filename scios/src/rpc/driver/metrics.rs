//! RPC metrics, and the per-call state that records them on completion.

use crate::Nanos;
use crate::metrics::{Counter, Histogram, Registry};
use crate::rpc::error::CallError;
use crate::rpc::session::Incoming;

#[derive(Clone, Debug)]
pub(super) struct Metrics {
    call_ns: Histogram,
    calls_failed: [(&'static str, Counter); CallError::NAMES.len()],
    pub messages: Counter,
    pub bytes: Counter,
    pub requests: Counter,
    pub one_ways: Counter,
    pub one_ways_refused: Counter,
    pub violations: Counter,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let failed = |why| {
            let help = "Outgoing calls that failed, by reason.";
            (why, registry.counter("scifs_rpc_calls_failed_total", help, &[("why", why)]))
        };
        let counter = |name, help| registry.counter(name, help, &[]);
        Self {
            call_ns: registry.histogram(
                "scifs_rpc_call_ns",
                "Latency of successful calls in nanoseconds.",
                &[],
            ),
            calls_failed: CallError::NAMES.map(failed),
            messages: counter("scifs_rpc_messages_total", "Messages of any type received from peers."),
            bytes: counter("scifs_rpc_bytes_total", "Bytes received from peers, including RPC headers."),
            requests: counter("scifs_rpc_requests_total", "Requests received from peers."),
            one_ways: counter("scifs_rpc_one_ways_total", "One-way messages received from peers."),
            one_ways_refused: counter(
                "scifs_rpc_one_ways_refused_total",
                "Outgoing one-way messages rejected by a peer, usually for an epoch mismatch.",
            ),
            violations: counter(
                "scifs_rpc_violations_total",
                "Connections closed because of an RPC protocol violation.",
            ),
        }
    }

    fn failed(&self, error: &CallError) {
        let name = error.name();
        if let Some((_, counter)) = self.calls_failed.iter().find(|(why, _)| *why == name) {
            counter.increment();
        }
    }
}

/// The callback that receives the result of a call.
pub(super) type Completion = Box<dyn FnOnce(Result<Incoming<'_>, CallError>) + Send>;

/// The start time and callback of a pending call.
pub(super) struct Waiter {
    pub started: Nanos,
    pub done: Completion,
}

impl Waiter {
    pub(super) fn fail(self, metrics: &Metrics, error: CallError) {
        metrics.failed(&error);
        (self.done)(Err(error));
    }

    pub(super) fn complete(self, metrics: &Metrics, now: Nanos, result: Result<Incoming<'_>, CallError>) {
        match result {
            Ok(message) => {
                metrics.call_ns.record_duration(now.since(self.started));
                (self.done)(Ok(message));
            }
            Err(error) => self.fail(metrics, error),
        }
    }
}
