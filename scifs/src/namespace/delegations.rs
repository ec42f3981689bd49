//! Size delegations.
//!
//! A member that is the only one to have a file open may hold its size delegation. It can then extend the
//! file without a consensus round for each write. An operation by another member that needs the size fails
//! with `SizeDelegated`. That member's client recalls the delegation and retries.
//!
//! The delegation of an expelled member is *suspended*. Other members see the last reported size, and the
//! holder may still report the true size when it rejoins. If another member needs to extend the file first,
//! the delegation ends and the data beyond EOF is discarded.

use serde::{Deserialize, Serialize};

use super::attr::{Inode, Time};
use super::command::WriteReport;
use super::error::FsError;
use super::query::{Query, QueryResult};
use super::state::Namespace;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Delegation {
    pub(super) member: u32,
    /// Log index of the grant or of the latest truncate. Size reports based on an earlier index are stale.
    pub(super) since: u64,
}

impl Namespace {
    /// Returns whether a file's size may be delegated. That of a file with an address may not, because a
    /// neighbouring address range can prevent it from growing.
    pub(super) fn is_delegable(&self, inode: Inode) -> bool {
        self.node(inode).and_then(|node| node.file()).is_ok_and(|file| file.address.is_none())
    }

    pub(super) fn grant_delegation(&mut self, inode: Inode, delegate: Option<u32>) {
        if let Some(member) = delegate
            && self.members.contains(&member)
            && self.is_delegable(inode)
        {
            let delegation = Delegation { member, since: self.applied };
            // Never replace an existing holder, which may have an unreported size.
            self.delegations.entry(inode).or_insert(delegation);
        }
    }

    /// Invalidates the holder's in-flight size reports after the size was set explicitly.
    pub(super) fn invalidate_size_reports(&mut self, inode: Inode) {
        if let Some(delegation) = self.delegations.get_mut(&inode) {
            delegation.since = self.applied;
        }
    }

    /// Makes the replicated size final: ends a suspended delegation, and fails if there is an active one.
    pub(super) fn require_undelegated(&mut self, inode: Inode) -> Result<(), FsError> {
        match self.delegations.get(&inode) {
            None => Ok(()),
            Some(_) if self.is_suspended(inode) => {
                // Pages past EOF must read as zeros.
                self.discard_past_eof(inode)?;
                self.delegations.remove(&inode);
                Ok(())
            }
            Some(delegation) => Err(FsError::SizeDelegated { holder: delegation.member, inode }),
        }
    }

    pub(super) fn is_suspended(&self, inode: Inode) -> bool {
        self.delegations.get(&inode).is_some_and(|delegation| !self.members.contains(&delegation.member))
    }

    /// Iterates over the files whose size is delegated to `member`, which may have been expelled.
    pub fn delegated_to(&self, member: u32) -> impl Iterator<Item = Inode> {
        self.delegations.iter().filter(move |(_, d)| d.member == member).map(|(inode, _)| *inode)
    }

    /// Returns whether `member` holds the file's size delegation.
    pub fn holds_delegation(&self, inode: Inode, member: u32) -> bool {
        self.delegations.get(&inode).is_some_and(|delegation| delegation.member == member)
    }

    /// Runs a query on behalf of a member. Fails if the result contains a size delegated to another member.
    pub fn query_for(
        &self,
        query: &Query,
        requester: impl FnOnce() -> Option<u32>,
    ) -> Result<QueryResult, FsError> {
        let found = self.query(query)?;
        let inode = match &found {
            QueryResult::Attr(attr) => attr.inode,
            QueryResult::File(info) => info.attr.inode,
            _ => return Ok(found),
        };
        match self.delegations.get(&inode) {
            Some(delegation) if !self.is_suspended(inode) && requester() != Some(delegation.member) => {
                Err(FsError::SizeDelegated { holder: delegation.member, inode })
            }
            _ => Ok(found),
        }
    }

    /// Applies a member's write reports, ignoring those for deleted files.
    pub(super) fn report_writes(&mut self, member: u32, files: &[WriteReport]) {
        for report in files {
            let delegation = self.delegations.get(&report.inode);
            if delegation
                .is_some_and(|delegation| delegation.member == member && delegation.since <= report.index)
            {
                if self.node(report.inode).is_ok_and(|node| node.attr(report.inode).size < report.size)
                    && let Err(error) = self.set_size(report.inode, report.size)
                {
                    // A file without an address can fail only by exceeding the maximum size.
                    tracing::error!(%error, inode = report.inode, "delegation holder reported an invalid size");
                }
                if self.is_suspended(report.inode) {
                    if let Err(error) = self.require_undelegated(report.inode) {
                        tracing::warn!(inode = report.inode, %error, "failed to discard writes past EOF");
                    }
                } else if !report.keep_delegation {
                    self.delegations.remove(&report.inode);
                }
            }
            if let Some(written) = report.written {
                self.touch(report.inode, written);
            }
        }
    }

    /// Applies a lazily reported write time, unless `mtime` was set after the write.
    fn touch(&mut self, inode: Inode, written: Time) {
        if let Ok(node) = self.node_mut(inode)
            && written > node.mtime_set_at
        {
            node.mark_modified(written);
        }
    }
}
