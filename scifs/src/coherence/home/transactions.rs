//! Serializes the requests for each page, and runs the transactions for `Get` and `Put`.

use super::HomeHandler;
use crate::coherence::context::{Context, Environment, mutant};
use crate::coherence::directory::{Entry, Fallback, Request, Transaction};
use crate::coherence::ids::{Mode, PageId, Wanted};
use crate::coherence::input::{Effect, Violation};
use crate::coherence::message::{Body, Confirm, Data, ForwardKind, ForwardedRequest, Grant};
use crate::coherence::protocol::{GetRequest, Holders, Plan, Source};
use crate::coherence::version::{NEVER_WRITTEN, next_version};
use crate::peers::MemberNo;

impl HomeHandler<'_> {
    /// Begins a request, or queues it if its page is blocked.
    pub(crate) fn on_request(&mut self, cx: &mut Context, page: PageId, request: Request) {
        if mutant!(cx.env, DropQueued)
            && matches!(request, Request::Get(_))
            && self.home.directory.get(page).is_some_and(|entry| entry.busy.is_some())
        {
            return;
        }
        // A requester may learn from the registrar that this node is the home before this node does.
        let extent = self.extents.get_or_default(page.extent());
        if !extent.learn_home(cx.me()) {
            return cx.violation(request.sender(), page, Violation::NotHome);
        }
        extent.users.insert(request.sender());

        let may_begin = !self.awaits_recovery(cx.env, page) && self.leave.serves(cx.env, &request);
        let entry = self.entry(page);
        if may_begin && entry.busy.is_none() {
            // The entry is idle: avoid allocating a queue.
            return self.begin(cx, page, request);
        }
        entry.enqueue(cx.env, request);
        self.home.directory.mark_blocked(page);
        self.serve_queue(cx, page);
    }

    /// Completes the open transaction and starts the next one.
    pub(crate) fn on_unblock(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        let Some(busy) = self.home.directory.get_mut(page).and_then(|entry| entry.busy.as_deref_mut()) else {
            return cx.violation(from, page, Violation::Unsolicited);
        };
        let Some(transaction) = busy.transaction.take_if(|open| open.unblock_from == from) else {
            return cx.violation(from, page, Violation::Unsolicited);
        };
        if transaction.restores_copy {
            // The restored copy has replaced the member's request.
            busy.queue.retain(|request| !matches!(request, Request::Get(get) if get.requester == from));
        }
        if transaction.replaces_fallback.is_some() {
            self.end_fallback(cx, page);
        }
        if transaction.overwrites_lost {
            // The page has new contents, so the retained copies of the old ones must never be restored.
            for user in self.extents.users(page.extent()).iter() {
                if user != from {
                    cx.send(user, page, Body::Discard);
                }
            }
        }
        self.serve_queue(cx, page);
    }

    pub(super) fn awaits_recovery(&self, env: &Environment, page: PageId) -> bool {
        let is_in_doubt = self.home.is_paused || self.home.rebuilds.contains(page.extent());
        is_in_doubt && !mutant!(env, ServeBeforeReports)
    }

    /// Begins queued requests until one blocks the entry.
    pub(super) fn serve_queue(&mut self, cx: &mut Context, page: PageId) {
        let env = cx.env;
        if self.awaits_recovery(env, page) {
            // An extent that a request is waiting for does not wait for its turn.
            return self.begin_rebuild(cx, page.extent());
        }
        while let Some(entry) = self.home.directory.get_mut(page)
            && let Some(request) = self.leave.next_request(env, entry)
        {
            self.begin(cx, page, request);
        }
        self.home.directory.unmark_if_idle(page);
        self.flush_acks(cx, page);
    }

    /// Emits `FlushAcks` if a request is queued behind a transaction whose acks may have been deferred.
    fn flush_acks(&mut self, cx: &mut Context, page: PageId) {
        let Some(entry) = self.home.directory.get_mut(page) else { return };
        if !entry.has_queued_requests() {
            return;
        }
        let owner = entry.holders.owner();
        let Some(transaction) = &mut entry.busy().transaction else { return };
        if transaction.flush_requested {
            return;
        }
        transaction.flush_requested = true;
        // The previous owner sends `Unblock` only after the new owner's `GrantAck`, so flush both.
        if let Some(member) = owner
            && member != transaction.unblock_from
        {
            cx.emit(Effect::FlushAcks { member, page });
        }
        cx.emit(Effect::FlushAcks { member: transaction.unblock_from, page });
    }

    /// Executes a request, and blocks the entry if it has to wait for other members.
    fn begin(&mut self, cx: &mut Context, page: PageId, request: Request) {
        let transaction = match request {
            Request::Get(request) => {
                let transaction = self.begin_get(cx, page, request);
                self.replace_fallback(cx, page, request.requester, transaction)
            }
            Request::Put { holder } => self.begin_put(cx, page, holder),
            Request::Diff { writer, diff, is_early } => self.begin_update(cx, page, writer, diff, is_early),
        };
        if transaction.is_some() && !mutant!(cx.env, DontWaitForUnblock) {
            self.entry(page).busy().transaction = transaction;
            self.home.directory.mark_blocked(page);
        }
    }

    fn begin_get(&mut self, cx: &mut Context, page: PageId, mut request: GetRequest) -> Option<Transaction> {
        let env = cx.env;
        let requester = request.requester;
        let entry = self.entry(page);
        let is_wanted = match request.wanted {
            Wanted::All => true,
            Wanted::Unheld => entry.holders == Holders::Untouched,
            Wanted::Written => entry.holders != Holders::Untouched && entry.version != NEVER_WRITTEN,
        };
        if !is_wanted && !entry.holders.contains(requester) {
            cx.send(requester, page, Body::Declined);
            return None;
        }
        // A lazy writer needs ownership only of a page that has no data yet.
        if request.lazy && entry.version != NEVER_WRITTEN && entry.holders != Holders::Untouched {
            request.mode = Mode::Read;
        }
        let mut plan = env.protocol().plan(&entry.holders, env.me(), request);
        avoid_client_as_supplier(env, entry, request.mode, &mut plan);
        if request.is_ahead && request.mode == Mode::Read && matches!(plan.source, Source::From(_)) {
            // Each reader supplies the next one, so that no member sends a page to many others.
            if let Some(reader) = entry.end_of_chain() {
                plan.source = Source::From(reader);
            }
            if !env.is_client(requester) {
                entry.last_reader = Some(requester);
            }
        }
        #[cfg(feature = "mutations")]
        let plan = match env.config().mutation {
            Some(mutation) => mutation.mutate_plan(plan, request),
            None => plan,
        };
        if plan.source == Source::Lost {
            cx.send(requester, page, Body::PageLost);
            return None;
        }

        let mut keeper = None;
        if request.mode == Mode::Write {
            if env.is_client(requester) && !mutant!(env, KeepNoFallback) {
                keeper = entry.choose_fallback(env, &plan);
            }
            if !mutant!(env, ReuseVersion) {
                entry.version = next_version(entry.version, env.epoch());
            }
            entry.primary = None;
            entry.last_reader = None;
        } else if env.is_client(requester) && entry.holders == Holders::Untouched {
            // After a rollback to zeros, the version no longer shows that the page needs no copy.
            if entry.version != NEVER_WRITTEN {
                entry.fallback = Some(Fallback::Zeros);
            }
        } else if let Source::From(supplier) = plan.source {
            if request.replica {
                entry.primary = Some(requester);
            } else if entry.primary.is_none() {
                entry.primary = Some(supplier);
            }
        }
        let was_lost = entry.holders == Holders::Lost;
        entry.holders = plan.after;
        let version = entry.version;

        for sharer in plan.invalidate.iter() {
            let mut invalidate = ForwardedRequest::new(ForwardKind::Invalidate, requester, version);
            invalidate.keeps_fallback = keeper == Some(sharer);
            cx.send(sharer, page, Body::Forward(invalidate));
        }
        let acks = plan.invalidate.len() as u16;
        let data = match plan.source {
            Source::From(supplier) => {
                let kind = match request.mode {
                    Mode::Read => ForwardKind::FwdGetShared,
                    Mode::Write => ForwardKind::FwdGetExclusive,
                };
                let GetRequest { overwrite, is_ahead, is_for_cache, .. } = request;
                let forward = ForwardedRequest {
                    acks,
                    overwrite,
                    is_ahead,
                    is_for_cache,
                    keeps_fallback: keeper == Some(supplier),
                    ..ForwardedRequest::new(kind, requester, version)
                };
                return self.forward(cx, page, supplier, forward);
            }
            Source::Requester => Data::Upgrade,
            Source::Zero | Source::Lost => Data::Zero,
        };
        let grant = Grant { mode: request.mode, data, acks, version, confirm: Confirm::None };
        // Without invalidations, FIFO delivery to the requester makes an `Unblock` unnecessary. The exception
        // is a zero grant for a lost page: the page must remain lost if the grant never arrives.
        if acks == 0 && !was_lost {
            cx.send(requester, page, Body::Grant(grant));
            return None;
        }
        cx.send(requester, page, Body::Grant(Grant { confirm: Confirm::Home, ..grant }));
        Some(Transaction { overwrites_lost: was_lost, ..Transaction::until_unblock_from(requester) })
    }

    /// Has a holder supply the page to the requester.
    fn forward(
        &mut self,
        cx: &mut Context,
        page: PageId,
        supplier: MemberNo,
        request: ForwardedRequest,
    ) -> Option<Transaction> {
        let is_read = request.kind == ForwardKind::FwdGetShared;
        // If the home's own copy is the one to retain, it need not know that a read grant has arrived.
        let shares_primary_copy =
            is_read && supplier == cx.me() && self.home.directory.is_home_primary(cx.env, page);
        if shares_primary_copy && self.local_holder().share_if_idle(cx, page, request.to, request.version) {
            return None;
        }
        cx.send(supplier, page, Body::Forward(request));
        let requester_confirms = is_read && !shares_primary_copy;
        let unblock_from = if requester_confirms { request.to } else { supplier };
        Some(Transaction {
            supplier: Some(supplier),
            // `GrantsReceived` is never deferred, so there is nothing to flush.
            flush_requested: requester_confirms && request.is_ahead,
            ..Transaction::until_unblock_from(unblock_from)
        })
    }

    /// Handles an eviction request. A redundant copy is dropped. If the copy must be retained, the home's own
    /// copy takes over that role, or else the home fetches the page.
    fn begin_put(&mut self, cx: &mut Context, page: PageId, holder: MemberNo) -> Option<Transaction> {
        let env = cx.env;
        // A leaving home must not end up with the last copy. It still lets others drop redundant copies,
        // which frees memory for the pages that it hands over.
        if self.leave.is_leaving() && !self.may_drop_while_leaving(env, page, holder) {
            return None;
        }
        let entry = self.entry(page);
        entry.replace_primary(holder, env.me());
        if !entry.holders.contains(holder) {
            return None;
        }
        let is_redundant = entry.is_redundant(env, holder) || mutant!(env, EvictLastCopy);
        if let Holders::Shared(sharers) = &mut entry.holders
            && (is_redundant || (mutant!(env, EvictPrimaryCopy) && sharers.len() > 1))
        {
            sharers.remove(holder);
            if sharers.is_empty() {
                entry.holders = Holders::Untouched;
            }
            if entry.primary == Some(holder) {
                entry.primary = None;
            }
            let evict = ForwardedRequest::new(ForwardKind::Evict, env.me(), entry.version);
            cx.send(holder, page, Body::Forward(evict));
            return Some(Transaction::until_unblock_from(holder));
        }
        if holder != env.me() {
            self.local_holder().take_over(cx, page);
        }
        None
    }

    /// Returns whether the page stays as safe without the copy of `holder`, although this node is leaving.
    fn may_drop_while_leaving(&self, env: &Environment, page: PageId, holder: MemberNo) -> bool {
        let Some(entry) = self.home.directory.get(page) else { return false };
        let Holders::Shared(sharers) = &entry.holders else { return false };
        // This node hands its own copy over in any case, if only clients share it.
        let keeps_own_copy = env.is_client(holder) && sharers.contains(env.me());
        keeps_own_copy || sharers.iter().any(|sharer| sharer != holder && env.is_other_contributor(sharer))
    }
}

/// Avoids a client as the supplier, unless only clients have the page's data. A write would otherwise lose
/// the page if the client failed.
fn avoid_client_as_supplier(env: &Environment, entry: &Entry, mode: Mode, plan: &mut Plan) {
    let (Source::From(client), Holders::Shared(sharers)) = (plan.source, &entry.holders) else { return };
    if !env.is_client(client) {
        return;
    }
    if let Some(contributor) = sharers.iter().find(|sharer| !env.is_client(*sharer)) {
        plan.source = Source::From(contributor);
        plan.invalidate.remove(contributor);
    } else if entry.version == NEVER_WRITTEN && mode == Mode::Write {
        plan.source = Source::Zero;
    } else {
        return;
    }
    if mode == Mode::Write {
        plan.invalidate.insert(client);
    }
}
