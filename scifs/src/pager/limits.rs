//! The pager's size limits and timeouts.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The number of independently locked engine shards. A power of two, and the same on all members.
pub(super) const SHARDS: usize = 32;

/// The minimum time a node holds a contended page. It is long enough for the faulting process to wake up and
/// store, but short compared to a page migration.
pub(super) const HOLD_MIN: Duration = Duration::from_micros(40);

/// A contended page is kept for another step of this length while its processes have changed it in the last
/// one. It covers their faults on a few other pages.
pub(super) const TURN_STEP: Duration = Duration::from_millis(1);

/// The longest time for which it is kept.
pub(super) const TURN_MAX: Duration = Duration::from_millis(15);

/// The longest time for which a fault waits behind the sweep of another node.
pub(super) const RIVAL_WAIT_MAX: Duration = Duration::from_millis(30);

/// The transfers from which a page gets turns.
pub(super) const TURN_EVENTS_MIN: u32 = 64;

/// The pages per shard whose turns are remembered.
pub(super) const TURN_PAGES_MAX: usize = 256;

/// Timers due within this time are awaited by spinning, which is faster than waking the timer thread.
pub(super) const SPIN_MAX: Duration = Duration::from_micros(15);

/// How long one attempt to change a layout waits for inline revocations on the file.
pub(super) const INLINE_REVOCATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The shortest run that is written from frame to frame, which costs a round trip and a registration on each
/// side. This is the size of the reads of `cat` and `cp`.
pub(super) const TRANSFER_PAGES_MIN: u16 = 32;

/// Each contiguous piece of a run needs a registration of its own. If the pieces are shorter than this on
/// average, the run is copied.
pub(super) const TRANSFER_PIECE_PAGES_MIN: usize = 16;

/// The messages per shard that may wait for the keys of transfers, and the transfers that a shard may expect.
pub(super) const TRANSFER_QUEUE_MAX: usize = 256;

/// In debug builds, a shard checks this many untouched pages after as many critical sections.
pub(super) const INVARIANT_SWEEP_PAGES: usize = 16;

/// Pages punched out of a memfd in one call. This is the capacity of the pipe that they pass through.
pub(super) const PUNCH_PAGES_MAX: u32 = 16;

/// Pages per shard with a flush request for an ack that is not ready yet.
pub(super) const URGENT_ACKS_MAX: usize = 1024;

/// Outgoing acks per shard that may wait to be piggybacked. The list is searched linearly.
pub(super) const DELAYED_ACKS_MAX: usize = 16;

/// Incoming acks per shard that are processed as one batch.
pub(super) const ACK_BATCH_MAX: usize = 16;

/// Writebacks that may queue for a locked shard. Further ones block.
pub(super) const QUEUED_WRITEBACKS_MAX: usize = 65_536;

/// The default time for which requests wait while this node has no lease.
pub(super) const ISOLATION_TIMEOUT: Duration = Duration::from_secs(10);

/// A shard counts as stalled after the isolation timeout divided by this, which equals the failure timeout.
/// Any later, the peers would suspect a partial partition and might expel a healthy member.
pub(super) const STALL_TIMEOUT_DIVISOR: u32 = 5;

/// Messages per shard from nodes that have not appeared in a view yet.
pub(super) const EARLY_MESSAGES_MAX: usize = 65_536;

/// Frames per shard that stay allocated after their page has left, because contended pages soon return. They
/// total about 16 MiB and are the first to be reclaimed.
pub(super) const SPARE_FRAMES_MAX: usize = 128;

/// Spare frames released per acquisition of the shard lock.
pub(super) const SPARE_FRAMES_STEP: usize = 32;

/// From this size on, replying to a read takes longer than waking another thread to do it.
pub(super) const LONG_READ_BYTES: usize = 128 << 10;

/// The sizes and number of pooled read buffers.
pub(super) const BUFFER_BYTES: RangeInclusive<usize> = 64 << 10..=1 << 20;
pub(super) const POOLED_BUFFERS_MAX: usize = 8;

/// The time limit for all replies to a query.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before a query is repeated because a member was not yet connected or was recovering.
pub(super) const QUERY_RETRY_DELAY: Duration = Duration::from_millis(5);

