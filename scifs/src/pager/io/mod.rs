//! The entry points for local requests: reads, writes, page faults, prefetch hints and truncation.

mod buffer_pool;
mod direct;
mod faults;
mod prefetch;
mod readahead;
pub(super) mod truncate;

use std::fmt;
use std::sync::Arc;

use scios::Nanos;
use scios::memory::Memory;

use self::buffer_pool::BufferPool;
pub use self::prefetch::{PrefetchExecutor, PrefetchRange};
use crate::coherence::Mode;
use crate::coherence::limits::RUN_PAGES_MAX;
use crate::pager::dispatch::{Admission, CacheRevoker, Dispatcher};
use crate::pager::file::{File, Run};
use crate::pager::membership::LeaseGate;
use crate::pager::request::WritePermit;

/// Starts reads, writes and page faults once the gates admit them, and triggers readahead for them.
///
/// Unless a method says otherwise, its `done` runs once, possibly on another thread, and must not block.
pub struct PageIo {
    gate: Arc<LeaseGate>,
    dispatcher: Arc<Dispatcher>,
    admission: Arc<Admission>,
    cache: Arc<CacheRevoker>,
    memory: Arc<Memory>,
    buffers: BufferPool,
}

/// What a request needs once both gates have let it pass.
struct Permitted<'a> {
    io: &'a PageIo,
    /// Exists for a write.
    permit: Option<WritePermit>,
}

impl PageIo {
    pub(super) fn new(
        gate: &Arc<LeaseGate>,
        dispatcher: &Arc<Dispatcher>,
        admission: &Arc<Admission>,
        cache: &Arc<CacheRevoker>,
        memory: &Arc<Memory>,
    ) -> Self {
        Self {
            gate: Arc::clone(gate),
            dispatcher: Arc::clone(dispatcher),
            admission: Arc::clone(admission),
            cache: Arc::clone(cache),
            memory: Arc::clone(memory),
            buffers: BufferPool::default(),
        }
    }

    /// Runs `request` as soon as this node has a lease, or with `None` if it times out waiting.
    fn when_leased(self: &Arc<Self>, now: Nanos, request: impl FnOnce(Option<&Self>) + Send + 'static) {
        if self.gate.admits(now) {
            request(Some(self));
            return;
        }
        let this = Arc::clone(self);
        self.gate.hold(Box::new(move |is_admitted| request(is_admitted.then_some(&this))));
    }

    /// Works like `when_leased`, but first obtains a write permit if `mode` needs one.
    fn when_permitted(
        self: &Arc<Self>,
        file: &Arc<File>,
        mode: Mode,
        now: Nanos,
        request: impl FnOnce(Option<Permitted<'_>>) + Send + 'static,
    ) {
        let writes = self.dispatcher.shards().writes();
        let permit = if mode == Mode::Write { writes.try_admit(file) } else { None };
        if mode == Mode::Read || permit.is_some() {
            self.when_leased(now, move |io| request(io.map(|io| Permitted { io, permit })));
            return;
        }
        let this = Arc::clone(self);
        writes.admit(file, move |permit| match permit {
            Ok(permit) => {
                // The lease may have expired during the wait, so `now` is of no use.
                let permit = Some(permit);
                this.when_leased(this.gate.now(), |io| request(io.map(|io| Permitted { io, permit })));
            }
            Err(_) => request(None),
        });
    }
}

/// Returns the run at `next` to process under one shard lock, or `None` beyond `last`. Its length is capped
/// to limit the lock hold time.
fn next_batch(file: &File, next: Option<u32>, last: u32) -> Option<Run> {
    let first = next?;
    if first > last {
        return None;
    }
    Some(file.generations().run(first, last.min(first.saturating_add(u32::from(RUN_PAGES_MAX) - 1))))
}

impl fmt::Debug for PageIo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PageIo").finish_non_exhaustive()
    }
}
