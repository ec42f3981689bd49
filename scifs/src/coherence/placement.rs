//! Where extents live: their registrars, homes and replicas.
//!
//! Each extent has a *registrar*, which every node computes by hashing over the epoch's members, and a
//! *home*, which the registrar assigns on first touch according to a [`Placement`] policy. Finding a home
//! costs one lookup per extent and node, regardless of cluster size.

use std::fmt;
use std::ops::RangeInclusive;

use super::ids::ExtentId;
use crate::peers::{Epoch, MemberNo, Registrars, View};

/// Chooses the home of an extent on first touch.
pub trait Placement: fmt::Debug + Send + Sync {
    fn home(&self, extent: ExtentId, requester: MemberNo, registrar: MemberNo) -> MemberNo;
}

/// Homes an extent on the first node to touch it, so node-private data needs no further messages.
#[derive(Clone, Copy, Debug)]
pub struct FirstTouch;

/// Spreads homes evenly over the members. Suits data that one node initializes and all nodes use.
#[derive(Clone, Copy, Debug)]
pub struct Spread;

impl Placement for FirstTouch {
    fn home(&self, _: ExtentId, requester: MemberNo, _: MemberNo) -> MemberNo {
        requester
    }
}

impl Placement for Spread {
    fn home(&self, _: ExtentId, _: MemberNo, registrar: MemberNo) -> MemberNo {
        registrar
    }
}

/// Tells the engine what a failure has left of an extent.
pub trait Replicas: fmt::Debug + Send + Sync {
    /// Returns whether the members of `view` have every flushed write to the extent.
    fn is_recoverable(&self, extent: ExtentId, view: &View) -> bool;

    /// Returns the first of `extents` that may have been in use when all anchors failed.
    fn first_unwitnessed(&self, _extents: RangeInclusive<ExtentId>) -> Option<Unwitnessed> {
        None
    }
}

/// An extent that may have had data even if no member has a record of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unwitnessed {
    pub extent: ExtentId,
    /// The first epoch whose start may have taken its pages away.
    pub since: Epoch,
}

/// The policy of a cluster without replicated files.
#[derive(Clone, Copy, Debug)]
pub struct NoReplicas;

impl Replicas for NoReplicas {
    fn is_recoverable(&self, _: ExtentId, _: &View) -> bool {
        false
    }
}

impl Registrars {
    pub(super) fn registrar(&self, extent: ExtentId) -> MemberNo {
        self.of_hash(extent.hash())
    }

    /// Iterates over the members that record an extent's home. One may occur twice.
    pub(super) fn witnesses(&self, extent: ExtentId) -> impl Iterator<Item = MemberNo> {
        self.anchors().chain([self.registrar(extent)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::ids::SegmentId;
    use super::*;
    use crate::peers::Member;

    fn view(epoch: u64, members: &[u32]) -> View {
        let member = |no: &u32| Member::contributor(MemberNo(*no), Epoch(0));
        View::new(Epoch(epoch), members.iter().map(member).collect())
    }

    fn extents() -> impl Iterator<Item = ExtentId> {
        (0..100_000).map(|index| ExtentId { segment: SegmentId(5), index })
    }

    #[test]
    fn extents_are_spread_evenly() {
        let registrars = Registrars::new(&view(1, &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]));
        let mut counts = [0; 10];
        for extent in extents() {
            counts[registrars.registrar(extent).0 as usize] += 1;
        }
        assert!(counts.iter().all(|n| (9_000..11_000).contains(n)), "{counts:?}");
    }

    #[test]
    fn departure_moves_only_the_extents_of_the_departed_registrar() {
        let before = Registrars::new(&view(1, &[1, 2, 3, 4]));
        let after = Registrars::new(&view(1, &[1, 3, 4]));
        assert!(extents().all(|e| [MemberNo(2), after.registrar(e)].contains(&before.registrar(e))));
    }

    #[test]
    fn anchors_are_a_majority_of_the_five_oldest_members() {
        let anchors = |count| Registrars::new(&view(1, &Vec::from_iter(0..count))).anchors().count();
        assert_eq!([1, 2, 3, 4, 5, 16].map(anchors), [1, 2, 2, 3, 3, 3]);
    }

    #[test]
    fn new_members_are_not_registrars_until_the_next_epoch() {
        let mut with = view(1, &[0, 1]);
        with.members.push(Member::contributor(MemberNo(2), Epoch(1)));
        assert_eq!(Registrars::new(&with), Registrars::new(&view(1, &[0, 1])));
    }
}
