//! A concurrent, non-moving mark-and-sweep collector for typed objects; see `DESIGN.md`.
//!
//! Each process that uses typed objects attaches a [`Collector`] and implements [`Host`]. Each of its threads
//! allocates and writes references through a [`Local`]. No thread is ever stopped for longer than it takes to
//! report its own roots.
//!
//! - `collector`: attaching, and the background threads.
//! - `leader`: drives all processes through the phases of a cycle.
//! - `worker`: performs each phase on the chunks of one node.
//! - `local`: allocation and the write barrier.
//! - `control`: the shared words through which these communicate.

mod collector;
pub(crate) mod control;
pub(crate) mod leader;
mod local;
mod worker;

pub use collector::Collector;
pub use control::{Cycle, Phase, Urgency};
pub use local::Local;

/// What the collector needs from a language runtime.
pub trait Host: Send + Sync + 'static {
    /// Calls [`Local::enter`] for each thread, at a point where it is outside the methods of its [`Local`].
    /// For [`Phase::Roots`], it also appends all references that the thread holds at that point to `found`.
    ///
    /// A thread that starts later must begin in the same phase. Threads may exchange references only through
    /// the heap, unless all report their roots at the same instant.
    fn handshake(&self, phase: Phase, found: &mut Vec<usize>);

    /// A collection starts once this much has been allocated, or as much as was live, whichever is more. A
    /// host whose handshakes are expensive raises it. A heap that is filling up is collected earlier.
    fn budget_bytes_min(&self) -> u64 {
        32 << 20
    }
}
