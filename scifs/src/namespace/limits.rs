//! Limits of the namespace.

pub use scifs_control::files::{ADDRESS_END, ADDRESS_FIRST, REPLICAS_MAX};

use scios::limits::{COMMAND_BYTES_MAX, SEGMENT_BYTES_MAX, SNAPSHOT_BYTES_MAX};

/// Maximum length of a file name (NAME_MAX).
pub const NAME_BYTES_MAX: usize = 255;

/// Maximum length of a symlink target: PATH_MAX without the terminating NUL.
pub const TARGET_BYTES_MAX: usize = 4095;

/// Maximum hard links to a file. Subdirectories are limited only by `INODES_MAX`.
pub const LINKS_MAX: u32 = 65_000;

/// Maximum number of inodes, excluding orphans.
pub const INODES_MAX: usize = 1 << 20;

/// Exclusive upper bound on inode numbers, so that an inode and a generation fit in a 64-bit segment ID.
pub const INODE_MAX: u64 = 1 << 40;

/// Maximum generation of a file. Limits the truncates and hole punches over its lifetime.
pub const GENERATION_MAX: u32 = (1 << 24) - 1;

/// The namespace's size budget within a snapshot. The rest is headroom for state that is not counted.
pub const STATE_BYTES_MAX: usize = SNAPSHOT_BYTES_MAX / 4 * 3;

/// The heap memory charged per byte of snapshot budget. It covers the replica, the snapshot in the Raft log
/// and the copies made while the next snapshot is encoded.
pub(super) const HEAP_BYTES_PER_WEIGHT: usize = 5;

/// The heap memory charged for the first B-tree nodes of a directory or of an inode's xattrs.
pub(super) const MAP_HEAP_BYTES: usize = 768;

/// The heap memory charged for the layout of a truncated file, and for each of its pieces, besides their
/// weight. A layout has two B-trees, whose leaves take 160 bytes and may have as few as 8 keys.
pub(super) const LAYOUT_HEAP_BYTES: usize = 128;
pub(super) const PIECE_HEAP_BYTES: usize = 30;

/// The namespace may grow to the smallest member's memory divided by this. Every member holds all of it, and
/// still needs room for its page directory and for the pages that it reads.
pub const MEMORY_SHARE_DIVISOR: u64 = 2;

/// Maximum file size: 16 TiB.
pub const FILE_BYTES_MAX: u64 = SEGMENT_BYTES_MAX;

/// The pieces that a layout may have even if the namespace has used up its share of memory, because punching
/// holes is a way to free memory. A truncate adds at most one piece, and a hole at most two.
pub const GUARANTEED_PIECES: usize = 16_384;

/// Maximum length of an xattr value, chosen so that the name and value fit in one command.
pub const XATTR_VALUE_BYTES_MAX: usize = COMMAND_BYTES_MAX / 4 * 3;

/// Maximum length of an xattr name (XATTR_NAME_MAX).
pub const XATTR_NAME_BYTES_MAX: usize = 255;

/// Maximum total size of an inode's xattrs. Keeps the result of `listxattr` within XATTR_LIST_MAX.
pub const XATTRS_BYTES_MAX: usize = 64 * 1024;

/// Maximum entries in one `ReadDir` reply.
pub const ENTRIES_MAX: usize = 1024;

/// Maximum inodes in one `ReleaseOrphans` command.
pub const RELEASE_ORPHANS_MAX: usize = 2048;

/// Maximum files that a client declares one by one. If it uses more, as `grep -r` does, it declares all files,
/// and its further opens need no commit.
pub const DECLARED_FILES_MAX: usize = 256;

/// Maximum cache leases of all members. Each takes about 40 bytes on every member. Further ones are refused.
pub const LEASES_MAX: usize = 1 << 18;

/// Maximum facts in one list of a command or a recall.
pub const FACTS_MAX: usize = 1024;

/// Maximum files in one `ReportWrites` command.
pub const WRITE_REPORTS_MAX: usize = 512;

/// Maximum commands in one `Batch`. Every member applies them under its cluster lock.
pub const BATCH_COMMANDS_MAX: usize = 512;

/// Maximum replicas of an extent, including those that are being replaced.
pub const EXTENT_REPLICAS_MAX: usize = 2 * REPLICAS_MAX as usize;

/// Maximum changes in one `ChangeReplicas` command.
pub const REPLICA_CHANGES_MAX: usize = 512;

/// The bytes charged to the snapshot budget for the replicas of one extent.
pub(super) const REPLICA_RECORD_WEIGHT: usize = 48;

/// Maximum page groups in one operation on a file's cuts.
pub const CUT_GROUPS_MAX: usize = 1024;

/// The bytes charged to the snapshot budget for a file that has cuts, and for each of its page groups.
pub(super) const CUT_RECORD_WEIGHT: usize = 72;
pub(super) const PAGE_GROUP_WEIGHT: usize = 24;

/// The alignment of the virtual addresses assigned to files.
pub const ADDRESS_UNIT: u64 = 2 << 20;

/// The inode numbers that a forced recovery skips.
pub(super) const RECOVERY_INODE_GAP: u64 = 1 << 24;

/// The generations of each file that a forced recovery skips.
pub(super) const RECOVERY_GENERATION_GAP: u32 = 1 << 14;

/// The revisions that a forced recovery skips.
pub(super) const RECOVERY_REVISION_GAP: u64 = 1 << 24;

/// The hard links under which a change to a file is reported. Every member finds their paths under its
/// cluster lock.
pub const NAMES_REPORTED_MAX: usize = 16;

/// The directories that are recorded for a change. No deeper path fits in PATH_MAX.
pub(super) const PATH_COMPONENTS_MAX: usize = 2048;

/// The length of the error with which a node reports a failed checkpoint.
pub const CHECKPOINT_ERROR_BYTES_MAX: usize = 1024;
