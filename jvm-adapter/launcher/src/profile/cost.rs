//! Finds the largest cost of a job, apart from the application's own work.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::meter::Usage;

/// A cost below this share of all time does not matter.
const SHARE_MIN: f64 = 0.1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Cause {
    Compilation,
    Collection,
    Communication,
}

/// Field names are part of `--profile-json`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Cost {
    cause: Cause,
    seconds: f64,
    /// Its part of the time of the application and of all causes together.
    share: f64,
}

impl Cause {
    const ALL: [Self; 3] = [Self::Compilation, Self::Collection, Self::Communication];

    fn seconds_in(self, jvm: &Usage) -> f64 {
        match self {
            Self::Compilation => jvm.cpu.compiler_seconds,
            Self::Collection => jvm.cpu.collector_seconds,
            Self::Communication => {
                // A thread that waits for a page mostly waits for the daemons, so these two overlap.
                let pages = jvm.daemon_cpu_seconds.unwrap_or(0.0).max(jvm.waiting_seconds().unwrap_or(0.0));
                jvm.cpu.exchange_seconds + pages
            }
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Compilation => "compilation",
            Self::Collection => "garbage collection",
            Self::Communication => "communication between the JVMs",
        }
    }

    fn advice(self) -> &'static str {
        match self {
            Self::Compilation => {
                "Each JVM compiles the program for itself, so give it longer runs or a spare processor."
            }
            Self::Collection => "Raise -Xmx and --heap, or pass fewer short-lived objects between threads.",
            Self::Communication => {
                "Pass less data between threads, or pass it less often. --place keeps threads in one JVM."
            }
        }
    }
}

impl Cost {
    /// Returns `None` if nearly all time is the application's.
    pub(super) fn largest(jvms: &[Usage]) -> Option<Self> {
        let totals =
            Cause::ALL.map(|cause| (cause, jvms.iter().map(|jvm| cause.seconds_in(jvm)).sum::<f64>()));
        let application: f64 = jvms.iter().map(|jvm| jvm.cpu.application_seconds).sum();
        let all = application + totals.iter().map(|(_, seconds)| seconds).sum::<f64>();
        let (cause, seconds) = totals.into_iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
        let share = seconds / all;
        (share >= SHARE_MIN).then_some(Self { cause, seconds, share })
    }
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cause, seconds, share } = self;
        let percent = 100.0 * share;
        writeln!(f, "The largest cost is {}: {seconds:.2} s, or {percent:.0} % of the time.", cause.name())?;
        write!(f, "  {}", cause.advice())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profile::meter::CpuTimes;

    fn jvm(application_seconds: f64, compiler_seconds: f64, exchange_seconds: f64, daemon: f64) -> Usage {
        let cpu = CpuTimes { application_seconds, compiler_seconds, exchange_seconds, ..CpuTimes::default() };
        Usage { cpu, daemon_cpu_seconds: Some(daemon), ..Usage::default() }
    }

    #[test]
    fn the_daemons_and_the_exchange_count_together_over_all_ranks() {
        let cost = Cost::largest(&[jvm(6.0, 4.0, 1.0, 2.0), jvm(4.0, 0.0, 1.0, 2.0)]).unwrap();
        assert_eq!((cost.cause, cost.seconds, cost.share), (Cause::Communication, 6.0, 0.3));
    }

    #[test]
    fn a_small_cost_is_not_named() {
        assert!(Cost::largest(&[jvm(100.0, 5.0, 1.0, 1.0)]).is_none());
        assert!(Cost::largest(&[]).is_none());
    }
}
