//! Derives a page's directory entry from the copies that the members report after an epoch change.
//!
//! The home runs one transaction per page at a time, and a transfer completes only after the previous owner
//! has freed its copy. The reports therefore reflect at most one incomplete transaction. "Recovery" in
//! `PROTOCOL.md` argues each rule.

use super::backup::DiffLog;
use super::copyset::CopySet;
use super::directory::{Entry, NEVER_WRITTEN, epoch_of_version};
use super::engine::{Engine, mutant};
use super::ids::{Epoch, MemberNo};
use super::local_page::IN_DOUBT;
use super::message::HeldAs;
use super::protocol::Holders;

/// A member's copy of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PageCopy {
    pub(super) member: MemberNo,
    pub(super) held: HeldAs,
    pub(super) version: u64,
}

/// What the home knows about a page, apart from its old entry.
pub(super) struct Evidence<'a> {
    pub(super) copies: &'a [PageCopy],
    /// The diffs that the users of the extent have logged.
    pub(super) log: &'a DiffLog,
    /// The last epoch in which the old entry was accurate.
    pub(super) base: Epoch,
    /// The epoch in which this node inherited the extent. It does not know the write grants before that.
    pub(super) homed_since: Epoch,
    /// Every member that may have had the page has rejoined with its memory, so no copy is missing.
    pub(super) all_returned: bool,
    /// The extent is recoverable, so its newest backups stand in for any copies that are missing.
    pub(super) is_replicated: bool,
}

pub(super) struct Resolution {
    pub(super) holders: Holders,
    pub(super) version: u64,
    /// The member whose in-transfer or retained copy becomes current (true) or must be freed (false).
    pub(super) resolve: Option<(MemberNo, bool)>,
    /// The members whose retained copies are no longer needed.
    pub(super) discard: CopySet,
}

impl Engine {
    pub(super) fn resolve(&self, before: &Entry, evidence: &Evidence<'_>) -> Resolution {
        let copies = evidence.copies;
        let members = |state: HeldAs| copies.iter().filter(move |c| c.held == state).map(|c| c.member);
        let version = copies.iter().map(|copy| copy.version).fold(before.version, u64::max);
        let (in_transfer, shared) = (members(HeldAs::InTransfer).next(), members(HeldAs::Shared).collect());
        let mut resolve = in_transfer.map(|supplier| (supplier, false));
        let holders = if let Some(owner) = members(HeldAs::Exclusive).next() {
            Holders::Exclusive(owner)
        } else if !CopySet::is_empty(&shared) {
            Holders::Shared(shared)
        } else {
            let unreported = self.unreported(before, evidence.base);
            // The recipient of an in-transfer copy is alive. The grant never arrived, and never will.
            let current =
                in_transfer.or_else(|| self.current_retained(before, &unreported, version, evidence));
            resolve = current.map(|member| (member, true));
            match current {
                Some(member) => Holders::Shared(CopySet::one(member)),
                None if evidence.all_returned => Holders::Untouched,
                None => unreported,
            }
        };
        let is_decided = holders != Holders::Lost || mutant!(self, DiscardInDoubt);
        let is_superseded = |member: &MemberNo| is_decided && !holders.contains(*member);
        let discard = retained(copies).map(|(copy, _)| copy.member).filter(is_superseded).collect();
        Resolution { holders, version, resolve, discard }
    }

    /// Returns the member whose retained copy is provably current, for a page without a holder.
    fn current_retained(
        &self,
        before: &Entry,
        unreported: &Holders,
        version: u64,
        evidence: &Evidence<'_>,
    ) -> Option<MemberNo> {
        // Another epoch change may have interrupted an earlier decision.
        let restoring = before.transaction().filter(|t| t.restores_copy && !mutant!(self, ForgetResolution));
        let last_write = epoch_of_version(version).0.max(evidence.homed_since.0.saturating_sub(1)).max(1);
        let is_current = |(copy, valid_until): &(&PageCopy, u32)| match unreported {
            _ if restoring.is_some_and(|t| t.unblock_from == copy.member) => true,
            // The copy of a member that was expelled could undo a rollback.
            _ if evidence.is_replicated => copy.held == HeldAs::Backup || mutant!(self, UndoRollback),
            Holders::Lost if mutant!(self, RestoreOverwritten) => *valid_until > 1,
            Holders::Lost => evidence.all_returned || u64::from(*valid_until) > last_write,
            // All witnesses of the extent were away at once, so it was registered again.
            _ => copy.version > before.version,
        };
        let current = retained(evidence.copies).filter(is_current).map(|(copy, _)| copy);
        let newest = if mutant!(self, RestoreOldest) {
            current.min_by_key(|copy| copy.version)
        } else {
            current.max_by_key(|copy| copy.version)
        };
        newest.map(|copy| copy.member)
    }

    /// Decides whether a page that no member holds is untouched or lost.
    fn unreported(&self, before: &Entry, base: Epoch) -> Holders {
        let is_alive = |member: MemberNo| self.survives(member, base);
        let in_transfer = before
            .transaction()
            .is_some_and(|t| t.overwrites_lost || t.supplier.is_some_and(|supplier| !is_alive(supplier)));
        // Real data would have been retained by its sender, so a grant that did not arrive was for zeros.
        let grant_in_flight = match &before.holders {
            Holders::Untouched => return Holders::Untouched,
            Holders::Lost => false,
            // Any write grant would have increased the version.
            Holders::Shared(_) if before.version == NEVER_WRITTEN => return Holders::Untouched,
            Holders::Shared(set) => set.iter().any(is_alive),
            Holders::Exclusive(owner) => is_alive(*owner),
        };
        if grant_in_flight && !in_transfer || mutant!(self, LostReadsAsZeros) {
            Holders::Untouched
        } else {
            Holders::Lost
        }
    }
}

fn retained(copies: &[PageCopy]) -> impl Iterator<Item = (&PageCopy, u32)> {
    copies.iter().filter_map(|copy| match copy.held {
        HeldAs::Retained(valid_until) => Some((copy, valid_until)),
        HeldAs::Backup => Some((copy, IN_DOUBT.get())),
        _ => None,
    })
}
