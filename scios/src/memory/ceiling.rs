//! Keeps a node from taking the last of its host's memory.
//!
//! The *ceiling* is what the node uses, plus the room that its machine and its control groups have left. The
//! budget acts as if it were no larger, so the pager evicts pages as it would on a smaller node. The node's own
//! allocations leave the sum unchanged. Only other memory moves it, such as that of other processes.
//!
//! The allocating thread renews the ceiling after a small part of the host's reserve. However fast the node
//! grows, it can therefore take no more than that part unseen. A timer only adds the changes of an idle node.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use scios_machine::Reading;

use crate::Nanos;
use crate::limits::{
    CEILING_BYTES_MIN, CEILING_SLACK_BYTES_MAX, CEILING_SLACK_DIVISOR, HOST_READING_DIVISOR,
    HOST_READING_INTERVAL, PAGE_BYTES,
};
use crate::sync::Mutex;

const PAGE: u64 = PAGE_BYTES as u64;

/// Measures the host.
pub(super) type ReadHost = Box<dyn Fn() -> io::Result<Reading> + Send + Sync>;

/// The frames that a node uses.
#[derive(Clone, Copy, Debug)]
pub(super) struct Use {
    pub(super) resident: u64,
    pub(super) metadata: u64,
}

/// Without a host, as in simulations, the ceiling is infinite and reads no clock.
pub(super) struct Ceiling {
    host: OnceLock<Host>,
    frames: AtomicU64,
    /// The frames that may be allocated before the next reading.
    allowance: AtomicI64,
}

struct Host {
    read: ReadHost,
    /// The time of the latest reading. It stays locked during one, so that no allocation overtakes it.
    read_at: Mutex<Nanos>,
}

impl Ceiling {
    pub(super) fn new() -> Self {
        Self { host: OnceLock::new(), frames: AtomicU64::new(u64::MAX), allowance: AtomicI64::new(0) }
    }

    pub(super) fn set_host(&self, read: ReadHost) {
        self.host.get_or_init(|| Host { read, read_at: Mutex::new(Nanos::monotonic()) });
    }

    pub(super) fn frames(&self) -> u64 {
        self.frames.load(Ordering::Relaxed)
    }

    /// Counts frames that are about to be allocated. Returns whether the ceiling must be renewed first.
    pub(super) fn spend(&self, frames: u64) -> bool {
        let frames = i64::from(u32::try_from(frames).unwrap_or(u32::MAX));
        self.host.get().is_some() && self.allowance.fetch_sub(frames, Ordering::Relaxed) < frames
    }

    pub(super) fn is_outdated(&self) -> bool {
        let read_at = self.host.get().and_then(|host| host.read_at.try_lock());
        read_at.is_some_and(|read_at| read_at.elapsed() >= HOST_READING_INTERVAL)
    }

    /// Measures the host, and adapts the ceiling.
    pub(super) fn renew(&self, current_use: impl Fn() -> Use) {
        let Some(host) = self.host.get() else { return };
        let mut read_at = host.read_at.lock();
        *read_at = Nanos::monotonic();
        // Other threads allocate and free frames during the reading. The smaller use errs on the safe side.
        let before = current_use();
        // The files of a control group fail once it is removed. The last ceiling then stays.
        let Ok(reading) = (host.read)() else { return };
        let after = current_use();
        let used = Use { resident: before.resident.min(after.resident), ..after };
        let ceiling = next_ceiling(self.frames(), used, reading.room_bytes() / PAGE.cast_signed());
        self.frames.store(ceiling, Ordering::Relaxed);
        let allowance = reading.reserve_bytes() / HOST_READING_DIVISOR / PAGE;
        self.allowance.store(allowance.cast_signed(), Ordering::Relaxed);
    }
}