/// Page ranges in one directory or residency query.
pub(super) const SCAN_RANGES_MAX: usize = 4096;

/// The pages and runs that a directory query collects in one pass over a shard, which occupies a receive
/// thread. The requester asks again for the rest.
pub(super) const SCAN_PAGES_MAX: usize = 8192;
pub(super) const SCAN_RUNS_MAX: usize = 256;

/// The shape of the contention tracker. A set has one 4 KiB baseline and an entry may have a 512-byte mask,
/// so the tracker stays below 2.5 MiB.
pub(super) const HOT_SETS: usize = 256;
pub(super) const HOT_WAYS: usize = 8;

/// The misses in its set that a tracked page survives for each of its events, and at most.
pub(super) const HOT_SCORE_STEP: u32 = 16;
pub(super) const HOT_SCORE_MAX: u32 = 1024;

/// The transfers and diffs from which a page is sampled and reported.
pub(super) const HOT_EVENTS_MIN: u32 = 4;

/// A page that stays hot is sampled during one burst of events per period. The period is prime, so that it
/// does not follow the cycles of a program.
pub(super) const HOT_SAMPLE_BURST: u32 = 8;
pub(super) const HOT_SAMPLE_PERIOD: u32 = 61;

/// After this time without an event, a tracked page may be replaced, and its next event restarts its counts.
pub(super) const HOT_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a page is reported after its last event.
pub(super) const HOT_RETENTION: Duration = Duration::from_secs(60);

/// Hot pages in the reply of one member, and of all members together.
pub(super) const HOT_REPLY_PAGES_MAX: usize = 1024;
pub(super) const HOT_QUERY_PAGES_MAX: usize = 16_384;

/// The largest readahead window of most streams.
pub(super) const READAHEAD_PAGES_MAX: u32 = 512;

/// A long stream may look further ahead: by the distance that it has covered, divided by the divisor, up to
/// the maximum. Several shards then work for it at once, and its process runs while frames are being
/// allocated.
pub(super) const LONG_READAHEAD_DIVISOR: u32 = 4;
pub(super) const LONG_READAHEAD_PAGES_MAX: u32 = 2048;

/// The most pages in one request for readahead. A reader can supply the next one only when all have arrived.
pub(super) const READAHEAD_STEP_PAGES: u32 = 256;

/// Readahead pauses while this many pages of the node are in transit. With the prefetch windows, they must
/// total less than `LINK_QUEUE_BYTES_MAX`, because one peer may supply them all.
pub(super) const BUSY_PAGES_MAX: usize = 4096;

/// Writes of more pages than this trigger no readahead.
pub(super) const READAHEAD_WRITE_PAGES_MAX: u32 = 32;

/// The size range of one page cache prefill. A smaller one is not worth the system call.
pub(crate) const PREFILL_PAGES_MAX: u32 = 128;
pub(super) const PREFILL_PAGES_MIN: usize = 4;

/// The size and number of concurrent prefetch windows. The replies must total far less than
/// `LINK_QUEUE_BYTES_MAX`.
pub(super) const PREFETCH_WINDOW_PAGES: u32 = 1024;
pub(super) const PREFETCH_WINDOWS: usize = 2;

/// Descriptors that memfds leave for connections and attaching processes, capped at half the open file limit.
pub(super) const DESCRIPTOR_RESERVE: u64 = 512;

/// Beyond this many memfds, those of idle files are closed. Only files on the fast path have one.
pub(super) const IDLE_MEMFDS_MAX: usize = 256;

/// The heap memory charged for a `File`, including the indexes of its first frames.
pub(super) const FILE_HEAP_BYTES: usize = 1280;

/// The heap memory charged for locating one frame: a hash table slot and a free list entry.
pub(super) const FRAME_INDEX_BYTES: usize = 24;

/// Deleted inodes remembered in order to ignore messages from members that have not seen the deletion.
pub(super) const DELETED_FILES_MAX: usize = 65_536;

/// Ranges of truncated segments remembered in order to ignore messages from members that still use them.
pub(super) const DROPPED_RANGES_MAX: usize = 16_384;

/// Pages that reclaim may have in flight, and that it examines per acquisition of a shard lock.
pub(super) const EVICTING_PAGES_MAX: usize = 1024;
pub(super) const RECLAIM_RUN_PAGES_MAX: u64 = 64;

