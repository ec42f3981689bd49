//! Judges whether a job gets more from all its hosts than the first could give it alone.
//!
//! Only CPU time outside the kernel counts, because moving pages is kernel time. A thread that spins or repeats
//! the work of another passes for useful, so a gain may be smaller than it appears.

use scifs_command::text::{bytes, printable};
use serde::Serialize;

use super::{Host, HostState, Load};

/// A smaller gain is within the error of a measurement.
const SPEEDUP_MIN: f64 = 1.1;
/// Every node holds a little. The others must hold this share of the job's memory to make a difference.
const FAR_SHARE_MIN: f64 = 0.1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Benefit {
    Cpus,
    Memory,
    None,
    /// A host is silent, or there is only one machine.
    Unknown,
}

#[derive(Debug, Serialize)]
pub(crate) struct Gain {
    pub(crate) benefit: Benefit,
    pub(crate) reason: String,
}

impl Gain {
    pub(super) fn judge(hosts: &[Host], is_on_one_machine: bool) -> Self {
        let unknown = |reason: &str| Self { benefit: Benefit::Unknown, reason: reason.into() };
        if is_on_one_machine || hosts.len() == 1 {
            return unknown("all ranks share this machine");
        }
        let is_complete = hosts.iter().all(|host| host.state != HostState::Silent);
        let Some((Host { name, load: Some(first), .. }, others)) =
            hosts.split_first().filter(|_| is_complete)
        else {
            return unknown("not all hosts answer");
        };
        if first.cpus == 0 {
            return unknown("the job is starting");
        }
        let name = printable(name);
        let others: Vec<&Load> = others.iter().filter_map(|host| host.load.as_ref()).collect();
        let computing = first.computing_cpus + others.iter().map(|load| load.computing_cpus).sum::<f64>();
        let cpus = format!("the job computes on {computing:.1} CPUs, and {name} alone has {}", first.cpus);
        if computing >= SPEEDUP_MIN * f64::from(first.cpus) {
            return Self { benefit: Benefit::Cpus, reason: cpus };
        }
        let far_bytes: u64 = others.iter().map(|load| load.node_bytes).sum();
        let all_bytes = first.process_bytes + first.node_bytes + far_bytes;
        if all_bytes > first.node_budget_bytes && far_bytes as f64 >= FAR_SHARE_MIN * all_bytes as f64 {
            let reason =
                format!("the other hosts hold {} of the job's {}", bytes(far_bytes), bytes(all_bytes));
            return Self { benefit: Benefit::Memory, reason };
        }
        Self { benefit: Benefit::None, reason: cpus }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn host(computing_cpus: f64, process_bytes: u64, node_bytes: u64) -> Host {
        let load = Load {
            cpus: 8,
            // Time in the kernel must not count.
            busy_cpus: 8.0,
            computing_cpus,
            process_bytes,
            node_bytes,
            node_budget_bytes: 16 * GIB,
            ..Load::default()
        };
        Host { name: "h".into(), state: HostState::Up, load: Some(load) }
    }

    fn benefit(hosts: &[Host]) -> Benefit {
        Gain::judge(hosts, false).benefit
    }

    #[test]
    fn a_job_gains_only_if_it_computes_more_than_the_first_host_could() {
        assert_eq!(benefit(&[host(7.5, 0, 0), host(7.5, 0, 0)]), Benefit::Cpus);
        assert_eq!(benefit(&[host(3.0, 0, 0), host(3.0, 0, 0)]), Benefit::None);
    }

    #[test]
    fn memory_is_a_gain_only_if_the_first_host_lacks_it() {
        assert_eq!(benefit(&[host(1.0, 15 * GIB, 0), host(0.0, 0, 9 * GIB)]), Benefit::Memory);
        assert_eq!(benefit(&[host(1.0, 0, GIB), host(0.0, 0, GIB)]), Benefit::None);
        assert_eq!(benefit(&[host(1.0, 20 * GIB, 0), host(0.0, 0, 1 << 20)]), Benefit::None);
    }

    #[test]
    fn nothing_is_claimed_about_a_silent_host_or_one_machine() {
        let without = |state| Host { name: "s".into(), state, load: None };
        let busy = || host(8.0, 0, 0);
        assert_eq!(benefit(&[busy(), busy(), without(HostState::Silent)]), Benefit::Unknown);
        assert_eq!(benefit(&[busy(), busy(), without(HostState::Left)]), Benefit::Cpus);
        assert_eq!(Gain::judge(&[busy(), busy()], true).benefit, Benefit::Unknown);
    }
}
