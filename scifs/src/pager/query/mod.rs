//! Queries about pages and memory. Most combine the state of all members, and none moves a page.
//!
//! Each file has the messages of one subject, and the methods of [`Queries`] that send them.

mod capacity;
mod damage;
mod directory;
mod hot;
mod residency;
mod seek;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use self::capacity::{Capacity, Usage};
pub(super) use self::capacity::{CapacityReporter, PageScan};
pub use self::damage::Damage;
pub(super) use self::directory::DirectoryQuery;
pub(super) use self::hot::HotQuery;
pub use self::hot::{HotPage, HotPages};
pub use self::residency::FileStat;
pub(super) use self::residency::ResidencyQuery;
use super::dispatch::Dispatcher;
use super::shard::Shards;
use crate::peers::Peers;

pub struct Queries {
    dispatcher: Arc<Dispatcher>,
    peers: Arc<Peers>,
    capacity: Arc<CapacityReporter>,
    /// The limit for the queries of system calls, which must outlast the expulsion of a failed member.
    recovery_timeout: Duration,
}

impl Queries {
    pub(super) fn new(
        dispatcher: &Arc<Dispatcher>,
        peers: &Arc<Peers>,
        capacity: &Arc<CapacityReporter>,
        recovery_timeout: Duration,
    ) -> Self {
        Self {
            dispatcher: Arc::clone(dispatcher),
            peers: Arc::clone(peers),
            capacity: Arc::clone(capacity),
            recovery_timeout,
        }
    }

    fn shards(&self) -> &Shards {
        self.dispatcher.shards()
    }
}

impl fmt::Debug for Queries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queries").finish_non_exhaustive()
    }
}
