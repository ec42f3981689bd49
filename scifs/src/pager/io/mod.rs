//! The entry points for local requests: reads, writes, page faults, prefetch hints and truncation.

mod buffer_pool;
mod prefetch;
mod requests;
pub(super) mod truncate;

pub use prefetch::PrefetchExecutor;
pub(super) use prefetch::prefetch;
pub(super) use requests::PageIo;
