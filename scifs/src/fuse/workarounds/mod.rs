//! Workarounds for limitations of the kernel's FUSE driver and of `fuser`. Each module explains its own.

mod notify_store;
mod own_mount;
mod prefills;
mod sys;
mod writeback_barrier;

pub(super) use notify_store::StoreNotifier;
pub(super) use own_mount::{OwnMount, Purpose, device_of, observe};
pub(super) use prefills::{PendingRead, Prefills};
pub(super) use writeback_barrier::WritebackBarrier;
