//! The prefetch ioctls.

use std::sync::Arc;

use fuser::ReplyIoctl;
use rustix::io::Errno;
use scifs_abi as abi;

use crate::coherence::Mode;
use crate::fuse::reply::Reply;
use crate::fuse::state::{MountState, Pool};
use crate::pager::{PrefetchExecutor, PrefetchRange};
use crate::services::errno::pager_errno;

const READ: u32 = 0;
const WRITE: u32 = 1;

pub(super) fn start_vector(
    state: &Arc<MountState>,
    fh: u64,
    vector: &abi::PrefetchVector,
    reply: Reply<ReplyIoctl>,
) {
    match (vector.ranges.get(..vector.count as usize), vector.flags) {
        (Some(ranges), 0 | abi::PREFETCH_WAIT) => start(state, fh, ranges, vector.flags != 0, reply),
        _ => reply.error(Errno::INVAL),
    }
}

/// Requests the ranges. With `wait`, it replies once they have arrived.
pub(super) fn start(
    state: &Arc<MountState>,
    fh: u64,
    ranges: &[abi::Prefetch],
    wait: bool,
    reply: Reply<ReplyIoctl>,
) {
    let Some(ranges) = ranges.iter().map(decode).collect::<Option<Vec<_>>>() else {
        return reply.error(Errno::INVAL);
    };
    state.with_handle(fh, reply, |services, handle, reply| {
        if !handle.writable && ranges.iter().any(|range| range.mode == Mode::Write) {
            return reply.error(Errno::BADF);
        }
        // Requesting many pages would occupy a FUSE worker for too long.
        state.defer(Pool::Namespace, move |state| {
            if ranges.iter().any(|range| range.offset.saturating_add(range.bytes) > handle.file.size())
                && let Err(errno) = services.metadata.refresh(handle.inode)
            {
                return reply.error(errno);
            }
            let executor = executor(state);
            if !wait {
                services.pager.io().prefetch(&handle.file, &ranges, &executor, |_| ());
                return reply.send(Ok(0));
            }
            let state = Arc::clone(state);
            let id = reply.id();
            state.prefetches.insert(id, |result| reply.send(result.map(|()| 0)));
            services.pager.io().prefetch(&handle.file, &ranges, &executor, move |result| {
                state.prefetches.complete(id, result.map_err(pager_errno));
            });
        });
    });
}

fn decode(&abi::Prefetch { offset, bytes, mode, reserved }: &abi::Prefetch) -> Option<PrefetchRange> {
    match (mode, reserved) {
        (READ, 0) => Some(PrefetchRange { offset, bytes, mode: Mode::Read }),
        (WRITE, 0) => Some(PrefetchRange { offset, bytes, mode: Mode::Write }),
        _ => None,
    }
}

fn executor(state: &Arc<MountState>) -> Arc<PrefetchExecutor> {
    let state = Arc::downgrade(state);
    Arc::new(move |next_window| {
        if let Some(state) = state.upgrade() {
            // If the pool is full, the prefetch ends early.
            state.pools.execute(Pool::Namespace, next_window);
        }
    })
}
