//! Remembers what a page rolls back to if the clients that have written it fail. "Clients" in `PROTOCOL.md`
//! describes the protocol.

use super::HomeHandler;
use super::resolution::PageCopy;
use crate::coherence::context::{Context, Environment, mutant};
use crate::coherence::directory::{Entry, Fallback, Transaction};
use crate::coherence::ids::PageId;
use crate::coherence::message::{Body, HeldAs};
use crate::coherence::protocol::{Holders, Plan, Source};
use crate::coherence::version::NEVER_WRITTEN;
use crate::peers::{Epoch, MemberNo};

impl Entry {
    /// Records the fallback for a client's write, before the entry changes. Returns the contributor that must
    /// keep its frame.
    pub(super) fn choose_fallback(&mut self, env: &Environment, plan: &Plan) -> Option<MemberNo> {
        if self.holders == Holders::Lost {
            return None;
        }
        if self.holders == Holders::Untouched || self.version == NEVER_WRITTEN {
            self.fallback = Some(Fallback::Zeros);
            return None;
        }
        let supplier = if let Source::From(supplier) = plan.source { Some(supplier) } else { None };
        // The primary sharer has memory for the page. If only clients have it, the earlier fallback remains.
        let keeper = (plan.invalidate.iter().chain(supplier))
            .filter(|member| !env.is_client(*member))
            .min_by_key(|member| Some(*member) != self.primary)?;
        self.fallback = Some(Fallback::KeptBy(keeper));
        Some(keeper)
    }

    /// Returns whether the fallback still exists in a rebuild, and no contributor can have had a newer copy.
    pub(super) fn has_fallback(&self, env: &Environment, last_accurate: Epoch, copies: &[PageCopy]) -> bool {
        if let Some(recipient) = self.transaction().and_then(|open| open.replaces_fallback)
            && !env.survives(recipient, last_accurate)
            && !mutant!(env, FallBackPastContributor)
        {
            return false;
        }
        match self.fallback {
            None => false,
            Some(Fallback::Zeros) => true,
            Some(Fallback::KeptBy(keeper)) => copies.iter().any(|copy| {
                copy.member == keeper && matches!(copy.held, HeldAs::Backup | HeldAs::InTransfer)
            }),
        }
    }
}

impl HomeHandler<'_> {
    /// Arranges for the fallback of a page to end when the `Get` that has just begun gives it to a contributor.
    pub(super) fn replace_fallback(
        &mut self,
        cx: &mut Context,
        page: PageId,
        requester: MemberNo,
        mut transaction: Option<Transaction>,
    ) -> Option<Transaction> {
        let entry = self.entry(page);
        if entry.fallback.is_some() && entry.holders.contains(requester) && !cx.env.is_client(requester) {
            match &mut transaction {
                Some(transaction) => transaction.replaces_fallback = Some(requester),
                None => self.end_fallback(cx, page),
            }
        }
        transaction
    }

    /// Frees the fallback of a page, because a contributor has newer contents.
    pub(super) fn end_fallback(&mut self, cx: &mut Context, page: PageId) {
        // The keeper may have left since.
        if let Some(Fallback::KeptBy(keeper)) = self.entry(page).fallback.take()
            && self.extents.users(page.extent()).contains(keeper)
        {
            cx.send(keeper, page, Body::Discard);
        }
    }
}