/// Pages that a reclaim pass examines unless a request is waiting.
pub(super) const RECLAIM_SCAN_PAGES_MAX: u64 = 16_384;

/// Deactivated pages take up the memory budget divided by this. A page stays if it is used while that much
/// memory is evicted.
pub(super) const INACTIVE_DIVISOR: u64 = 8;

/// The pages beyond its read reserve that a node frees at the expense of members that are short of memory.
pub(super) const URGENT_RECLAIM_PAGES: u64 = 256;

/// Pages per reclaim pass that are offered to members that seem to be full.
pub(super) const FULL_HOME_PROBES_MAX: usize = 64;

/// After this time, an eviction counts as ignored, and its recipient is avoided for `REFUSAL_RETENTION`.
pub(super) const EVICTION_TIMEOUT: Duration = Duration::from_millis(50);
pub(super) const REFUSAL_RETENTION: Duration = Duration::from_millis(200);

/// Reclaim asks again for the ack of a page after this time, because the page may be in another transfer by
/// then.
pub(super) const ACK_REQUEST_RETENTION: Duration = Duration::from_millis(200);

/// The pages that are read from the spill file or repaired at once, and the longest delay while the budget is
/// overdrawn.
pub(super) const SPILL_LOAD_PAGES_MAX: usize = 64;
pub(super) const SPILL_LOAD_DELAY_MAX: Duration = Duration::from_millis(200);

/// A node that can spill keeps the budget divided by the divisor free in addition, up to the maximum. That
/// absorbs its own writes and the evictions of other members while it waits for the disk.
pub(super) const SPILL_HEADROOM_DIVISOR: u64 = 8;
pub(super) const SPILL_HEADROOM_BYTES_MAX: u64 = 16 << 20;

/// A writer that asks for room stops this far above the high watermark. Concurrent writes and the metadata of
/// the new pages then do not start reclaim.
pub(super) const STORE_MARGIN_BYTES: u64 = 512 << 10;

/// Requests that may wait for memory. Further ones fail immediately.
pub(super) const PARKED_MAX: usize = 4096;

/// The read reserve is the memory budget divided by the divisor, up to the maximum.
pub(super) const READ_RESERVE_DIVISOR: u64 = 16;
pub(super) const READ_RESERVE_BYTES_MAX: u64 = 16 << 20;

/// Written pages that can be evicted to their home may use the read reserve until this fraction of it is
/// left. They stay here if the home fills up.
pub(super) const CRITICAL_RESERVE_DIVISOR: u64 = 2;

/// Metadata may use the read reserve until this fraction of it is left.
pub(super) const METADATA_RESERVE_DIVISOR: u64 = 4;

/// A node of a full cluster keeps this fraction of its read reserve free by moving pages into the reserves of
/// others. They accept pages while they have more than metadata may use, which is above this and below what
/// new pages may use. So a member with room always exists, and it has no need to return the pages.
pub(super) const EXCHANGE_RESERVE_DIVISOR: u64 = 8;

/// After this time, a write that waits for memory checks whether its page exists already.
pub(super) const HOLE_CHECK_DELAY: Duration = Duration::from_millis(250);

/// The least time for which a request waits for other members. So long does it wait for memory while pages are on
/// their way to a member or a disk that has room. The shorter timeouts below do not run meanwhile, since such a
/// cluster is slow and not full.
pub(super) const MEMBER_WAIT_MIN: Duration = Duration::from_secs(30);

/// How long a write waits for memory while no eviction is in progress but other members have room.
pub(super) const WRITE_STALL_TIMEOUT: Duration = Duration::from_millis(500);

/// How long after the deletion of a file the other members may still report its memory as used.
pub(super) const FREED_MEMORY_DELAY: Duration = Duration::from_secs(2);

/// How long a write waits while evictions are in progress, which can be slow on a busy machine. The homes may
/// be full too, so this is also how long a write to a full cluster takes to fail.
pub(super) const WRITE_PARK_TIMEOUT: Duration = Duration::from_secs(2);

/// The total time a write may wait for memory. Without it, a trickle of freed frames could keep a large write
/// going for minutes.
pub(super) const WRITE_TOTAL_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a read waits for memory. Read copies can always be evicted, so memory will become available.
pub(super) const READ_PARK_TIMEOUT: Duration = Duration::from_secs(5);

