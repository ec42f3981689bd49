//! Limits of the coherence engine.

/// Pages per extent, the unit of home assignment. 2 MiB, the size of a huge page.
pub const EXTENT_PAGES: u32 = 512;

/// Maximum pages of data in one message, bounded by the fabric's `MESSAGE_BYTES_MAX`.
pub const CARRIED_PAGES_MAX: u16 = 16;

/// Maximum pages covered by a message without data.
pub const MESSAGE_PAGES_MAX: u16 = EXTENT_PAGES as u16;

/// Maximum pages in an input that the driver makes from single pages. Bounds the time for which it holds the
/// shard lock.
pub const RUN_PAGES_MAX: u16 = 64;

/// The copies from which a lazy page is crowded. With fewer, updating all of its writers takes no more
/// messages than invalidating them and letting them fetch the page again.
pub const CROWD_COPIES: usize = 6;

/// A lazy page with this many copies is widely shared. Combining its updates then saves more messages than it
/// takes to gather the parties of a barrier.
pub const WIDELY_SHARED_COPIES: usize = 4;

/// Maximum size of a batch of diff messages, bounded by `MESSAGE_BYTES_MAX`.
pub const DIFF_BATCH_BYTES_MAX: usize = 64 << 10;

/// Maximum size of a diff message, apart from its diff.
pub const DIFF_HEADER_BYTES: usize = 16;

/// Maximum extents in one report message, bounded by `MESSAGE_BYTES_MAX`.
pub const REPORT_ITEMS_MAX: usize = 1024;

/// Maximum extents that a shard rebuilds in the background at once. Bounds the work queued before any
/// message.
pub const REBUILDS_MAX: usize = 1;

/// Maximum home lookups that a shard of a rejoining member has in flight for its retained extents.
pub const RETURN_LOOKUPS_MAX: usize = 8;

/// Maximum buffered messages from future epochs, across all peers. A correct peer sends only its reports and
/// outstanding requests.
pub const FUTURE_MESSAGES_MAX: usize = 1 << 18;

/// Maximum local requests waiting for one page. More than a mapper is expected to have threads.
pub const WAITERS_MAX: usize = 1024;
