//! Read-only access to the protocol state, for the driver and the simulator.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::ids::{Kind, LockSpace, Range};
use super::message::HeldReport;
use super::pending::Pending;
use super::protocol::LockProtocol;
use super::table::Table;

/// A lock that a local process holds or waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalLock {
    pub inode: u64,
    pub space: LockSpace,
    pub kind: Kind,
    pub range: Range,
    pub pid: u32,
    /// The `owner` of the request. It has no meaning on other nodes.
    #[serde(skip)]
    pub owner: u64,
    pub waiting: bool,
}

impl LockProtocol {
    /// Iterates over the blocked local requests on some inodes, and then over the locks held on them.
    pub(super) fn local(&self, inodes: &RangeInclusive<u64>) -> impl Iterator<Item = LocalLock> {
        let blocked = self.pending.values().filter(|pending| pending.is_waiting());
        let blocked = blocked.filter(|pending| inodes.contains(&pending.inode)).filter_map(|pending| {
            let Pending { inode, owner, pid, range, kind, .. } = *pending;
            Some(LocalLock {
                inode,
                space: owner.space,
                kind: kind?,
                range,
                pid,
                owner: owner.id,
                waiting: true,
            })
        });
        let held = self.local_locks.report_from(*inodes.start());
        let held = held.take_while(|held| inodes.contains(&held.inode));
        blocked.chain(held.map(|HeldReport { inode, owner, pid, range, kind }| LocalLock {
            inode,
            space: owner.space,
            kind,
            range,
            pid,
            owner: owner.id,
            waiting: false,
        }))
    }

    /// Returns the lock tables that this node manages, with their inodes.
    pub fn tables(&self) -> impl Iterator<Item = (u64, &Table)> {
        self.tables.iter().map(|(inode, managed)| (*inode, &managed.table))
    }

    /// Lists the locks that local processes hold.
    pub(super) fn held(&self) -> Vec<LocalLock> {
        self.local(&(0..=u64::MAX)).filter(|lock| !lock.waiting).collect()
    }

    /// Counts the pending local requests.
    pub fn requests(&self) -> usize {
        self.pending.len() + self.lease.withheld.len()
    }

    /// Returns whether no recovery, suspension or table transfer is outstanding.
    pub fn is_quiescent(&self) -> bool {
        self.recovery.is_none()
            && self.suspensions.is_empty()
            && self.forwarding.is_empty()
            && self.early_ops.is_empty()
    }
}
