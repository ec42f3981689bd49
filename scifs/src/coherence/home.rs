//! The home side of the protocol (the directory controller): serializes the requests for each page.

use std::collections::BTreeMap;

use super::directory::{Entry, NEVER_WRITTEN, Request, Transaction, next_version};
use super::engine::{Config, Context, Engine, mutant};
use super::ids::{ExtentId, MapperId, MemberNo, Mode, PageId};
use super::input::{Effect, Violation};
use super::local_page::Waiter;
use super::message::{Body, Confirm, Data, ForwardKind, ForwardedRequest, Grant};
use super::page_map::PageMap;
use super::protocol::{GetRequest, Holders, Plan, Source};
use super::registry::Extent;

impl Engine {
    pub(super) fn on_get(&mut self, cx: &mut Context, page: PageId, request: GetRequest) {
        if mutant!(self, DropQueued) && self.directory.get(&page).is_some_and(|e| e.busy.is_some()) {
            return;
        }
        self.enqueue(cx, request.requester, page, Request::Get(request));
    }

    pub(super) fn on_put(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        self.enqueue(cx, from, page, Request::Put(from));
    }

    pub(super) fn enqueue(&mut self, cx: &mut Context, from: MemberNo, page: PageId, request: Request) {
        if !self.add_user(page.extent(), from) {
            return cx.violation(from, page, Violation::NotHome);
        }
        let (may_begin, diffs_first) =
            (!self.awaits_recovery(page) && self.request_filter()(&request), !mutant!(self, QueueDiffsLast));
        let entry = self.entry(page);
        if may_begin && entry.busy.is_none() {
            // The entry is idle: avoid allocating a queue.
            return self.begin(cx, page, request);
        }
        entry.enqueue(request, diffs_first);
        self.blocked_entries.insert(page);
        self.start(cx, page);
    }

    /// Completes the open transaction and starts the next one.
    pub(super) fn on_unblock(&mut self, cx: &mut Context, from: MemberNo, page: PageId) {
        let busy = self.directory.get_mut(&page).and_then(|e| e.busy.as_deref_mut());
        let completed =
            busy.and_then(|busy| Some((busy.transaction.take_if(|t| t.unblock_from == from)?, busy)));
        let Some((transaction, busy)) = completed else {
            return cx.violation(from, page, Violation::Unsolicited);
        };
        if transaction.restores_copy {
            // The restored copy has replaced the member's request.
            busy.queue.retain(|request| !matches!(request, Request::Get(get) if get.requester == from));
        }
        if transaction.overwrites_lost {
            let users = self.extents.get(&page.extent()).into_iter().flat_map(|extent| extent.users.iter());
            users.filter(|user| *user != from).for_each(|user| self.send(cx, user, page, Body::Discard));
        }
        self.start(cx, page);
    }

    /// Returns the directory entry of a page homed on this node, creating it if necessary.
    pub(super) fn entry(&mut self, page: PageId) -> &mut Entry {
        entry(&mut self.directory, &self.extents, page)
    }

    /// Starts queued requests until one blocks the entry. Does nothing during recovery.
    pub(super) fn start(&mut self, cx: &mut Context, page: PageId) {
        if self.awaits_recovery(page) {
            return self.begin_rebuild(cx, page.extent());
        }
        let is_served = self.request_filter();
        while let Some(request) = self.directory.get_mut(&page).and_then(|entry| entry.next(&is_served)) {
            self.begin(cx, page, request);
        }
        if self.directory.get(&page).is_none_or(|entry| entry.busy.is_none()) {
            self.blocked_entries.remove(&page);
        }
        self.flush_acks(cx, page);
    }

    /// Emits `FlushAcks` if a request is queued behind a transaction whose acks may have been deferred.
    fn flush_acks(&mut self, cx: &mut Context, page: PageId) {
        let Some(entry) = self.directory.get_mut(&page) else { return };
        let Entry { busy: Some(busy), holders, .. } = entry else { return };
        let Some(transaction) =
            busy.transaction.as_mut().filter(|t| !t.flush_requested && !busy.queue.is_empty())
        else {
            return;
        };
        transaction.flush_requested = true;
        // The previous owner sends `Unblock` only after the new owner's `GrantAck`, so flush both.
        let recipient = holders.writer().filter(|recipient| *recipient != transaction.unblock_from);
        for member in recipient.into_iter().chain([transaction.unblock_from]) {
            cx.effects.push(Effect::FlushAcks { member, page });
        }
    }

    fn begin(&mut self, cx: &mut Context, page: PageId, request: Request) {
        if self.declines(page, &request) {
            return;
        }
        let transaction = match request {
            Request::Get(request) => self.grant(cx, page, request),
            Request::Put(requester) => self.evict_copy(cx, page, requester),
            Request::Diff(writer, diff) => self.begin_update(cx, page, writer, &diff),
        };
        if transaction.is_some() && !mutant!(self, DontWaitForUnblock) {
            self.entry(page).busy().transaction = transaction;
            self.blocked_entries.insert(page);
        }
    }

