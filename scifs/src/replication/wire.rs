//! The RPC messages of replication. See "Messages" in `DESIGN.md`.

use scios::rpc::{Bounded, Request};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::limits::{CUT_LIST_PAGES_MAX, FETCH_PAGES_MAX};
use crate::namespace::limits::INODE_MAX;
use crate::namespace::replicas::FileExtent;
use crate::namespace::{FsError, Inode, NamespaceError};
use crate::pager::PagerError;
use crate::peers::MessageKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Error, Serialize, Deserialize)]
pub enum ReplicationError {
    #[error("no member has memory for another replica; delete files or add a node")]
    Full,
    #[error("pages of the file were lost; list them with `scifs check`, and overwrite or delete them")]
    Lost,
    #[error("the cluster has too few nodes for the file's replicas; add a node or lower user.scifs.replicas")]
    TooFewNodes,
    #[error("the member is leaving the cluster")]
    Leaving,
    #[error("a member did not respond in time; see `scifs status`")]
    Unreachable,
    #[error("a node has failed with unflushed writes to the file, which is rolling back; reopen it")]
    RolledBack,
}

impl From<PagerError> for ReplicationError {
    fn from(error: PagerError) -> Self {
        match error {
            PagerError::Full | PagerError::NoMemfd => Self::Full,
            PagerError::Lost | PagerError::BadFrame | PagerError::Range => Self::Lost,
            PagerError::Busy | PagerError::MembershipEnded | PagerError::Deleted => Self::Unreachable,
        }
    }
}

impl From<NamespaceError> for ReplicationError {
    fn from(error: NamespaceError) -> Self {
        if error == NamespaceError::Fs(FsError::StateFull) {
            return Self::Full;
        }
        tracing::debug!(%error, "replication failed to reach the namespace");
        Self::Unreachable
    }
}

pub type Outcome = Result<(), ReplicationError>;

/// Asks a replica to fetch and keep pages, once it has applied the namespace's log up to `index`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    pub index: u64,
    #[serde(with = "Bounded::<FETCH_PAGES_MAX>")]
    pub runs: Vec<PageRun>,
}

/// Consecutive pages within one extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageRun {
    pub inode: Inode,
    pub first: u32,
    pub last: u32,
}

/// The result for each run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchReply(#[serde(with = "Bounded::<FETCH_PAGES_MAX>")] pub Vec<Outcome>);

/// Asks a member with a write intent to flush a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Flush(pub(super) Inode);

/// Asks a member for its part in the work of the claim that began at log index `since`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutStep {
    pub inode: Inode,
    pub since: u64,
    pub action: CutAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CutAction {
    /// Flushes the file, and lists the pages from `from` on that were written since they were last listed.
    /// With `freeze`, first stops the file's writers until the claim ends.
    Collect { from: u32, freeze: bool },
    /// Waits until the descriptors and mappings that a rollback has fenced can no longer change the file.
    Settle,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectedPages {
    #[serde(with = "Bounded::<CUT_LIST_PAGES_MAX>")]
    pub pages: Vec<u32>,
    /// Where to continue, if the list is incomplete.
    pub next: Option<u32>,
}

pub type CutReply = Result<CollectedPages, ReplicationError>;

/// Not idempotent, because a member lists each written page only once.
impl Request for CutStep {
    const KIND: u16 = MessageKind::FileCutStep as u16;
    const IDEMPOTENT: bool = false;
    type Reply = CutReply;
}

impl Request for Fetch {
    const KIND: u16 = MessageKind::FetchReplicas as u16;
    const IDEMPOTENT: bool = true;
    type Reply = FetchReply;
}

impl Request for Flush {
    const KIND: u16 = MessageKind::FlushReplicas as u16;
    const IDEMPOTENT: bool = true;
    type Reply = Outcome;
}

impl PageRun {
    pub(super) fn extent(&self) -> FileExtent {
        FileExtent::of_page(self.inode, self.first)
    }

    pub(super) fn pages(&self) -> usize {
        (self.last - self.first) as usize + 1
    }
}

impl Fetch {
    pub(super) fn is_valid(&self) -> bool {
        let is_valid = |run: &PageRun| {
            run.inode < INODE_MAX && run.first <= run.last && run.extent().pages().contains(&run.last)
        };
        self.runs.iter().all(is_valid)
            && self.runs.iter().map(PageRun::pages).sum::<usize>() <= FETCH_PAGES_MAX
    }
}

#[cfg(test)]
mod tests {
    use scios::rpc::codec::from_bytes;

    use super::*;

    #[test]
    fn messages_have_their_documented_encoding() {
        let runs = vec![PageRun { inode: 7, first: 1, last: 2 }];
        assert_eq!(from_bytes(&[9, 1, 7, 1, 2]), Ok(Fetch { index: 9, runs }));
        assert_eq!(from_bytes(&[2, 0, 1, 1]), Ok(FetchReply(vec![Ok(()), Err(ReplicationError::Lost)])));
        assert_eq!(from_bytes(&[7]), Ok(Flush(7)));
        assert_eq!(from_bytes::<Outcome>(&[1, 4]), Ok(Err(ReplicationError::Unreachable)));
        let action = CutAction::Collect { from: 3, freeze: true };
        assert_eq!(from_bytes(&[7, 9, 0, 3, 1]), Ok(CutStep { inode: 7, since: 9, action }));
        let collected = CollectedPages { pages: vec![3, 4], next: Some(8) };
        assert_eq!(from_bytes::<CutReply>(&[0, 2, 3, 4, 1, 8]), Ok(Ok(collected)));
    }

    #[test]
    fn inverted_crossing_and_excessive_runs_are_invalid() {
        let is_valid = |first, last, count| {
            Fetch { index: 0, runs: vec![PageRun { inode: 7, first, last }; count] }.is_valid()
        };
        assert!(is_valid(512, 1023, 2));
        assert!(!is_valid(512, 1023, 3) && !is_valid(2, 1, 1) && !is_valid(511, 512, 1));
    }
}
