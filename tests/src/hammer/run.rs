//! Runs the stress cases and verifies the final file contents on every mount and in every mapping mode.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use super::case::Case;
use super::workload::{DEPTH_OFFSET, ENTRIES_OFFSET, SLOTS_OFFSET, SUM_OFFSET, Workload};
use crate::model::random::Random;
use crate::shared::clock::wait_until;
use crate::shared::map_mode::{MapModes, Placement};

/// Minimum percentage of its fair share that each of two writers must get (40% of all increments).
const SHARE_OF_TWO_PERCENT_MIN: u64 = 80;
/// The minimum with more than two writers, which also compete for CPUs.
const SHARE_OF_MANY_PERCENT_MIN: u64 = 25;
/// The minimum on a loaded machine. A writer may be descheduled while its node owns the page, so the counts
/// can only reveal outright starvation.
const SHARE_DISTURBED_PERCENT_MIN: u64 = 5;
const VICTIM_LIFE_NS_MAX: u64 = 60_000_000;
const FAIR_WITHIN_ROUNDS: u32 = 4;
/// How many rounds a case may take to reach what it is for. One is enough unless processes wait long for a
/// CPU.
const ROUNDS_MAX: u32 = 20;

#[derive(Clone, Debug)]
pub struct Config {
    pub dirs: Vec<PathBuf>,
    pub modes: MapModes,
    pub place: Placement,
    pub duration: Duration,
    pub timeout: Duration,
    pub seed: u64,
    /// The machine is otherwise idle, so the strict fairness thresholds apply. The coherence simulation
    /// checks fairness independently of machine load.
    pub undisturbed: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum HammerError {
    #[error("{operation}: {source}")]
    Io { operation: String, source: io::Error },
    #[error("worker {worker} on node {node}: {detail}")]
    Worker { worker: usize, node: usize, detail: String },
    #[error("{location}: {detail} is {found}, expected {expected}")]
    Mismatch { location: String, detail: &'static str, found: u64, expected: u64 },
    #[error("worker {worker} starved: it completed {done} of {total} operations")]
    Starved { worker: usize, done: u64, total: u64 },
    #[error("the case is inconclusive, because in none of {ROUNDS_MAX} rounds {0}")]
    Inconclusive(&'static str),
    #[error("too many processes for the counter slots: {0}")]
    TooMany(usize),
    #[error("node {node} leaked {left} {detail} after all processes exited")]
    Leak { node: usize, detail: &'static str, left: u64 },
}

/// Runs rounds, which get their number from 0, until one has a result. `goal` says what such a round has
/// done. An error ends the case at once.
pub(super) fn until_reached<T>(
    goal: &'static str,
    mut round: impl FnMut(u32) -> Result<Option<T>, HammerError>,
) -> Result<T, HammerError> {
    (0..ROUNDS_MAX)
        .find_map(|number| round(number).transpose())
        .unwrap_or(Err(HammerError::Inconclusive(goal)))
}

/// Runs a workload in all processes concurrently and returns their operation counts. An unfair round may be
/// scheduling noise, so starvation is reported only if it persists in the totals of several rounds.
pub fn hammer(config: &Config, work: Workload, processes: usize) -> Result<Vec<u64>, HammerError> {
    let mut all = vec![0; processes];
    let mut round = 1;
    loop {
        let done = until_reached("two workers have competed", |_| {
            let done = one_round(config, work, processes)?;
            let working = done.iter().filter(|done| **done > 0).count();
            Ok((working >= 2).then_some(done))
        })?;
        for (all, done) in all.iter_mut().zip(done) {
            *all += done;
        }
        // If the page never migrates, fairness depends only on the kernel's scheduler.
        let migrates = config.place == Placement::Different || config.modes.rotations() > 1;
        if !migrates || !matches!(work, Workload::Add | Workload::Slots) {
            return Ok(all);
        }
        match check_fairness(&all, config.undisturbed) {
            Err(HammerError::Starved { .. }) if round < FAIR_WITHIN_ROUNDS => round += 1,
            result => return result.map(|()| all),
        }
    }
}

fn one_round(config: &Config, work: Workload, processes: usize) -> Result<Vec<u64>, HammerError> {
    let mut case = Case::new(config, processes)?;
    // On a slow machine, starting the processes can take longer than the whole window. An empty window
    // therefore waits until each has mapped the file once.
    for worker in 0..processes {
        case.send(work, worker, 0, 0);
    }
    for worker in 0..processes {
        case.recv(worker, 0)?;
    }
    let (start_ns, end_ns) = case.time_window();
    for worker in 0..processes {
        case.send(work, worker, start_ns, end_ns);
    }
    let mut done = Vec::new();
    for worker in 0..processes {
        done.push(case.recv(worker, end_ns)?);
    }
    check(&mut case, work, &done)?;
    case.remove_file()?;
    Ok(done)
}

/// Repeatedly kills and replaces workers at random times while the first two keep running. Returns the number
/// of kills.
pub fn hammer_and_kill(config: &Config) -> Result<u64, HammerError> {
    // On a slow machine, the victims need longer lives to get as far as their first store.
    until_reached("a survivor and a killed worker have both stored", |round| {
        kill_round(config, VICTIM_LIFE_NS_MAX << round)
    })
}

/// Returns the number of kills, unless the survivors or the killed workers have stored nothing.
fn kill_round(config: &Config, life_ns_max: u64) -> Result<Option<u64>, HammerError> {
    let processes = 4;
    let mut case = Case::new(config, processes)?;
    let (start_ns, end_ns) = case.time_window();
    let mut random = Random::new(config.seed);
    for worker in 0..processes {
        case.send(Workload::Wander, worker, start_ns, end_ns);
    }
    let mut at_ns = start_ns;
    let mut killed = 0;
    while at_ns < end_ns {
        at_ns += random.between(1_000_000, life_ns_max);
        wait_until(at_ns.min(end_ns));
        let victim = random.between(2, processes as u64) as usize;
        case.workers[victim] = case.start(victim)?;
        killed += 1;
        case.send(Workload::Wander, victim, start_ns, end_ns);
    }
    let survivors = case.recv(0, end_ns)? + case.recv(1, end_ns)?;
    let mut spared = 0;
    for victim in 2..processes {
        spared += case.recv(victim, end_ns)?;
    }
    for node in 0..config.dirs.len() {
        let total = case.sum(node, 0)?;
        if total < survivors {
            return Err(case.mismatch(node, "the sum of all counters", total, survivors));
        }
    }
    let is_reached = survivors > 0 && case.sum(0, 0)? > survivors + spared;
    case.remove_file()?;
    Ok(is_reached.then_some(killed))
}

/// Verifies the final file contents on every node.
fn check(case: &mut Case<'_>, work: Workload, done: &[u64]) -> Result<(), HammerError> {
    let total = done.iter().sum();
    for node in 0..case.config.dirs.len() {
        match work {
            Workload::Add | Workload::Tickets | Workload::Synced => {
                case.expect(node, "the counter", work.total_at(), total)?
            }
            Workload::Slots => {
                for (worker, done) in done.iter().enumerate() {
                    case.expect(node, "a slot", SLOTS_OFFSET + 8 * worker, *done)?;
                }
            }
            Workload::Stack => {
                let depth = case.read_u64(node, DEPTH_OFFSET)?;
                let entries =
                    (0..depth as usize).map(|index| case.read_u64(node, ENTRIES_OFFSET + 16 * index));
                let sum = entries.sum::<Result<u64, _>>()?;
                case.expect(node, "the stack's sum", SUM_OFFSET, sum)?;
            }
            Workload::Wander => {
                let sum = case.sum(node, 0)?;
                if sum != total {
                    return Err(case.mismatch(node, "the sum of all counters", sum, total));
                }
            }
        }
    }
    Ok(())
}

fn check_fairness(done: &[u64], undisturbed: bool) -> Result<(), HammerError> {
    let total: u64 = done.iter().sum();
    let percent = match done.len() {
        _ if !undisturbed => SHARE_DISTURBED_PERCENT_MIN,
        2 => SHARE_OF_TWO_PERCENT_MIN,
        _ => SHARE_OF_MANY_PERCENT_MIN,
    };
    let least = total * percent / 100 / done.len() as u64;
    match done.iter().position(|done| *done < least || *done == 0) {
        None => Ok(()),
        Some(worker) => Err(HammerError::Starved { worker, done: done[worker], total }),
    }
}

#[cfg(test)]
mod tests {
    use super::check_fairness;

    #[test]
    fn fairness_threshold_depends_on_writers_and_load() {
        assert!(check_fairness(&[40, 60], true).is_ok() && check_fairness(&[39, 61], true).is_err());
        assert!(
            check_fairness(&[10, 50, 50, 50], true).is_ok()
                && check_fairness(&[5, 50, 50, 50], true).is_err()
        );
        assert!(check_fairness(&[31, 69], false).is_ok() && check_fairness(&[1, 99], false).is_err());
        assert!(check_fairness(&[0, 0], true).is_err() && check_fairness(&[0, 0], false).is_err());
    }
}
