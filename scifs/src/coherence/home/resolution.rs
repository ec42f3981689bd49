//! Derives a page's directory entry from the copies that the members report after an epoch change.
//!
//! The home runs one transaction per page at a time, and a transfer completes only after the previous owner
//! has freed its copy. The reports therefore reflect at most one incomplete transaction. "Recovery" in
//! `PROTOCOL.md` argues each rule.

use crate::coherence::context::{Environment, mutant};
use crate::coherence::copyset::CopySet;
use crate::coherence::directory::Entry;
use crate::coherence::holder::IN_DOUBT;
use crate::coherence::message::HeldAs;
use crate::coherence::protocol::Holders;
use crate::coherence::version::{NEVER_WRITTEN, epoch_of_version};
use crate::peers::{Epoch, MemberNo};

/// A member's copy of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PageCopy {
    pub(super) member: MemberNo,
    pub(super) held: HeldAs,
    pub(super) version: u64,
}

/// What the home knows about a page, apart from its old entry.
pub(super) struct Evidence<'a> {
    pub(super) env: &'a Environment,
    pub(super) copies: &'a [PageCopy],
    /// The last epoch in which the old entry was accurate.
    pub(super) last_accurate: Epoch,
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
    pub(super) verdict: Option<Verdict>,
    /// The members whose retained copies are no longer needed.
    pub(super) discard: CopySet,
}

/// The decision about a member's in-transfer or retained copy.
pub(super) struct Verdict {
    pub(super) member: MemberNo,
    /// The copy becomes current. Otherwise the member must free it.
    pub(super) keep: bool,
}

impl PageCopy {
    /// Returns the epoch until whose start a retained copy was current, or `None` for any other copy.
    fn valid_until(&self) -> Option<Epoch> {
        match self.held {
            HeldAs::Retained(epoch) => Some(Epoch(epoch.into())),
            HeldAs::Backup => Some(Epoch(IN_DOUBT.get().into())),
            HeldAs::Shared | HeldAs::Exclusive | HeldAs::InTransfer => None,
        }
    }
}

