//! Places the threads of a process that is too large for any one rank.
//!
//! The [`Policy`] gets measurements of consecutive intervals, and returns moves.

mod attempts;
mod balancer;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use self::attempts::{Attempts, Permission};
use self::balancer::Balancer;

/// A rank is overloaded if its load exceeds its CPUs by this much. A move must reduce the imbalance as much.
const EXCESS_MIN: f64 = 0.5;

pub type ThreadId = i32;

/// A part of the program that gains or loses on its own, such as a long OpenMP region.
pub type Phase = usize;

/// What one thread has done in an interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    pub thread: ThreadId,
    /// The rank to which it was last sent.
    pub rank: usize,
    /// The rank of its part of an OpenMP team.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preferred: Option<usize>,
    /// The time in which it did not sleep. That includes waiting for a CPU, a page or a message, and
    /// spinning.
    pub active: f64,
    /// The part of that in which it executed the program's instructions, without spinning.
    pub work: f64,
    /// Its system calls that only rank 0 can make.
    pub calls: u32,
    /// It has returned to rank 0, because it needs a mapping that only this rank has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_home: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Interval {
    pub seconds: f64,
    pub phase: Phase,
    /// The growth of the other ranks' peak memory, which starts anew with each attempt.
    pub new_pages: u64,
    /// The page faults on the other ranks.
    pub faults: u64,
    /// The CPUs that the job's other processes keep busy on each rank.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_loads: Vec<f64>,
    /// All threads that exist.
    pub threads: Vec<Sample>,
    /// The sum of those that have exited, or have left a rank. Its rank is 0 only if all of them were there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Sample>,
}

impl Interval {
    fn samples(&self) -> impl Iterator<Item = &Sample> + Clone {
        self.threads.iter().chain(&self.ended)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    pub thread: ThreadId,
    pub rank: usize,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Review {
    pub moves: Vec<Move>,
    /// How much longer rank 0 alone would have needed for the interval's work, if threads were spread.
    pub gain: Option<f64>,
    /// The moves undo an attempt that has lost time as a whole.
    pub has_failed: bool,
}

#[derive(Debug)]
pub struct Policy {
    balancer: Balancer,
    attempts: Attempts,
}

impl Policy {
    /// Takes the CPUs of each rank.
    pub fn new(cpus: &[u32]) -> Self {
        Self { balancer: Balancer::new(cpus), attempts: Attempts::new(cpus[0].into()) }
    }

    /// Returns false between two attempts, when all threads have to be on rank 0.
    pub fn may_spread(&self) -> bool {
        self.attempts.may_spread()
    }

    /// Returns the rank for a new thread, given the existing ones and their ranks. Pages belong to the rank
    /// that touches them first, so a thread that moved only after some intervals would have to fetch its own
    /// data.
    pub fn admit(&self, threads: impl Iterator<Item = (ThreadId, usize)>) -> usize {
        if self.may_spread() { self.balancer.admit(threads) } else { 0 }
    }

    pub fn review(&mut self, interval: &Interval) -> Review {
        self.balancer.observe(interval);
        let (permission, gain) = self.attempts.enter(interval);
        let moves = match permission {
            Permission::MaySpread => self.balancer.balance(&interval.threads),
            Permission::Home | Permission::Failed => {
                let away = interval.threads.iter().filter(|sample| sample.rank != 0);
                away.map(|sample| Move { thread: sample.thread, rank: 0 }).collect()
            }
        };
        Review { moves, gain, has_failed: permission == Permission::Failed }
    }
}
