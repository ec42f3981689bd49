//! Workarounds for limitations of the kernel's FUSE driver and of `fuser`. Each module explains its own.

mod notify_store;
mod prefills;
mod size_extension;
mod size_probe;
mod sys;
mod writeback_barrier;

pub(super) use self::sys::use_own_descriptors;
pub(super) use notify_store::StoreNotifier;
pub(super) use prefills::{PendingRead, Prefills};
pub(super) use size_extension::SizeExtender;
pub(super) use size_probe::SizeProbe;
pub(super) use writeback_barrier::{WritebackBarrier, device_of};
