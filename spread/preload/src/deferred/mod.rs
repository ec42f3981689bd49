//! Tasks that run later than they are created, from then until a thread takes them.

mod counter;
mod dependences;
mod pedigree;
mod scheduler;

use std::sync::Arc;

pub(crate) use counter::Counter;
pub(crate) use dependences::{Access, Dependence, Dependences, Successors, Waiter};
pub(crate) use pedigree::{Birth, Lineage, Pedigree, Wish};
pub(crate) use scheduler::{Bed, Scheduler, Sleeper};

use crate::controls::Controls;
use crate::reductions::Reductions;

/// The function that the compiler has made of a region or a task. It takes the address of its variables.
pub(crate) type Outlined = extern "C" fn(usize);

/// The address of a task's variables, and their memory if they are a copy.
#[derive(Debug)]
pub(crate) struct Variables {
    pub(crate) address: usize,
    _memory: Vec<u8>,
}

impl Variables {
    pub(crate) fn at(address: usize) -> Self {
        Self { address, _memory: Vec::new() }
    }

    pub(crate) fn uninitialized(bytes: usize, alignment: usize) -> Self {
        let mut memory = Vec::<u8>::with_capacity(bytes + alignment);
        Self { address: (memory.as_mut_ptr() as usize).next_multiple_of(alignment), _memory: memory }
    }
}

/// What any task executes.
#[derive(Debug)]
pub(crate) struct Body {
    pub(crate) function: Outlined,
    pub(crate) variables: Variables,
    pub(crate) is_final: bool,
}

#[derive(Debug)]
pub(crate) struct Deferred {
    pub(crate) body: Body,
    pub(crate) controls: Controls,
    pub(crate) pedigree: Pedigree,
    pub(crate) reductions: Reductions,
    /// The counter of its innermost task group, which includes it until its body has ended.
    pub(crate) taskgroup: Arc<Counter>,
    /// The event of a detached task shares this. The task is complete once both have let go of it.
    pub(crate) completion: Arc<Completion>,
}

/// Those that wait for one task, but not for its descendants.
#[derive(Debug)]
pub(crate) struct Completion {
    /// The counter of its parent's children.
    pub(crate) siblings: Arc<Counter>,
    /// Only a task with dependences has any.
    pub(crate) successors: Option<Arc<Successors>>,
}
