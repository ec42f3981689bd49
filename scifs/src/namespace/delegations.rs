//! Size delegations.
//!
//! A member that is the only one to have a file open may hold its size delegation. It can then extend the
//! file without a consensus round for each write. An operation by another member that needs the size fails
//! with `SizeDelegated`. That member's client recalls the delegation and retries.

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
    /// Returns whether `member` may hold the delegation. A file with an address is never delegated, because a
    /// neighbouring address range may prevent it from growing.
    pub(super) fn can_delegate(&self, inode: Inode, member: u32) -> bool {
        let file = self.node(inode).and_then(|node| node.file());
        self.members.contains(&member) && file.is_ok_and(|file| file.address.is_none())
    }

    pub(super) fn grant_delegation(&mut self, inode: Inode, delegate: Option<u32>) {
        if let Some(member) = delegate
            && self.can_delegate(inode, member)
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

    /// Fails if the size is delegated, in which case the replicated size may be stale.
    pub(super) fn check_not_delegated(&self, inode: Inode) -> Result<(), FsError> {
        match self.delegations.get(&inode) {
            Some(delegation) => Err(FsError::SizeDelegated { holder: delegation.member, inode }),
            None => Ok(()),
        }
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
            Some(delegation) if requester() != Some(delegation.member) => {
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
                if !report.keep_delegation {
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

    /// Revokes the delegations of departed members. Each file keeps its last reported size. Data written
    /// beyond it is discarded, because pages past EOF must read as zeros.
    pub(super) fn revoke_departed_delegations(&mut self) {
        let members = &self.members;
        let revoked: Vec<Inode> = self
            .delegations
            .extract_if(.., |_, delegation| !members.contains(&delegation.member))
            .map(|(inode, _)| inode)
            .collect();
        for inode in revoked {
            if let Err(error) = self.discard_past_eof(inode) {
                tracing::warn!(inode, %error, "failed to discard a departed member's writes past EOF");
            }
        }
    }
}