/// The earlier snapshots for which changes are tracked. Each costs a bitmap update per write fault.
pub(super) const SNAPSHOT_BASES_MAX: usize = 8;

/// A snapshot's copies are read before its other pages while less than the budget divided by this is free.
pub(super) const SNAPSHOT_LOW_MEMORY_DIVISOR: u64 = 4;

/// The interval at which a snapshot checks for the requests and transfers that it waits for.
pub(super) const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_micros(100);

/// Pages that a leaving node may have in flight.
pub(super) const HANDOVER_PAGES_MAX: usize = 4096;

/// The interval at which a leaving node checks its progress.
pub(super) const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// After this time without progress, unaccepted pages are offered to the next member.
pub(super) const HANDOVER_RETRY_AFTER: Duration = Duration::from_millis(50);

/// After this time without progress, a handover fails. Unless it is forced, the departure then asks the
/// members for their capacity again and retries.
pub(super) const HANDOVER_STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Pages that a handover or a page count examines per acquisition of a shard lock.
pub(super) const HELD_SCAN_PAGES_MAX: usize = 1024;

/// Capacity queries that may wait for a page count. Further ones fail.
pub(super) const CAPACITY_QUERIES_MAX: usize = 16;

/// The maximum size of one read or write.
pub(super) const ACCESS_PAGES_MAX: u64 = 65_536;

/// Twins may take up the memory budget divided by this. Further writes need ownership of their pages.
pub(super) const TWIN_MEMORY_DIVISOR: u64 = 8;

/// A twinned page is write-protected after this many flushes without a change. A flush compares it in a
/// small fraction of the time of a write fault.
pub(super) const TWIN_IDLE_FLUSHES: u8 = 16;

/// With many twins, fewer flushes are needed, so that all idle twins together cost at most this many
/// comparisons. Such pages are written in runs, which share one fault.
pub(super) const TWIN_IDLE_COMPARISONS_MAX: usize = 4096;

/// Twins compared per acquisition of a shard lock.
pub(super) const FLUSH_BATCH_PAGES: usize = 64;

/// An inline release with more twins and unacked diffs than this gets real-time priority, as do those of an
/// LU factorization. For a shorter one, that is not worth two system calls.
pub(super) const SHORT_FLUSH_PAGES_MAX: usize = 64;

/// A release with more twins and unacked diffs than this runs on the flush thread.
pub(super) const INLINE_FLUSH_PAGES_MAX: usize = 1024;

/// A barrier sends its diffs early only if the node has at most this many twins and unacked diffs. Larger updates
/// fill their messages anyway, and should travel while other parties are still working.
pub(super) const EARLY_PAGES_MAX: usize = 64;

/// This many barriers send their diffs early after a diff for a widely shared page. A round of a program may have
/// several barriers with diffs, of which only one follows a reduction.
pub(super) const EARLY_BARRIERS: u8 = 16;

/// The flush thread pauses while this many diffs are unacked.
pub(super) const UNACKED_DIFFS_MAX: usize = 2048;

/// The interval at which lazy writes are flushed even without a release.
pub(super) const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// Separate ranges of a lazy file that can be pinned. Further ones are merged with a neighbour.
pub(super) const PINNED_RANGES_MAX: usize = 4096;

/// Ranges of a lazy file that can have their own unit of diffs.
pub(super) const DIFF_UNIT_RANGES_MAX: usize = 16;

/// The diffs that a lazy page receives without a sign of use, once its extent has had an invalidation.
pub(super) const UPDATE_CREDIT: u8 = 64;

/// After this many scattered faults in an extent, the whole extent is fetched. That takes
/// about as long as they did.
pub(super) const DENSE_FAULTS: u32 = 12;

/// Extents of a file whose faults are counted. This covers a lookup table of 128 GiB.
pub(super) const TRACKED_EXTENTS_MAX: usize = 65_536;

/// The prefetched runs that a file remembers. The pages of others are mapped like any that are present.
pub(super) const PREFETCHED_RUNS_MAX: usize = 4096;

/// The longest range that is requested at once because it was accessed before.
pub(super) const REPEAT_PAGES_MAX: u32 = 1024;
