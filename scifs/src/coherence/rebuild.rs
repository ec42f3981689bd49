//! Rebuilds the directory from the survivors' reports after an epoch change.
//!
//! The home runs one transaction per page at a time, and a transfer completes only after the previous owner
//! has freed its copy. The reports for a page therefore reflect at most one incomplete transaction, so:
//!
//! - A shared copy is current, because any later write would have invalidated it.
//! - An in-transfer copy is current if the recipient is alive and does not report the page. The grant never
//!   arrived, and epoch fencing ensures that it never will.
//! - An in-transfer copy may be stale if the recipient has failed. The recipient may have modified the page,
//!   and other nodes may have observed its later writes. The page is lost.
//! - A page that never had a writer reads as zeros, whichever nodes held it.
//! - If a recorded holder is alive but no member reports the page, a zero grant was in flight. Real data
//!   would have been retained by its sender.

use super::copyset::CopySet;
use super::directory::{Busy, Entry, NEVER_WRITTEN, Transaction};
use super::engine::{Context, Engine, mutant};
use super::ids::{Epoch, MemberNo, PageId};
use super::message::{Body, HeldAs};
use super::protocol::Holders;

type Reports = Vec<(MemberNo, HeldAs, u64)>;

/// The result of recovery for one page.
struct Resolution {
    holders: Holders,
    /// The previous owner in an interrupted transfer, and whether its copy is current.
    resolve: Option<(MemberNo, bool)>,
}

impl Engine {
    pub(super) fn finish_recovery(&mut self, cx: &mut Context) {
        let Some(recovery) = self.recovery.take() else { return };
        self.extents.values_mut().for_each(|extent| extent.inherited = false);
        let mut reports = recovery.pages;
        for page in self.directory.keys() {
            reports.entry(page).or_default();
        }
        for (page, mut reports) in reports {
            self.carry_over_resolution(page, &mut reports);
            self.rebuild(cx, page, &reports, recovery.base);
        }
        self.back_up_all(cx);
        for (from, extent) in recovery.deferred_lookups {
            self.on_home_lookup(cx, from, extent);
        }
        let waiting: Vec<_> =
            self.directory.iter().filter(|(_, e)| e.busy.is_some()).map(|(page, _)| page).collect();
        for page in waiting {
            self.start(cx, page);
        }
    }

    /// Carries over a `Resolve { keep: true }` that another epoch change interrupted. The previous owner's
    /// copy is still current, even if the recipient has failed since.
    fn carry_over_resolution(&self, page: PageId, reports: &mut Reports) {
        let Some(pending) =
            self.directory.get(&page).and_then(Entry::transaction).filter(|t| t.restores_copy)
        else {
            return;
        };
        for (member, held, _) in reports.iter_mut().filter(|_| !mutant!(self, ForgetResolution)) {
            if *member == pending.unblock_from && matches!(held, HeldAs::InTransfer { .. }) {
                *held = HeldAs::InTransfer { recipient_alive: true };
            }
        }
    }

    fn rebuild(&mut self, cx: &mut Context, page: PageId, reports: &Reports, base: Epoch) {
        let before = self.entry(page).clone();
        let resolution = from_reports(reports).unwrap_or_else(|| Resolution {
            holders: match find_in_transfer(reports) {
                Some(_) if !mutant!(self, ForgetResolution) => Holders::Lost,
                _ => self.unreported(&before, base),
            },
            resolve: find_in_transfer(reports).map(|(supplier, _)| (supplier, false)),
        });
        let newest = reports.iter().map(|(_, _, version)| *version).max().unwrap_or(0);
        let transaction = resolution.resolve.map(|(supplier, keep)| {
            self.send(cx, supplier, page, Body::Resolve { keep });
            Transaction {
                unblock_from: supplier,
                supplier: None,
                overwrites_lost: false,
                restores_copy: keep,
                flush_requested: false,
            }
        });
        let entry = self.entry(page);
        entry.primary = entry.primary.filter(|primary| resolution.holders.contains(*primary));
        entry.holders = resolution.holders;
        entry.version = before.version.max(newest);
        let queue = entry.busy.take().map(|b| b.queue).unwrap_or_default();
        if transaction.is_some() || !queue.is_empty() {
            entry.busy = Some(Box::new(Busy { transaction, queue }));
        }
    }

    /// Decides whether a page that no survivor reported is untouched or lost.
    fn unreported(&self, before: &Entry, base: Epoch) -> Holders {
        let is_alive = |member: MemberNo| self.survives(member, base);
        let in_transfer = before
            .transaction()
            .is_some_and(|t| t.overwrites_lost || t.supplier.is_some_and(|supplier| !is_alive(supplier)));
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

/// Derives the holders from the reports. Returns `None` if no survivor has a provably current copy.
fn from_reports(reports: &Reports) -> Option<Resolution> {
    let members_in =
        |state: HeldAs| reports.iter().filter(move |(_, held, _)| *held == state).map(|(member, ..)| *member);
    let stale = find_in_transfer(reports).map(|(supplier, _)| (supplier, false));
    if let Some(owner) = members_in(HeldAs::Exclusive).next() {
        return Some(Resolution { holders: Holders::Exclusive(owner), resolve: stale });
    }
    let shared: CopySet = members_in(HeldAs::Shared).collect();
    if !shared.is_empty() {
        return Some(Resolution { holders: Holders::Shared(shared), resolve: stale });
    }
    let (supplier, _) = find_in_transfer(reports).filter(|(_, recipient_alive)| *recipient_alive)?;
    Some(Resolution { holders: Holders::Shared(CopySet::one(supplier)), resolve: Some((supplier, true)) })
}

fn find_in_transfer(reports: &Reports) -> Option<(MemberNo, bool)> {
    reports.iter().find_map(|(member, held, _)| match held {
        HeldAs::InTransfer { recipient_alive } => Some((*member, *recipient_alive)),
        _ => None,
    })
}
