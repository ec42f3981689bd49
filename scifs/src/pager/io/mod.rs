//! The entry points for local requests: reads, writes, page faults, prefetch hints and truncation.

mod buffer_pool;
mod prefetch;
mod requests;
pub(super) mod truncate;

pub(super) use prefetch::prefetch;
pub use prefetch::{PrefetchExecutor, PrefetchRange};
pub(super) use requests::PageIo;
