//! An explicit-state model checker: exhaustive depth-first search over the states of a small cluster.
//!
//! A custom checker is used because it tracks the current path and so detects cycles. That proves liveness:
//! if the state graph is finite and acyclic, and no quiescent state has a pending request, every request
//! terminates. Only states on the current path are kept in full; the others cost an 8-byte fingerprint.

use std::time::Instant;

use super::fingerprint::Fingerprints;
use super::invariants;
use super::violation::Violation;
use super::world::{Scope, Step, World};

#[derive(Clone, Debug)]
pub struct Explored {
    pub states: usize,
    pub steps: usize,
    pub depth: usize,
    pub seconds: f64,
}

/// A violation and the trace that leads to it.
#[derive(Debug)]
pub struct Counterexample {
    pub violation: Violation,
    pub path: Vec<Step>,
    pub states: usize,
}

struct Frame {
    world: World,
    fingerprint: u64,
    steps: Vec<Step>,
}

/// Explores a scope completely, or until the first violation.
pub fn explore(scope: &Scope, states_max: usize) -> Result<Explored, Box<Counterexample>> {
    let started = Instant::now();
    let mut search = Search::default();
    let world = World::new(scope).map_err(|violation| search.counterexample(violation))?;
    search.enter(scope, world)?;
    while let Some(frame) = search.path.last_mut() {
        let Some(step) = frame.steps.pop() else {
            search.leave();
            continue;
        };
        let mut world = frame.world.clone();
        search.trace.push(step);
        search.steps += 1;
        world.apply(scope, step).map_err(|violation| search.counterexample(violation))?;
        if search.visited.len() >= states_max {
            return Err(search.counterexample(Violation::StateLimit(states_max)));
        }
        if !search.enter(scope, world)? {
            search.trace.pop();
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    Ok(Explored { states: search.visited.len(), steps: search.steps, depth: search.depth, seconds })
}

/// Asserts that a scope has no violation. Returns the statistics if the search was exhaustive.
///
/// With `SCIFS_FULL=1` the search must finish within `states_max` states. Otherwise it stops after
/// `sample` states.
pub fn verify(name: &str, scope: &Scope, sample: usize, states_max: usize) -> Option<Explored> {
    let limit = scios::sample_size(sample, states_max);
    match explore(scope, limit) {
        Ok(explored) => {
            println!("{name}: {explored:?}");
            Some(explored)
        }
        Err(error) if limit < states_max && error.violation == Violation::StateLimit(limit) => {
            println!("{name}: sampled {limit} states");
            None
        }
        Err(counterexample) => panic!("{name}: {counterexample}"),
    }
}

#[derive(Default)]
struct Search {
    visited: Fingerprints,
    on_path: Fingerprints,
    path: Vec<Frame>,
    trace: Vec<Step>,
    steps: usize,
    depth: usize,
}

impl Search {
    /// Checks a state and pushes it onto the path. Returns false if it was already visited.
    fn enter(&mut self, scope: &Scope, world: World) -> Result<bool, Box<Counterexample>> {
        let fingerprint = world.fingerprint();
        if self.on_path.contains(&fingerprint) {
            return Err(self.counterexample(Violation::Cycle));
        }
        if !self.visited.insert(fingerprint) {
            return Ok(false);
        }
        invariants::check(&world.cluster()).map_err(|violation| self.counterexample(violation))?;
        self.on_path.insert(fingerprint);
        let steps = world.steps(scope);
        self.path.push(Frame { world, fingerprint, steps });
        self.depth = self.depth.max(self.path.len());
        Ok(true)
    }

    fn leave(&mut self) {
        if let Some(frame) = self.path.pop() {
            self.on_path.remove(&frame.fingerprint);
            self.trace.pop();
        }
    }

    fn counterexample(&self, violation: Violation) -> Box<Counterexample> {
        Box::new(Counterexample { violation, path: self.trace.clone(), states: self.visited.len() })
    }
}

impl std::fmt::Display for Counterexample {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "{} (after {} states); trace:", self.violation, self.states)?;
        self.path.iter().try_for_each(|step| writeln!(f, "  {step:?}"))
    }
}
