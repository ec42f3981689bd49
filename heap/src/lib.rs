//! A heap in a SciFS file, shared by any number of processes on any nodes. Every process maps it at the same
//! address, so a reference is an address. A process may be killed at any instruction without harming the
//! others.
//!
//! - [`Heap`] allocates and frees untyped memory, and keeps named roots and the type table.
//! - [`Heap::transaction`] changes that memory atomically, even if the process dies.
//! - [`Runtime`] and [`Mutator`] allocate typed objects, which are garbage collected.
//! - A language runtime with its own roots implements [`gc::Host`] instead.
//! - [`ThreadHeap`] implements `malloc` for a process whose threads run on several nodes.
//! - [`Survey`] tells tools what is at an offset of the file.
//!
//! ```no_run
//! use scifs_heap::{Heap, TypeLayout, Runtime};
//!
//! let heap = Heap::open("/dsm/heap", 1 << 30)?;
//! let layout = TypeLayout { size: 16, references: vec![0], ..TypeLayout::default() };
//! let cell = heap.define_type("cell", &layout)?;
//! let runtime = Runtime::attach(&heap)?;
//! let mutator = runtime.mutator()?;
//! let head = mutator.allocate(cell, 0)?;
//! head.set(0, mutator.lookup("list")?.as_ref())?;
//! head.store(8, 42)?;
//! mutator.bind("list", Some(&head))?;
//! # Ok::<(), scifs_heap::Error>(())
//! ```
//!
//! `DESIGN.md` describes the file format and the algorithms. Each module uses only those after it: `mutator`,
//! `embedded`, `survey`, `compact`, `inspect`, `gc`, `transaction`, `heap`, `file`, `types`, `table`,
//! `allocator`, `chunks`, `region`, `classes`, `fault`, `memory`.

mod allocator;
mod chunks;
mod classes;
mod compact;
mod embedded;
mod error;
mod fault;
mod file;
pub mod gc;
mod heap;
mod inspect;
mod locks;
mod memory;
mod mutator;
mod region;
mod survey;
mod table;
#[cfg(test)]
mod tests;
mod threading;
mod transaction;
mod types;

pub use compact::{Compaction, Conventions, Fixups};
pub use embedded::{Sharing, ThreadHeap};
pub use error::Error;
pub use file::{OpenOptions, Writers};
pub use heap::Heap;
pub use inspect::{Check, Stat, Usage};
pub use locks::AbandonedLock;
pub use mutator::{Handle, Mutator, Runtime};
pub use region::Space;
pub use survey::{Content, DescribedType, Place, Survey};
pub use transaction::{Transaction, TransactionOptions};
pub use types::{Elements, HEADER_BYTES, Type, TypeLayout};