/// Returns the ceiling for a host with `room` frames beyond its reserve, which may be a negative number.
fn next_ceiling(previous: u64, used: Use, room: i64) -> u64 {
    let total = used.resident + used.metadata;
    // The node may have nowhere to move its pages, and must still work. So the ceiling follows the use down as
    // pages leave, instead of falling below it. It never rises for the sake of this slack.
    let slack = (total / CEILING_SLACK_DIVISOR).min(CEILING_SLACK_BYTES_MAX / PAGE);
    let lowest = previous.min(total + slack).max(used.metadata + CEILING_BYTES_MIN / PAGE);
    total.saturating_add_signed(room).max(lowest)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::memory::{Memory, SegmentMemory};

    const MIB: u64 = 1 << 20;
    const LIMIT_BYTES: u64 = 256 * MIB;
    const RESERVE_BYTES: u64 = 24 * MIB;

    /// A node whose budget is as large as its host, on which other processes run too.
    struct SmallHost {
        memory: Arc<Memory>,
        segment: SegmentMemory,
        others_bytes: Arc<AtomicU64>,
    }

    impl SmallHost {
        fn new(others_bytes: u64) -> Self {
            let memory = Memory::new(LIMIT_BYTES).unwrap();
            let others_bytes = Arc::new(AtomicU64::new(others_bytes));
            let (node, others) = (Arc::downgrade(&memory.budget), Arc::clone(&others_bytes));
            memory.budget.set_host(Box::new(move || {
                let used = node.upgrade().unwrap().status().used_bytes() + others.load(Ordering::Relaxed);
                let free_bytes = LIMIT_BYTES.saturating_sub(used);
                Ok(Reading { limit_bytes: LIMIT_BYTES, free_bytes, is_cgroup: true })
            }));
            Self { segment: memory.segment(0), memory, others_bytes }
        }

        fn set_others(&self, bytes: u64) {
            self.others_bytes.store(bytes, Ordering::Relaxed);
        }

        /// Allocates pages until the node has `bytes` or refuses. Returns what it has.
        fn fill(&self, bytes: u64) -> u64 {
            for page in self.segment.resident_pages()..bytes / PAGE {
                if self.segment.try_populate(page).is_err() {
                    break;
                }
            }
            self.segment.resident_pages() * PAGE
        }
    }

    #[test]
    fn a_growing_node_notices_other_processes_without_a_timer() {
        let host = SmallHost::new(0);
        assert_eq!(host.fill(50 * MIB), 50 * MIB);
        host.set_others(132 * MIB);
        let room = LIMIT_BYTES - RESERVE_BYTES - 132 * MIB;
        assert!((room - 2 * MIB..=room).contains(&host.fill(LIMIT_BYTES)));
        let status = host.memory.status();
        assert_eq!((status.budget_bytes, status.withheld_bytes), (LIMIT_BYTES, LIMIT_BYTES - room));
        assert_eq!(status.used_bytes() + status.free_bytes + status.withheld_bytes, LIMIT_BYTES);
    }

    #[test]
    fn a_node_on_a_full_host_gets_its_minimum_and_later_regains_the_rest() {
        let host = SmallHost::new(LIMIT_BYTES);
        assert!((7 * MIB..=CEILING_BYTES_MIN).contains(&host.fill(LIMIT_BYTES)));
        host.set_others(0);
        host.memory.measure_host();
        assert_eq!(host.memory.budget_bytes(), LIMIT_BYTES - RESERVE_BYTES);
    }

    #[test]
    fn a_node_that_cannot_evict_keeps_some_slack_but_gains_none() {
        let host = SmallHost::new(0);
        host.fill(128 * MIB);
        host.set_others(LIMIT_BYTES);
        host.memory.measure_host();
        assert_eq!(host.memory.budget_bytes(), 136 * MIB);
        host.fill(LIMIT_BYTES);
        host.memory.measure_host();
        assert_eq!(host.memory.budget_bytes(), 136 * MIB);
    }

    #[test]
    fn the_ceiling_follows_the_use_down_until_the_host_has_room() {
        let frames = |mib| mib * MIB / PAGE;
        let next = |previous, resident, room: i64| {
            let used = Use { resident: frames(resident), metadata: 0 };
            next_ceiling(frames(previous), used, room * frames(1).cast_signed())
        };
        assert_eq!(next(200, 160, -20), frames(170));
        assert_eq!(next(170, 144, -4), frames(153));
        assert_eq!(next(153, 128, 12), frames(140));
        assert_eq!(next(140, 130, 10), frames(140));
    }

    #[test]
    fn resizing_ends_at_once_if_the_host_withholds_the_difference() {
        let host = SmallHost::new(200 * MIB);
        host.memory.resize(64 * MIB);
        assert_eq!((host.memory.status().budget_bytes, host.memory.budget_bytes()), (64 * MIB, 32 * MIB));
    }
}
