//! The pager stores this node's pages and performs the effects of the coherence engine.
//!
//! # Threads and locks
//!
//! A fault involves no thread handoff. The thread that delivers an event (a FUSE worker, a receive thread or
//! the timer thread) locks the page's shard, steps its engine and performs the effects. Work that may block
//! or lock another shard is collected in `DeferredActions`, which the same thread passes to the `Dispatcher`
//! after unlocking. A thread holds at most one shard lock, and takes it before the locks of a file's layout,
//! a link, the reclaim queue or the contention tracker.
//!
//! # Modules
//!
//! Each module depends only on those listed after it:
//!
//! - `facade`: `Pager`, which assembles the components and forwards calls to them.
//! - `service`: handles RPC messages and the periodic tick.
//! - `snapshot`: this node's part of a consistent cut.
//! - `io`: reads, writes, page faults, readahead and truncation.
//! - `membership`: view changes, lease loss and the handover before leaving.
//! - `reclaim`: frees memory by evicting pages.
//! - `query`: cluster-wide queries for `lseek`, `scifs stat`, `scifs check`, `scifs hot` and leaving.
//! - `dispatch`: runs deferred actions, such as revocations, retries, completions and timers.
//! - `shard`: the engine shards and everything that runs under a shard lock.
//! - `memory`: watermarks, home placement and the requests that wait for memory.
//! - `net`: the codec (see `WIRE.md`).
//! - `request`: the state of in-flight requests.
//! - `host`: the traits through which the pager calls the rest of the daemon.
//! - `file`: per-file frames, layout and size.
//! - `error`, `limits`, `metrics`.

mod dispatch;
mod error;
mod facade;
mod file;
mod host;
mod io;
mod limits;
mod membership;
mod memory;
mod metrics;
mod net;
mod query;
mod reclaim;
mod request;
mod service;
mod shard;
mod snapshot;
#[cfg(test)]
mod tests;

pub use error::{PagerError, SnapshotError};
pub use facade::{Pager, PagerConfig};
pub use file::{Extent, Fences, FencingToken, File, FileTable, PageMask, Runs};
pub(crate) use file::{MruList, inode_of};
pub(crate) use host::NoProcesses;
pub use host::{KernelCache, PrefillPages, ProcessMappings};
pub use io::{PrefetchExecutor, PrefetchRange};
pub use membership::RetainedPages;
pub use memory::FreeMemory;
pub use metrics::PageCounts;
pub use net::repair::ScrubProgress;
pub use query::{Capacity, Damage, FileStat, HotPage, HotPages, Usage};
pub use request::{FaultRange, MapGrant, PendingWrite, ReceivedPage, WriteGate};
pub use shard::{ByteMask, PageActivity};
pub use snapshot::{Holding, Snapshot};
