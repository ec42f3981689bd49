//! Every bound of this folder, by name.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Slices of the page space with a lock each. All members must have the same number; a power of two.
pub(super) const SHARDS: usize = 32;

/// How long a page stays with a winner before it has to be given on: long enough for the process to be woken and to store,
/// short beside a round trip between kernels.
pub(super) const HOLD_MIN: Duration = Duration::from_micros(40);

/// What is left of a hold time is waited for in place if it is no more than this. Less than a thread takes to wake up.
pub(super) const WAIT_HERE_MAX: Duration = Duration::from_micros(15);

/// How long a change of a file's layout waits at most for threads that are taking pages of it from the kernel.
pub(super) const TAKING_FOR: Duration = Duration::from_secs(1);

/// Pages of each shard that were taken from programs and whose bytes may be kept outside of their file.
pub(super) const POCKET_PAGES: usize = 64;

/// Pages that are taken from programs at once. A pipe holds as many.
pub(super) const TAKEN_PAGES_MAX: u32 = 16;

/// Pages of each shard of which somebody waits for word that can't be given yet.
pub(super) const URGED_MAX: usize = 1024;

/// Pages of each shard of which word may be held back. More of it would only make it longer to look through.
pub(super) const HELD_BACK_MAX: usize = 16;

/// So much word of pages is heard together, for each shard.
pub(super) const WORD_MAX: usize = 16;

/// Parts of pages that the kernel has written back and that wait for one shard. Beyond that the kernel waits.
pub(super) const WRITTEN_BACK_MAX: usize = 65_536;

/// Bytes that may wait for one member that isn't connected or doesn't take them. Beyond that they count as lost.
pub(super) const LINK_QUEUE_BYTES_MAX: usize = 32 << 20;

/// Between two attempts to connect to a member, and between two reports of a break.
pub(super) const REDIAL_EVERY: Duration = Duration::from_millis(200);

/// How long requests wait for a node that is cut off from the others, unless somebody says otherwise.
pub(super) const CUT_OFF_FOR: Duration = Duration::from_secs(10);

/// What part of that others wait for a node that is held up: as long as a silent one is taken for alive. Later they would take it that they can't
/// reach each other, and one of them would have to go that is well.
pub(super) const HELD_UP_PART: u32 = 5;

/// Messages of nodes that are in no view of this node yet, for each shard.
pub(super) const STRANGERS_MAX: usize = 65_536;

/// Frames of each shard that are kept for a moment after their pages left, since contended pages come back: so some 16 MiB, which
/// whoever needs memory gets first.
pub(super) const SPARE_FRAMES_MAX: usize = 128;

/// So many are given back at a time.
pub(super) const SPARE_FRAMES_STEP: usize = 32;

/// A read of so many bytes takes longer to answer than it takes to wake a thread for it.
pub(super) const LONG_READ_BYTES: usize = 128 << 10;

/// How long the buffers of reads are that are kept for the next, and how many of them.
pub(super) const BUFFER_BYTES: RangeInclusive<usize> = 64 << 10..=1 << 20;
pub(super) const BUFFERS_KEPT: usize = 8;

/// Pages that are fetched ahead of a file that is read or written in order.
pub(super) const AHEAD_PAGES_MAX: u32 = 512;

/// Whoever writes more pages at once has none fetched ahead.
pub(super) const WRITTEN_AHEAD_MAX: u32 = 32;

/// Pages that the kernel's cache is given at once before it asks for them; fewer than the least aren't worth a call.
pub(super) const GIVEN_PAGES_MAX: u32 = 128;
pub(super) const GIVEN_PAGES_MIN: usize = 4;

/// Pages of a program's hint that are asked for together, and how many such windows are under way: what comes in answer must
/// stay far below `LINK_QUEUE_BYTES_MAX`.
pub(super) const PREFETCH_WINDOW_PAGES: u32 = 1024;
pub(super) const PREFETCH_WINDOWS: usize = 2;

/// Half of so many descriptors, or of the limit if that is lower, aren't used for files; a quarter, if all files that have one are in use.
pub(super) const DESCRIPTORS_KEPT: u64 = 1024;

/// So many files give back their descriptors at once when there are too few.
pub(super) const RESTED_AT_ONCE: usize = 128;

/// Inodes of deleted files that are remembered, to ignore what members that don't know yet say about them.
pub(super) const GONE_FILES_MAX: usize = 65_536;

/// When a request has waited for so long for memory, pages leave that are mapped, and others are asked to take in what can't go home.
/// Those that were asked to leave before may have no home that takes them.
pub(super) const MAPPED_AFTER: Duration = Duration::from_millis(10);

/// Pages that other members are asked to take in at a time.
pub(super) const OFFERED_PAGES_MAX: usize = 128;

/// Pages that are offered at a time to homes that had no room when they were last heard of.
pub(super) const ASKED_IN_VAIN_MAX: usize = 64;

/// Requests that wait for memory. Further ones are refused at once.
pub(super) const PARKED_MAX: usize = 4096;

/// Memory that is kept for pages that are only read: this part of the budget, but no more than so many bytes.
pub(super) const READERS_SHARE: u64 = 16;
pub(super) const READERS_BYTES_MAX: u64 = 16 << 20;

/// This part of it is lent to pages that are on their way to their home: if that takes none any more, they stay.
pub(super) const PASSING_SHARE: u64 = 2;

/// How long writes wait for memory while none is on its way, but other members have some.
pub(super) const PARKED_FOR: Duration = Duration::from_millis(500);

/// How long writes wait while pages are leaving, which on a busy machine takes a while: each passes through some threads. Their homes
/// may be full as well, so this is how long a write into a full cluster takes to be refused.
pub(super) const WRITE_PARKED_FOR: Duration = Duration::from_secs(2);

/// How long a write waits for memory all in all. Where little is left it gets some now and then, and would go on for minutes.
pub(super) const WRITE_MAX: Duration = Duration::from_secs(5);

/// How long reads wait: what was fetched to be read can always leave, so there will be room, however busy the machine is.
pub(super) const READ_PARKED_FOR: Duration = Duration::from_secs(5);

/// Pages of a node that leaves which are on their way to others at any time.
pub(super) const HAND_OVER_PAGES_MAX: usize = 4096;

/// Between two looks at what has become of them.
pub(super) const HAND_OVER_LOOK: Duration = Duration::from_millis(1);

/// After this time a page that nobody has taken is offered to the next member.
pub(super) const HAND_OVER_AGAIN: Duration = Duration::from_millis(50);

/// Nobody has taken anything for so long: there is no room for the rest.
pub(super) const HAND_OVER_STALL: Duration = Duration::from_secs(3);

/// How long a node that leaves is at most busy with what it holds.
pub(super) const HAND_OVER_MAX: Duration = Duration::from_secs(600);

/// Pages in one request from or to a file.
pub(super) const ACCESS_PAGES_MAX: u64 = 65_536;
