//! Lists the locks that local processes hold or wait for.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::client::Client;
use super::ids::{Kind, LockSpace, Range};
use super::message::HeldReport;
use super::pending::Pending;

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

/// Iterates over the blocked local requests on some inodes, and then over the locks held on them.
pub(super) fn local(client: &Client, inodes: &RangeInclusive<u64>) -> impl Iterator<Item = LocalLock> {
    let blocked = client.pending().iter().map(|(_, pending)| pending).filter(|pending| pending.is_waiting());
    let blocked = blocked.filter(|pending| inodes.contains(&pending.inode)).filter_map(|pending| {
        let Pending { inode, owner, pid, range, kind, .. } = *pending;
        Some(LocalLock { inode, space: owner.space, kind: kind?, range, pid, owner: owner.id, waiting: true })
    });
    let held = client.locks().report_from(*inodes.start());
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

/// Lists the locks that local processes hold.
pub(super) fn held(client: &Client) -> Vec<LocalLock> {
    local(client, &(0..=u64::MAX)).filter(|lock| !lock.waiting).collect()
}
