//! Memory pressure on this node and across the cluster. The eviction itself is in `pager::reclaim`.

mod placement;
mod queue;
pub(super) mod watermarks;

pub use placement::FreeMemory;
pub(super) use placement::{FirstTouchPlacement, Room};
pub(super) use queue::{PASS_INTERVAL, Parked, Progress, ReclaimQueue, Waiters};
pub use watermarks::WriteRoom;
