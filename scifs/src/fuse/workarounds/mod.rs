//! Workarounds for limitations of the kernel's FUSE driver and of `fuser`. Each module explains its own.

mod inode_probe;
mod notify_store;
mod prefills;
mod size_extension;
mod sys;
mod writeback_barrier;

pub(super) use inode_probe::{InodeProbe, KernelInode};
pub(super) use notify_store::StoreNotifier;
pub(super) use prefills::{PendingRead, Prefills};
pub(super) use size_extension::SizeExtender;
pub(super) use writeback_barrier::{WritebackBarrier, device_of};
