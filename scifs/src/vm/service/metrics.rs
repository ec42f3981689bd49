//! Fast-path counters.

use scios::metrics::{Counter, Registry};

#[derive(Debug, Default)]
pub(super) struct Metrics {
    pub(super) faults: Counter,
    pub(super) poisoned: Counter,
    pub(super) protected: Counter,
    pub(super) retries: Counter,
    pub(super) killed: Counter,
    pub(super) connects: Counter,
    pub(super) prepared_forks: Counter,
}

impl Metrics {
    pub(super) fn register(&self, registry: &Registry) {
        let all = [
            ("scifs_program_faults_total", "Page faults on the fast path.", &self.faults),
            ("scifs_program_pages_poisoned_total", "Pages that failed with SIGBUS.", &self.poisoned),
            (
                "scifs_program_pages_protected_total",
                "Pages write-protected in attached processes.",
                &self.protected,
            ),
            (
                "scifs_program_faults_again_total",
                "Page faults retried because of a mapping change or a temporary failure.",
                &self.retries,
            ),
            (
                "scifs_programs_ended_total",
                "Processes killed because a page could not be revoked from them.",
                &self.killed,
            ),
            (
                "scifs_program_connects_total",
                "Requests to attach from another network namespace.",
                &self.connects,
            ),
            (
                "scifs_program_forks_prepared_total",
                "Forks whose child recreates its mappings, because the daemon cannot track forks.",
                &self.prepared_forks,
            ),
        ];
        for (name, help, counter) in all {
            registry.register_counter(name, help, &[], counter);
        }
    }
}
