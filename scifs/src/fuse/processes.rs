//! Asks /proc which processes may work under a lock that another process has taken. FUSE reports neither
//! fork(2) nor the inheritance of descriptors.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use fuser::INodeNo;
use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};

use super::convert::inode_of;
use super::limits::DESCRIPTORS_INSPECTED_MAX;
use crate::namespace::Inode;
use crate::vm::Ancestry;

/// Returns the PIDs of the process that opened a file and of its ancestors.
pub(super) fn lineage(opener: Ancestry) -> BTreeSet<u32> {
    let mut lineage = BTreeSet::from([opener.process, opener.parent]);
    // Either may have exited since the file was opened.
    let mut next = vec![opener.process, opener.parent];
    while let Some(process) = next.pop() {
        // Every chain ends in 0, which also stands for each holder whose PID is unknown.
        if let Some(Ancestry { parent, .. }) = Ancestry::of_thread(process)
            && parent != 0
            && lineage.insert(parent)
        {
            next.push(parent);
        }
    }
    lineage
}

/// Counts the descriptors that a process has for each file in the mount whose `st_dev` is `device`. Causes no
/// FUSE request.
pub(super) fn open_files(process: u32, device: u64) -> BTreeMap<Inode, usize> {
    let mut inodes = BTreeMap::new();
    let Ok(descriptors) = fs::read_dir(format!("/proc/{process}/fd")) else { return inodes };
    for descriptor in descriptors.flatten().take(DESCRIPTORS_INSPECTED_MAX) {
        if let Ok(stat) = statx(CWD, descriptor.path(), AtFlags::STATX_DONT_SYNC, StatxFlags::INO)
            && makedev(stat.stx_dev_major, stat.stx_dev_minor) == device
        {
            // The kernel may have the node ID; see `convert::entry_attr`.
            *inodes.entry(inode_of(INodeNo(stat.stx_ino))).or_default() += 1;
        }
    }
    inodes
}
