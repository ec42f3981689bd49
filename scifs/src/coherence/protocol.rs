//! The policy interface of a coherence protocol: which copies of a page may coexist.
//!
//! The engine provides the mechanisms (queueing, forwarding, acks, hold times, recovery) for all protocols.

use std::fmt;

use super::copyset::CopySet;
use super::ids::{MapperId, Mode, Wanted};
use super::message::ForwardKind;
use crate::peers::MemberNo;

/// The directory state of a page.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Holders {
    /// The page has no holder and reads as zeros.
    #[default]
    Untouched,
    Shared(CopySet),
    Exclusive(MemberNo),
    /// All nodes that held the page have failed.
    Lost,
}

/// A `Get` received by the home.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct GetRequest {
    pub requester: MemberNo,
    pub mode: Mode,
    pub overwrite: bool,
    /// The requester can write a shared copy, so it gets ownership only of a page that was never written.
    pub lazy: bool,
    /// The requester keeps its copy, so it becomes the primary sharer.
    pub replica: bool,
    /// No access is waiting for the page, so it may take a detour through another sharer.
    pub is_ahead: bool,
    /// The request is declined if the page is not among these.
    pub wanted: Wanted,
    /// The requester's page cache waits to write the page.
    pub is_for_cache: bool,
}

impl GetRequest {
    /// Creates the request of a plain `Get`.
    pub(super) fn new(requester: MemberNo, mode: Mode) -> Self {
        Self {
            requester,
            mode,
            overwrite: false,
            lazy: false,
            replica: false,
            is_ahead: false,
            wanted: Wanted::All,
            is_for_cache: false,
        }
    }
}

/// How the home satisfies a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Plan {
    pub source: Source,
    /// The sharers that must drop their copies and ack to the requester.
    pub invalidate: CopySet,
    /// The new directory state.
    pub after: Holders,
}

/// The source of the requester's page data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Source {
    /// The page is lost.
    Lost,
    /// The requester already has a current copy.
    Requester,
    /// The page is zero-filled.
    Zero,
    /// This holder supplies the data.
    From(MemberNo),
}

/// The access that must be revoked from a mapper before a conflicting request can proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Revocation {
    Nothing,
    Write,
    All,
}

pub trait Protocol: fmt::Debug + Send + Sync {
    /// Decides how the home satisfies a request, given the page's directory state.
    fn plan(&self, holders: &Holders, home: MemberNo, request: GetRequest) -> Plan;

    /// Returns what to revoke from a mapper with `held` access before executing a forwarded request.
    fn revoke_for_forward(&self, held: Mode, kind: ForwardKind) -> Revocation;

    /// Returns what to revoke from `holder` before another local mapper gets the `wanted` access.
    fn revoke_for_local(&self, holder: (MapperId, Mode), wanted: (MapperId, Mode)) -> Revocation;
}

impl Holders {
    pub(super) fn owner(&self) -> Option<MemberNo> {
        if let Self::Exclusive(owner) = self { Some(*owner) } else { None }
    }

    /// Returns whether the page has holders, and all of them satisfy `predicate`.
    pub(super) fn are_all(&self, predicate: impl Fn(MemberNo) -> bool) -> bool {
        match self {
            Self::Untouched | Self::Lost => false,
            Self::Shared(set) => set.iter().all(predicate),
            Self::Exclusive(owner) => predicate(*owner),
        }
    }

    pub fn contains(&self, member: MemberNo) -> bool {
        match self {
            Self::Untouched | Self::Lost => false,
            Self::Shared(set) => set.contains(member),
            Self::Exclusive(owner) => *owner == member,
        }
    }
}