impl Evidence<'_> {
    pub(super) fn resolve(&self, old: &Entry) -> Resolution {
        let mut version = self.copies.iter().map(|copy| copy.version).fold(old.version, u64::max);
        let previous_owner = self.members_with(HeldAs::InTransfer).next();
        let holders;
        let verdict;
        let reported = self.reported_holders();
        if let Some(Holders::Shared(sharers)) = &reported
            && sharers.iter().all(|sharer| self.env.is_client(sharer))
        {
            // A write was about to invalidate these copies, and must not leave the page to them. Nothing has
            // been written while they are valid, so a copy in transfer is still current.
            let mut sharers = sharers.clone();
            if let Some(member) = previous_owner {
                sharers.insert(member);
            }
            holders = Holders::Shared(sharers);
            verdict = previous_owner.map(|member| Verdict { member, keep: true });
            if self.copies.iter().all(|copy| copy.version == NEVER_WRITTEN) {
                version = NEVER_WRITTEN;
            }
        } else if let Some(reported) = reported {
            holders = reported;
            // The transfer has arrived, and only its ack was lost.
            verdict = previous_owner.map(|member| Verdict { member, keep: false });
        } else {
            let is_lost = self.is_lost(old);
            // The recipient of an in-transfer copy is alive. The grant never arrived, and never will.
            let current = previous_owner.or_else(|| self.current_retained_copy(old, is_lost, version));
            holders = match current {
                Some(member) => Holders::Shared(CopySet::one(member)),
                None if is_lost && !self.all_returned => Holders::Lost,
                None => Holders::Untouched,
            };
            verdict = current.map(|member| Verdict { member, keep: true });
        }

        // The retained copies of a lost page may yet prove to be current.
        let mut discard = CopySet::default();
        if holders != Holders::Lost || mutant!(self.env, DiscardInDoubt) {
            for copy in self.retained_copies() {
                if !holders.contains(copy.member) {
                    discard.insert(copy.member);
                }
            }
        }
        Resolution { holders, version, verdict, discard }
    }

    pub(super) fn retained_copy_of(&self, member: MemberNo) -> Option<&PageCopy> {
        self.retained_copies().find(|copy| copy.member == member)
    }

    fn retained_copies(&self) -> impl Iterator<Item = &PageCopy> {
        self.copies.iter().filter(|copy| copy.valid_until().is_some())
    }

    fn members_with(&self, held: HeldAs) -> impl Iterator<Item = MemberNo> {
        self.copies.iter().filter(move |copy| copy.held == held).map(|copy| copy.member)
    }

    /// Returns the members that have a valid copy, if there are any.
    fn reported_holders(&self) -> Option<Holders> {
        if let Some(owner) = self.members_with(HeldAs::Exclusive).next() {
            return Some(Holders::Exclusive(owner));
        }
        let sharers: CopySet = self.members_with(HeldAs::Shared).collect();
        if sharers.is_empty() { None } else { Some(Holders::Shared(sharers)) }
    }

    /// Returns whether a page that no member holds had data. Otherwise it is untouched.
    fn is_lost(&self, old: &Entry) -> bool {
        if mutant!(self.env, LostReadsAsZeros) {
            return false;
        }
        let is_alive = |member: MemberNo| self.env.survives(member, self.last_accurate);
        let has_live_holder = match &old.holders {
            Holders::Untouched => return false,
            // Any write grant would have increased the version.
            Holders::Shared(_) if old.version == NEVER_WRITTEN => return false,
            Holders::Shared(sharers) => sharers.iter().any(is_alive),
            Holders::Exclusive(owner) => is_alive(*owner),
            Holders::Lost => false,
        };
        if !has_live_holder {
            return true;
        }
        // A recorded holder is alive, so its grant never arrived. A live supplier would have retained the
        // data. The grant was therefore for zeros, unless its supplier has failed or it replaced lost data.
        let Some(transaction) = old.transaction() else { return false };
        transaction.overwrites_lost || transaction.supplier.is_some_and(|supplier| !is_alive(supplier))
    }

    /// Returns the member with the newest retained copy that is provably current, for a page without a
    /// holder. `version` is the highest that the home or any member knows.
    fn current_retained_copy(&self, old: &Entry, is_lost: bool, version: u64) -> Option<MemberNo> {
        let current = self.retained_copies().filter(|copy| self.is_current(copy, old, is_lost, version));
        let newest = if mutant!(self.env, RestoreOldest) {
            current.min_by_key(|copy| copy.version)
        } else {
            current.max_by_key(|copy| copy.version)
        };
        newest.map(|copy| copy.member)
    }

    fn is_current(&self, copy: &PageCopy, old: &Entry, is_lost: bool, version: u64) -> bool {
        // Another epoch change may have interrupted the decision to restore this copy.
        if let Some(transaction) = old.transaction()
            && transaction.restores_copy
            && transaction.unblock_from == copy.member
            && !mutant!(self.env, ForgetResolution)
        {
            return true;
        }
        if self.is_replicated {
            // Only backups count, because the copy of a member that was expelled could undo a rollback.
            return copy.held == HeldAs::Backup || mutant!(self.env, UndoRollback);
        }
        if !is_lost {
            // A newer copy of an untouched page exists if all witnesses of the extent were away at once, so
            // that it was registered again. That of a client has been rolled back, which a new home cannot tell.
            return copy.version > old.version && !self.env.is_client(copy.member);
        }
        if mutant!(self.env, RestoreOverwritten) {
            return copy.valid_until() > Some(Epoch(1));
        }
        // The home must assume a write in every epoch before it inherited the extent.
        let last_unknown_epoch = Epoch(self.homed_since.0.saturating_sub(1));
        let last_write = epoch_of_version(version).max(last_unknown_epoch).max(Epoch(1));
        self.all_returned || copy.valid_until().is_some_and(|valid_until| valid_until > last_write)
    }
}
