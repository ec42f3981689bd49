//! Orders the children of one task by their `depend` clauses.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex};

use super::{Counter, Deferred};
use crate::sync::lock;

/// A table forgets its complete tasks once it has doubled, but not before it has this many references to tasks.
const SWEEP_REFERENCES_MIN: usize = 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Access {
    In,
    InOutSet,
    /// This also stands for `inout`, and as in libgomp for `mutexinoutset`, whose tasks may run in any order.
    #[default]
    Out,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Dependence {
    pub(crate) address: usize,
    pub(crate) access: Access,
}

impl Dependence {
    fn is_on_all_memory(&self) -> bool {
        self.address == 0 && self.access == Access::Out
    }
}

/// Each incomplete predecessor has a reference to this. Whoever drops the last one lets it proceed.
#[derive(Debug)]
pub(crate) enum Waiter {
    Task(Box<Deferred>),
    /// The parent itself waits, until this is zero.
    Parent(Arc<Counter>),
}

/// Those that wait for a task. This is `None` once the task is complete.
#[derive(Debug)]
pub(crate) struct Successors(Mutex<Option<Vec<Arc<Waiter>>>>);

impl Successors {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(Some(Vec::new()))))
    }

    /// Marks the task as complete, and returns those that have waited only for it.
    pub(crate) fn release(&self) -> impl Iterator<Item = Waiter> {
        let waiters = lock(&self.0).take();
        waiters.into_iter().flatten().filter_map(Arc::into_inner)
    }

    fn is_complete(&self) -> bool {
        lock(&self.0).is_none()
    }
}

/// The latest tasks that name an address. Earlier ones precede all of these.
#[derive(Debug, Default)]
struct History {
    access: Access,
    /// These have the same access, and may run together.
    latest: Vec<Arc<Successors>>,
    previous: Vec<Arc<Successors>>,
}

/// Only the parent uses this table, so its pages never move.
#[derive(Debug, Default)]
pub(crate) struct Dependences {
    addresses: BTreeMap<usize, History>,
    /// The latest task that names `omp_all_memory`.
    all_memory: Option<Arc<Successors>>,
    /// The references to tasks that the latest sweep has kept, and those that have been added since.
    kept: usize,
    added: usize,
}

impl Dependences {
    /// Enters a task. Returns the waiter unless it has been left with an incomplete predecessor.
    pub(crate) fn add(
        &mut self,
        task: &Arc<Successors>,
        clauses: &[Dependence],
        waiter: Waiter,
    ) -> Option<Waiter> {
        let waiter = Arc::new(waiter);
        let follow = |predecessors: &[Arc<Successors>]| {
            // A task may name an address twice.
            for predecessor in predecessors.iter().filter(|predecessor| !Arc::ptr_eq(predecessor, task)) {
                if let Some(waiters) = &mut *lock(&predecessor.0) {
                    waiters.push(Arc::clone(&waiter));
                }
            }
        };
        follow(self.all_memory.as_slice());
        if clauses.iter().any(Dependence::is_on_all_memory) {
            for history in mem::take(&mut self.addresses).into_values() {
                follow(&history.latest);
            }
            self.all_memory = Some(Arc::clone(task));
        } else {
            for clause in clauses {
                let history = self.addresses.entry(clause.address).or_default();
                if clause.access == Access::Out || clause.access != history.access {
                    history.access = clause.access;
                    history.previous = mem::take(&mut history.latest);
                }
                follow(&history.previous);
                history.latest.push(Arc::clone(task));
            }
        }
        self.added += clauses.len();
        if self.added > self.kept.max(SWEEP_REFERENCES_MIN) {
            self.sweep();
        }
        Arc::into_inner(waiter)
    }

    fn sweep(&mut self) {
        self.addresses.retain(|_, history| {
            history.latest.retain(|task| !task.is_complete());
            history.previous.retain(|task| !task.is_complete());
            !history.latest.is_empty() || !history.previous.is_empty()
        });
        self.kept =
            self.addresses.values().map(|history| history.latest.len() + history.previous.len()).sum();
        self.added = 0;
    }
}
