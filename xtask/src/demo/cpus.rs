//! Chooses the CPUs that stand in for two machines.

use std::fs;

use rustix::thread::{CpuSet, sched_getaffinity};

/// Returns two of the CPUs that this process may use, from different cores if possible. They are equal if it
/// may use only one.
pub(super) fn choose_two() -> [usize; 2] {
    let affinity = sched_getaffinity(None).unwrap_or_default();
    let allowed: Vec<_> = (0..CpuSet::MAX_CPU).filter(|cpu| affinity.is_set(*cpu)).collect();
    // The call fails only on a machine with more CPUs than a set can hold.
    let Some((&first, others)) = allowed.split_first() else { return [0, 1] };
    let on_another_core = others.iter().find(|cpu| siblings(**cpu) != siblings(first));
    [first, *on_another_core.or(others.first()).unwrap_or(&first)]
}

/// Returns the list of the hardware threads of a CPU's core.
fn siblings(cpu: usize) -> Option<String> {
    fs::read_to_string(format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list")).ok()
}
