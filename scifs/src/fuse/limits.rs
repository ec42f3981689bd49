//! Bounds on the memory and the threads that users of the mount can make the daemon spend.

/// An amount of requests, and of the bytes that they read or write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) requests: usize,
    pub(super) bytes: usize,
}

/// The largest READ or WRITE request.
pub(super) const TRANSFER_BYTES_MAX: u32 = 1 << 20;

/// The transfers of one user that run at once. Every queue further down is first come, first served, so this
/// is also how many of them can be ahead of another user's request.
pub(super) const USER_RUNNING_MAX: Load = Load { requests: 32, bytes: 12 << 20 };

/// The transfers of all users that run at once. Their buffers are not charged to `memory=`.
pub(super) const RUNNING_MAX: Load = Load { requests: 256, bytes: 24 << 20 };

/// The transfers that wait for their turn. Further ones fail with ENOMEM.
pub(super) const USER_WAITING_MAX: Load = Load { requests: 16_384, bytes: 2 << 30 };
pub(super) const WAITING_MAX: Load = Load { requests: 32_768, bytes: 4 << 30 };

/// The threads that start transfers whose turn has come.
pub(super) const TRANSFER_THREADS: usize = 4;

/// The threads of each pool for blocking operations. All but one start on demand. A job that waits for a
/// particular member, which may be silent, keeps its thread but does not count.
pub(super) const THREADS_PER_POOL: usize = 32;

/// The bounds of a [`super::inode_pool::InodePool`].
#[derive(Clone, Copy, Debug)]
pub(super) struct InodePoolLimits {
    pub(super) threads: usize,
    pub(super) queued_per_inode: usize,
    pub(super) queued: usize,
}

/// Notifications about dentries. A thread waits for the lock of the directory.
pub(super) const DENTRY_INVALIDATIONS: InodePoolLimits =
    InodePoolLimits { threads: 1024, queued_per_inode: 1024, queued: 16_384 };

/// Invalidations of truncated pages. A thread may wait for a local truncation, which may wait for the
/// invalidation of another file until it times out, so there are many threads.
pub(super) const PAGE_INVALIDATIONS: InodePoolLimits =
    InodePoolLimits { threads: 256, queued_per_inode: 16_384, queued: 65_536 };

/// The threads that wait for the kernel's inodes, and those that call the kernel for them. A job must not
/// queue behind a blocked one, so this limit is too high to be reached in practice.
pub(super) const INODE_THREADS_MAX: usize = 1 << 14;

/// How long a request waits for a correction of the kernel's inode that may need a lock which the request
/// holds itself. `docs/reference/waits.md` says what stays uncorrected afterwards.
pub(super) const CORRECTION_WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(1);

/// The same for lowering the size. This is shorter because every chown(2) holds that lock.
pub(super) const SHRINK_WAIT_MAX: std::time::Duration = std::time::Duration::from_millis(250);

/// The descriptors of one process among which a revocation looks for inherited locks. Those have low numbers.
pub(super) const DESCRIPTORS_INSPECTED_MAX: usize = 256;

/// The threads that are remembered as not working under a lost lock. Each takes a descriptor.
pub(super) const UNAFFECTED_THREADS_MAX: usize = 128;

/// The overtaken requests that are remembered, and how long each is awaited. See `state/arrivals.rs`.
pub(super) const MISSING_REQUESTS_MAX: usize = 4096;
pub(super) const MISSING_REQUEST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// The memory for the recent changes of the namespace, which is not charged to `memory=`. A change takes
/// about 250 bytes.
pub(super) const JOURNAL_BYTES_MAX: usize = 4 << 20;

/// The watches of one user, and of all users. Each examines every change.
pub(super) const USER_WATCHES_MAX: usize = 128;
pub(super) const WATCHES_MAX: usize = 1024;
