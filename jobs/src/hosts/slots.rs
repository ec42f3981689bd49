//! `slots=`: limits the CPUs that a job takes on a host.
//!
//! The node and all processes of the rank inherit an affinity. The runtimes count their CPUs by that, and it also
//! holds for a program that starts more threads than it has CPUs.

use std::io;
use std::num::NonZeroUsize;

use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

/// Confines the calling thread, and all that it starts, to at most `count` of its CPUs.
pub(super) fn confine_to(count: NonZeroUsize) -> io::Result<()> {
    sched_setaffinity(None, &choose(&sched_getaffinity(None)?, sched_getcpu(), count))?;
    Ok(())
}

/// Takes consecutive CPUs, which usually share a cache but no core. They start at the one that the scheduler has
/// chosen for this thread, so that several jobs do not all take the first ones.
fn choose(allowed: &CpuSet, current: usize, count: NonZeroUsize) -> CpuSet {
    let all = (0..CpuSet::MAX_CPU).map(|step| (current + step) % CpuSet::MAX_CPU);
    let mut chosen = CpuSet::new();
    for cpu in all.filter(|cpu| allowed.is_set(*cpu)).take(count.get()) {
        chosen.set(cpu);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set_of(cpus: &[usize]) -> CpuSet {
        let mut set = CpuSet::new();
        for cpu in cpus {
            set.set(*cpu);
        }
        set
    }

    #[test]
    fn the_slots_are_among_the_allowed_cpus() {
        let allowed = set_of(&[2, 3, 8, 9]);
        let choose = |current, count| choose(&allowed, current, NonZeroUsize::new(count).unwrap());
        assert_eq!(choose(3, 2), set_of(&[3, 8]));
        assert_eq!(choose(9, 3), set_of(&[9, 2, 3]));
        assert_eq!(choose(8, 64), allowed);
    }
}
