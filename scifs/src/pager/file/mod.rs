//! Per-file state, and the mapping from file offsets to coherence pages.
//!
//! A [`File`] consists of independent parts, each with its own locks: `size`, `generations` and the `frames`
//! that they guard, `consistency`, `doubts`, `kernel`, `readahead`, `rival` and `fence`.

mod consistency;
mod deletions;
mod doubts;
mod fence;
mod frames;
mod generations;
mod kernel;
mod mru;
mod page_set;
mod pins;
mod readahead;
mod rival;
mod run;
mod segment;
mod size;
mod sparse_map;
mod spilled;
mod state;
mod table;
mod upgrades;

pub use consistency::FileConsistency;
pub use doubts::{Doubts, RaisedDoubts};
pub use fence::{Fences, FencingToken};
pub use frames::FileFrames;
pub(super) use frames::{FrameList, LayoutChange};
pub use generations::{Generations, StaleRanges};
pub use kernel::{CacheTraffic, KernelState};
pub(crate) use mru::MruList;
pub(super) use page_set::PageSet;
pub use page_set::{Extent, PageMask};
pub(super) use readahead::{Fetch, Scattered};
pub use run::Run;
pub(super) use run::{coalesce, message_runs};
pub use segment::segment;
pub(super) use segment::{ALL_SEGMENTS, FILE_PAGES, page_range, pages_in_generation, pages_of, segments};
pub(crate) use segment::{generation_of, inode_of};
pub use size::{CachedSize, LocalExtension};
pub(super) use spilled::SpilledPage;
pub use state::File;
pub use table::FileTable;
