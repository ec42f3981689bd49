//! Home placement.
//!
//! Each extent has a *registrar*, which every node computes by hashing over the epoch's members, and a
//! *home*, which the registrar assigns on first touch according to a [`Placement`] policy. Finding a home
//! costs one lookup per extent and node, regardless of cluster size.

use std::fmt;

use super::ids::{ExtentId, MemberNo};
use super::input::View;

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

/// Maps extents to their registrar and backup with a jump hash, in logarithmic time. Only members that joined
/// before the current epoch are candidates, because all nodes agree on that set.
#[derive(Clone, Debug)]
pub(crate) struct Registrars(Vec<MemberNo>);

impl Registrars {
    pub(crate) fn new(view: &View) -> Self {
        Self(view.members.iter().filter(|m| m.joined < view.epoch).map(|m| m.no).collect())
    }

    pub(super) fn registrar(&self, extent: ExtentId) -> MemberNo {
        self.of_hash(extent.hash())
    }

    /// Returns the registrar for an arbitrary key hash.
    pub(crate) fn of_hash(&self, hash: u64) -> MemberNo {
        self.0.get(jump(hash, self.0.len())).copied().unwrap_or(MemberNo(0))
    }

    /// Returns a member other than the registrar, or `None` if there is only one candidate.
    pub(super) fn backup(&self, extent: ExtentId) -> Option<MemberNo> {
        let others = self.0.len().checked_sub(1).filter(|others| *others > 0)?;
        let registrar = jump(extent.hash(), self.0.len());
        let backup = jump(extent.hash().rotate_left(32), others);
        self.0.get(if backup < registrar { backup } else { backup + 1 }).copied()
    }
}

/// Maps `key` uniformly onto `0..buckets` with Lamping and Veach's jump consistent hash.
fn jump(mut key: u64, buckets: usize) -> usize {
    let (mut bucket, mut next) = (0u64, 0u64);
    while next < buckets as u64 {
        bucket = next;
        key = key.wrapping_mul(2_862_933_555_777_941_757).wrapping_add(1);
        next = ((bucket + 1) << 31) / ((key >> 33) + 1);
    }
    bucket as usize
}

#[cfg(test)]
mod tests {
    use super::super::ids::{Epoch, SegmentId};
    use super::super::input::Member;
    use super::*;

    fn view(epoch: u64, members: &[u32]) -> View {
        let member = |no: &u32| Member { no: MemberNo(*no), joined: Epoch(0) };
        View { epoch: Epoch(epoch), members: members.iter().map(member).collect(), handed_over: None }
    }

    fn extents() -> impl Iterator<Item = ExtentId> {
        (0..100_000).map(|index| ExtentId { segment: SegmentId(5), index })
    }

    #[test]
    fn extents_are_spread_evenly() {
        let registrars = Registrars::new(&view(1, &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]));
        let (mut counts, mut backups) = ([0; 10], [0; 10]);
        for extent in extents() {
            counts[registrars.registrar(extent).0 as usize] += 1;
            backups[registrars.backup(extent).map_or(0, |d| d.0) as usize] += 1;
        }
        assert!(counts.iter().chain(&backups).all(|n| (9_000..11_000).contains(n)), "{counts:?} {backups:?}");
    }

    #[test]
    fn backup_differs_from_registrar() {
        for members in [&[3, 7][..], &[1, 2, 9], &[0, 1, 2, 3, 4]] {
            let registrars = Registrars::new(&view(1, members));
            assert!(extents().all(|e| registrars.backup(e).is_some_and(|d| d != registrars.registrar(e))));
        }
        let alone = Registrars::new(&view(1, &[4]));
        assert!(extents().all(|e| alone.registrar(e) == MemberNo(4) && alone.backup(e).is_none()));
    }

    #[test]
    fn new_members_are_not_registrars_until_the_next_epoch() {
        let mut with = view(1, &[0, 1]);
        with.members.push(Member { no: MemberNo(2), joined: Epoch(1) });
        assert_eq!(Registrars::new(&with).0, Registrars::new(&view(1, &[0, 1])).0);
    }
}
