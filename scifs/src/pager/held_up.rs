//! Notices that a thread doesn't come out of a shard any more. Whoever maps pages for a program, or keeps it from writing, waits for its kernel; and a
//! program can see to it that this lasts for ever. All members would wait for that shard then. So this node gives up its membership, which lets them go on
//! without it, and comes back when the thread does.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use scios::limits::TICK_MS;

use super::limits::{HELD_UP_PART, SHARDS};
use super::pages::Pages;

#[derive(Debug, Default)]
pub(super) struct Watched {
    shard: AtomicUsize,
    /// How often in a row it was locked.
    ticks: AtomicU64,
}

impl Pages {
    /// Called by every tick, which is why time counts only while this node runs. Looks at one shard after the other, and stays with one that is
    /// locked: of so many looks at a shard that is only busy one would find it free.
    pub(super) fn give_up_if_held_up(&self) {
        let Watched { shard, ticks } = &self.watched;
        let number = shard.load(Ordering::Relaxed);
        let most = (self.patience / HELD_UP_PART).as_millis() as u64 / TICK_MS;
        if self.shards.get(number).is_none_or(|shard| shard.try_lock().is_some()) {
            shard.store((number + 1) % SHARDS, Ordering::Relaxed);
            ticks.store(0, Ordering::Relaxed);
        } else if ticks.fetch_add(1, Ordering::Relaxed) == most {
            self.membership.rejoin(
                "it waits for a program whose memory can't be changed; end the one that hangs (ps shows it in state D)",
            );
        }
    }
}
