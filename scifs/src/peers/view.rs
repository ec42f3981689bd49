//! Member numbers, epochs and views: the membership as the engines see it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A member number, assigned by the membership service and mapped to a `NodeId` by the driver. A number can
/// be reused, but only after the epoch change that removed its previous holder.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberNo(pub u32);

impl fmt::Debug for MemberNo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{}", self.0)
    }
}

/// The membership epoch. It increases when a member leaves, when a broken connection may have lost
/// messages, and when a new member takes up its duties. The join itself does not change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Epoch(pub u64);

impl Epoch {
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The cluster membership. Views arrive in log order without skipping an epoch. A join produces a new view
/// with the same epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct View {
    pub epoch: Epoch,
    /// Sorted by member number.
    pub members: Vec<Member>,
    /// The member whose graceful leave started this epoch, if any. It had handed over all its pages
    /// in the previous epoch.
    pub handed_over: Option<MemberNo>,
    /// The latest epoch that began with the failure of a member that has not returned with its pages.
    pub last_absent: Option<Epoch>,
}

impl View {
    /// Creates the view of a cluster that no member has left.
    pub fn new(epoch: Epoch, members: Vec<Member>) -> Self {
        Self { epoch, members, handed_over: None, last_absent: None }
    }

    /// Iterates over the clients.
    pub(crate) fn clients(&self) -> impl Iterator<Item = MemberNo> {
        self.members.iter().filter(|member| member.is_client).map(|member| member.no)
    }

    /// Returns whether the epoch is a later one than that in which a member joined. This can be true of the
    /// member's first view, which comes from a snapshot. It is false for the founders, which have nothing to
    /// recover.
    pub(crate) fn has_epoch_changed_since_join(&self, no: MemberNo) -> bool {
        let member = self.members.iter().find(|member| member.no == no);
        member.is_some_and(|member| Epoch(0) < member.joined && member.joined < self.epoch)
    }

    /// Returns whether every member that failed at or after the start of `epoch` has returned.
    pub(crate) fn all_returned_since(&self, epoch: Epoch) -> bool {
        self.last_absent.is_none_or(|absent| absent < epoch)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    pub no: MemberNo,
    /// The epoch in which the member joined. Distinguishes it from earlier holders of its number, and lets
    /// all nodes agree on an epoch's registrars regardless of when they learn of a join.
    pub joined: Epoch,
    /// The member is never a registrar, anchor, home or lock manager, and no other member relies on its
    /// copies.
    pub is_client: bool,
}

impl Member {
    /// Describes a member that is not a client.
    pub fn contributor(no: MemberNo, joined: Epoch) -> Self {
        Self { no, joined, is_client: false }
    }
}
