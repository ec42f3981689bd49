//! Raises the kernel's `i_size`, so that existing mappings can reach the new end of a file.
//!
//! FUSE has no notification for this. However, NOTIFY_STORE extends the file before it copies its data, so a
//! store from an unreadable address updates the size and then fails with EFAULT.
//!
//! In between, the store takes the last page's lock. An in-flight READ may hold that lock while it waits for
//! the very process that is extending the file. The store therefore runs on a helper thread, and the caller
//! continues as soon as that thread finishes or blocks. A store at a negative offset would avoid the lock,
//! but recent kernels reject it (seen on Linux 7.3).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, bounded};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::gettid;
use scios::WorkerPool;
use scios::limits::PAGE_BYTES;
use scios::memory::{Region, RegionSlice};

use super::StoreNotifier;

/// How often the caller checks whether the helper thread has blocked.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A store must not queue behind a blocked one, so this limit is too high to be reached in practice.
const THREADS_MAX: usize = 1 << 14;

pub(crate) struct SizeExtender {
    notifier: Arc<StoreNotifier>,
    unreadable_byte: RegionSlice,
    pool: WorkerPool,
}

impl SizeExtender {
    pub(crate) fn new(notifier: Arc<StoreNotifier>) -> io::Result<Self> {
        // Every access to a mapping of an empty file faults.
        let empty = memfd_create("scifs-unreadable", MemfdFlags::CLOEXEC)?;
        let page = Region::map(empty, PAGE_BYTES as u64).map_err(io::Error::other)?;
        let unreadable_byte = page.whole().part(0, 1).map_err(io::Error::other)?;
        Ok(Self { notifier, unreadable_byte, pool: WorkerPool::new("fuse-extend", THREADS_MAX, THREADS_MAX) })
    }

    /// Raises `i_size` to at least `size`. Does nothing if the kernel has not cached the inode.
    pub(crate) fn extend(&self, inode: u64, size: u64) -> io::Result<()> {
        let Some(last) = size.checked_sub(1) else { return Ok(()) };
        let notifier = Arc::clone(&self.notifier);
        let byte = self.unreadable_byte.clone();
        let (thread_tx, thread_rx) = bounded(1);
        let (result_tx, result_rx) = bounded(1);
        let store = move || {
            let _ = thread_tx.send(gettid());
            // The caller may have stopped waiting.
            let _ = result_tx.send(notifier.store(inode, last, &[byte]));
        };
        self.pool.execute(store).map_err(io::Error::other)?;
        let thread = thread_rx.recv().map_err(io::Error::other)?;
        let mut was_blocked = false;
        loop {
            match result_rx.recv_timeout(POLL_INTERVAL) {
                Ok(Err(error)) if is_expected(&error) => return Ok(()),
                Ok(result) => return result,
                Err(RecvTimeoutError::Disconnected) => return Err(Errno::IO.into()),
                Err(RecvTimeoutError::Timeout) => {
                    let is_blocked = is_in_uninterruptible_sleep(thread);
                    if is_blocked && was_blocked {
                        return Ok(());
                    }
                    was_blocked = is_blocked;
                }
            }
        }
    }
}

fn is_expected(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::FAULT | Errno::NOENT))
}

fn is_in_uninterruptible_sleep(thread: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/self/task/{thread}/stat")).unwrap_or_default();
    // The state follows the thread name, which may itself contain parentheses.
    stat.rsplit(") ").next().is_some_and(|state| state.starts_with('D'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_and_interruptibly_sleeping_threads_do_not_count_as_blocked() {
        assert!(!is_in_uninterruptible_sleep(gettid()));
        let (_stop_tx, stop_rx) = bounded::<()>(1);
        let (thread_tx, thread_rx) = bounded(1);
        std::thread::spawn(move || {
            thread_tx.send(gettid()).unwrap();
            stop_rx.recv()
        });
        assert!(!is_in_uninterruptible_sleep(thread_rx.recv().unwrap()));
    }
}
