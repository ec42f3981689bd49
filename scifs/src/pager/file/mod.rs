//! Per-file state, and the mapping from file offsets to coherence pages.

mod fence;
mod layout;
mod mru;
mod page_set;
mod pins;
mod poison;
mod readahead;
mod run;
mod spilled;
mod state;
mod table;

pub use fence::{Fences, FencingToken};
pub(crate) use layout::inode_of;
pub(super) use layout::{generation_of, pages_of, segment, segments};
pub(crate) use mru::MruList;
pub(super) use page_set::PageSet;
pub use page_set::{Extent, PageMask};
pub(super) use readahead::Prediction;
pub(super) use run::{Run, coalesce, message_runs};
pub(super) use state::{FILE_PAGES, Frames, page_range};
pub use state::{File, Runs};
pub use table::FileTable;