    fn grant(&mut self, cx: &mut Context, page: PageId, mut request: GetRequest) -> Option<Transaction> {
        let me = self.me;
        let entry = entry(&mut self.directory, &self.extents, page);
        if request.lazy && entry.version != NEVER_WRITTEN && entry.holders != Holders::Untouched {
            request.mode = Mode::Read;
        }
        let mut plan = self.config.protocol.plan(&entry.holders, me, request);
        mutate_plan(&self.config, &mut plan, request);
        if plan.source == Source::Lost {
            self.send(cx, request.requester, page, Body::PageLost);
            return None;
        }
        let bump_version = request.mode == Mode::Write && !mutant!(self, ReuseVersion);
        let was_lost = entry.holders == Holders::Lost;
        if bump_version {
            entry.version = next_version(entry.version, self.view.epoch);
        }
        entry.primary = match (request.mode, plan.source) {
            (Mode::Write, _) => None,
            (Mode::Read, Source::From(_)) if request.replica => Some(request.requester),
            (Mode::Read, Source::From(supplier)) => entry.primary.or(Some(supplier)),
            (Mode::Read, _) => entry.primary,
        };
        entry.holders = plan.after;
        let version = entry.version;
        let acks = plan.invalidate.len() as u16;
        for sharer in plan.invalidate.iter() {
            let (kind, to) = (ForwardKind::Invalidate, request.requester);
            let invalidate = ForwardedRequest { kind, to, acks: 0, version, overwrite: false };
            self.send(cx, sharer, page, Body::Forward(invalidate));
        }
        let data = match plan.source {
            Source::From(supplier) => return self.forward(cx, page, request, supplier, acks, version),
            Source::Requester => Data::Upgrade,
            Source::Zero | Source::Lost => Data::Zero,
        };
        // Without invalidations, FIFO delivery to the requester makes an `Unblock` unnecessary. The exception
        // is a zero grant for a lost page: the page must remain lost if the grant never arrives.
        let wait = acks > 0 || was_lost;
        let confirm = if wait { Confirm::Home } else { Confirm::None };
        let grant = Grant { mode: request.mode, data, acks, version, confirm };
        self.send(cx, request.requester, page, Body::Grant(grant));
        wait.then_some(Transaction {
            overwrites_lost: was_lost,
            ..Transaction::until_unblock_from(request.requester)
        })
    }

    fn forward(
        &mut self,
        cx: &mut Context,
        page: PageId,
        request: GetRequest,
        supplier: MemberNo,
        acks: u16,
        version: u64,
    ) -> Option<Transaction> {
        let kind =
            if request.mode == Mode::Read { ForwardKind::FwdGetShared } else { ForwardKind::FwdGetExclusive };
        let is_primary =
            kind == ForwardKind::FwdGetShared && supplier == self.me && self.is_primary_sharer(page);
        if is_primary && self.share_if_idle(cx, page, request.requester, version) {
            return None;
        }
        let (to, overwrite) = (request.requester, request.overwrite);
        self.send(cx, supplier, page, Body::Forward(ForwardedRequest { kind, to, acks, version, overwrite }));
        let unblock_from =
            if kind == ForwardKind::FwdGetShared && !is_primary { request.requester } else { supplier };
        Some(Transaction { supplier: Some(supplier), ..Transaction::until_unblock_from(unblock_from) })
    }

    /// Returns whether this home is the primary sharer, in which case its read grants need no `Unblock`.
    pub(super) fn is_primary_sharer(&self, page: PageId) -> bool {
        let assume_delivery = mutant!(self, AssumeGrantDelivered);
        self.directory.get(&page).is_some_and(|entry| assume_delivery || entry.primary == Some(self.me))
    }

    /// Handles an eviction request. A redundant copy is dropped. If the copy must be retained, the home's own
    /// copy takes over that role, or else the home fetches the page.
    fn evict_copy(&mut self, cx: &mut Context, page: PageId, requester: MemberNo) -> Option<Transaction> {
        let me = self.me;
        let evict_last = mutant!(self, EvictLastCopy);
        let evict_primary = mutant!(self, EvictPrimaryCopy);
        let entry = self.entry(page);
        entry.replace_primary(requester, me);
        let (version, redundant) = (entry.version, entry.is_redundant(requester));
        if !entry.holders.contains(requester) {
            return None;
        }
        if let Holders::Shared(set) = &mut entry.holders
            && (redundant || evict_last || evict_primary && set.len() > 1)
        {
            set.remove(requester);
            entry.primary = entry.primary.filter(|primary| *primary != requester);
            if set.is_empty() {
                entry.holders = Holders::Untouched;
            }
            let request =
                ForwardedRequest { kind: ForwardKind::Evict, to: me, acks: 0, version, overwrite: false };
            self.send(cx, requester, page, Body::Forward(request));
            return Some(Transaction::until_unblock_from(requester));
        }
        if requester == me {
            return None;
        }
        self.request_access(cx, page, Waiter::new(MapperId::DIRECT, Mode::Write));
        None
    }
}

fn entry<'a>(
    directory: &'a mut PageMap<Entry>,
    extents: &BTreeMap<ExtentId, Extent>,
    page: PageId,
) -> &'a mut Entry {
    directory.get_or_insert_with(page, || {
        let lost = extents.get(&page.extent()).is_some_and(Extent::is_lost);
        Entry { holders: if lost { Holders::Lost } else { Holders::Untouched }, ..Entry::default() }
    })
}

#[cfg(not(feature = "mutations"))]
fn mutate_plan(_: &Config, _: &mut Plan, _: GetRequest) {}

#[cfg(feature = "mutations")]
fn mutate_plan(config: &Config, plan: &mut Plan, request: GetRequest) {
    if let Some(mutation) = config.mutation {
        mutation.mutate_plan(plan, request);
    }
}
