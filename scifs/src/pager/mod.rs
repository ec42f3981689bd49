//! The pager stores this node's pages and performs the effects of the coherence engine.
//!
//! # Threads and locks
//!
//! A fault involves no thread handoff. The thread that delivers an event (a FUSE worker, a receive thread or
//! the timer thread) locks the page's shard, steps its engine and performs the effects. Work that may block
//! or lock another shard is collected in `DeferredActions`, which the same thread passes to the `Dispatcher`
//! after unlocking. A thread holds at most one shard lock, and takes it before the locks of a file,
//! a link, the reclaim queue or the contention tracker.
//!
//! # Pages
//!
//! `DESIGN.md` lists what the pager records about a page, who owns each record, and which can combine.
//!
//! # Modules
//!
//! Each module depends only on those listed after it:
//!
//! - `facade`: `Pager`, which assembles the components and hands them out.
//! - `service`: handles RPC messages and the periodic tick.
//! - `snapshot`: this node's part of a consistent cut.
//! - `replicas`: `ReplicaPages`, which protects and keeps pages for replication.
//! - `io`: `PageIo`, for reads, writes, page faults, readahead and truncation.
//! - `membership`: `Lifecycle`, for view changes, lease loss and the handover before leaving.
//! - `reclaim`: frees memory by evicting pages.
//! - `query`: `Queries`, for `lseek`, `scifs stat`, `scifs check`, `scifs hot` and leaving.
//! - `dispatch`: runs deferred actions, such as revocations, retries, completions and timers.
//! - `shard`: the engine shards and everything that runs under a shard lock.
//! - `memory`: watermarks, home placement and the requests that wait for memory.
//! - `net`: the codec (see `WIRE.md`).
//! - `request`: the state of in-flight requests.
//! - `host`: the traits through which the pager calls the rest of the daemon.
//! - `file`: the size, generations, frames and consistency of each file.
//! - `error`, `limits`, `metrics`, `mutation`.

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
mod mutation;
mod net;
mod patience;
mod query;
mod reclaim;
mod replicas;
mod request;
mod service;
mod shard;
mod snapshot;
#[cfg(test)]
mod tests;

pub use error::{PagerError, SnapshotError};
pub use facade::{Pager, PagerConfig};
pub use file::{
    CacheTraffic, CachedSize, Doubts, Extent, Fences, FencingToken, File, FileConsistency, FileFrames,
    FileTable, Generations, KernelState, LocalExtension, PageMask, RaisedDoubts, Run, StaleRanges, segment,
};
pub(crate) use file::{MruList, generation_of, inode_of};
pub(crate) use host::NoProcesses;
pub use host::{KernelCache, PrefillGrant, PrefillPages, ProcessMappings};
pub use io::{PageIo, PrefetchExecutor, PrefetchRange};
pub(crate) use limits::PREFILL_PAGES_MAX;
pub use membership::{Lifecycle, RetainedPages};
pub(crate) use memory::watermarks::high_watermark;
pub use memory::{FreeMemory, WriteRoom};
pub use mutation::Mutation;
pub use query::{Capacity, Damage, FileStat, HotPage, HotPages, Queries, Usage};
pub use replicas::ReplicaPages;
pub use request::{
    CutPages, DirtyFile, FaultRange, MapGrant, PendingWrite, ReceivedPage, WriteGate, WriteLedger,
};
pub use shard::{ByteMask, PageActivity, SnapshotId};
pub use snapshot::{Holding, Snapshot};
