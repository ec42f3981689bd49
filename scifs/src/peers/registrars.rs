//! Assigns keys, such as extents, locks and futex words, to members.

use super::limits::ANCHORS_MAX;
use super::view::{Member, MemberNo, View};

/// Maps keys to their registrars by rendezvous hashing, so that a membership change moves only the keys of the
/// member concerned. Only members that joined before the current epoch are candidates, because all nodes
/// agree on that set. Clients never are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Registrars {
    /// Oldest first.
    members: Vec<Member>,
}

impl Registrars {
    pub(crate) fn new(view: &View) -> Self {
        let mut members = view.members.clone();
        members.retain(|member| member.joined < view.epoch && !member.is_client);
        members.sort_by_key(|member| (member.joined, member.no));
        Self { members }
    }

    /// Returns the registrar of the key with this hash.
    pub(crate) fn of_hash(&self, hash: u64) -> MemberNo {
        let score = |no: &MemberNo| mix(hash ^ u64::from(no.0).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        self.members.iter().map(|member| member.no).max_by_key(score).unwrap_or(MemberNo(0))
    }

    /// Iterates over the members that record every extent. The oldest members vote, so these are a majority
    /// of the voters, and one of them survives any failures that leave a quorum.
    pub(crate) fn anchors(&self) -> impl Iterator<Item = MemberNo> {
        let count = ANCHORS_MAX.min(self.members.len() / 2 + 1);
        self.members.iter().take(count).map(|member| member.no)
    }
}

/// Scrambles the bits of a key.
pub(crate) fn mix(mut key: u64) -> u64 {
    for shift in [30, 27, 31] {
        key ^= key >> shift;
        key = key.wrapping_mul(0xbf58_476d_1ce4_e5b9);
    }
    key ^ (key >> 29)
}
