//! Routes each message to the role that owns the affected state, and lends that role what else it needs.

use crate::coherence::context::{Context, Environment, mutant};
use crate::coherence::directory::Request;
use crate::coherence::extents::ExtentTable;
use crate::coherence::holder::{Holder, HolderHandler, PendingUpdate};
use crate::coherence::home::{Home, HomeHandler};
use crate::coherence::ids::{ExtentId, Mode, PageId};
use crate::coherence::input::{Effect, Fault, Violation};
use crate::coherence::leave::{Handover, LeavePhase, on_leave};
use crate::coherence::limits::MESSAGE_PAGES_MAX;
use crate::coherence::message::{Body, DiffMessage, Message};
use crate::coherence::protocol::GetRequest;
use crate::coherence::recovery::{Recovery, RecoveryHandler};
use crate::coherence::registry::Registry;
use crate::coherence::rejoin::Rejoin;
use crate::peers::MemberNo;

/// The state of all roles that a node has in one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Roles {
    pub(super) holder: Holder,
    pub(super) home: Home,
    pub(super) registry: Registry,
    pub(super) extents: ExtentTable,
    pub(super) recovery: Recovery,
    pub(super) rejoin: Rejoin,
    pub(super) leave: LeavePhase,
}

impl Roles {
    pub(super) fn holder_handler(&mut self) -> HolderHandler<'_> {
        HolderHandler {
            holder: &mut self.holder,
            extents: &mut self.extents,
            directory: self.home.directory(),
            is_leaving: self.leave.is_leaving(),
        }
    }

    pub(super) fn home_handler(&mut self) -> HomeHandler<'_> {
        let Self { home, extents, holder, leave, .. } = self;
        HomeHandler { home, extents, holder, leave }
    }

    pub(super) fn recovery_handler(&mut self) -> RecoveryHandler<'_> {
        let Self { recovery, holder, home, registry, extents, .. } = self;
        RecoveryHandler { recovery, holder, home, registry, extents }
    }

    pub(super) fn handover<'a>(&'a self, env: &'a Environment) -> Handover<'a> {
        Handover {
            env,
            holder: &self.holder,
            directory: self.home.directory(),
            extents: &self.extents,
            is_recovering: self.home.is_recovering(),
            is_closing: self.leave == LeavePhase::Closing,
        }
    }

    /// Tries to end the handover phase of a graceful leave.
    pub(super) fn close(&mut self, cx: &mut Context) {
        let mut leave = self.leave.clone();
        leave.close(cx, self.handover(cx.env));
        self.leave = leave;
    }

    /// Starts recovery. `cx` has the view of the new epoch.
    pub(super) fn begin_epoch(&mut self, cx: &mut Context, previous: &Environment) {
        self.leave.restart();
        self.recovery_handler().assess(cx.env, previous);
        self.rejoin.report_located(cx.env, &self.extents, &mut self.recovery);
        // A home must have the diffs before the report lets it serve requests.
        self.holder_handler().resend_diffs(cx);
        self.recovery_handler().begin_exchange(cx);
        self.holder_handler().reissue_requests(cx);
        self.rejoin.continue_lookups(cx, &mut self.extents);
    }

    /// Validates and dispatches a message that is not from a future epoch. Drops it if its epoch is stale.
    pub(super) fn receive(&mut self, cx: &mut Context, from: MemberNo, message: Message) {
        let Message { epoch, page, run, body } = message;
        if epoch != cx.env.epoch() && !mutant!(cx.env, AcceptOldEpoch) {
            return;
        }
        // A driver may join consecutive grants if their data does not have to fit in a message.
        let run_max = if body.carries_pages() { MESSAGE_PAGES_MAX } else { body.run_max() };
        let is_valid_run =
            (1..=run_max).contains(&run) && page.offset_in_extent(u32::from(run) - 1).is_some();
        if !is_valid_run {
            return cx.violation(from, page, Violation::BadRun);
        }
        if run == 1 {
            // Large bodies never form runs, so they are not cloned.
            return self.dispatch(cx, from, page, body);
        }
        if body.is_part_of_transaction() {
            return self.for_each_page(cx, page, run, &|roles, cx, page| {
                roles.dispatch(cx, from, page, body.clone());
            });
        }
        for page in page.run(run) {
            self.dispatch(cx, from, page, body.clone());
        }
    }

    pub(super) fn fault(&mut self, cx: &mut Context, fault: Fault) {
        self.holder_handler().fault(cx, fault);
        if let Some(second) = fault.page.offset_in_extent(1) {
            self.for_each_page(cx, second, fault.run.saturating_sub(1), &|roles, cx, page| {
                roles.holder_handler().fault_around(cx, page, fault);
            });
        }
    }

    /// Dispatches the messages that this node has sent to itself, including those that they cause.
    pub(super) fn drain_loopback(&mut self, cx: &mut Context) {
        while let Some(messages) = cx.take_loopback() {
            for message in messages {
                self.dispatch(cx, cx.me(), message.page, message.body);
            }
        }
    }

    fn dispatch(&mut self, cx: &mut Context, from: MemberNo, page: PageId, body: Body) {
        let extent = page.extent();
        let get = |mode| GetRequest::new(from, mode);
        match body {
            Body::HomeLookup => {
                self.registry.on_home_lookup(cx, &mut self.extents, &self.leave, from, extent)
            }
            Body::HomeBackup { home } => self.registry.on_home_backup(cx, from, extent, home),
            Body::HomeBackupAck => self.registry.on_home_backup_ack(cx, from, extent),
            Body::HomeReply { home } => self.on_home_reply(cx, from, extent, home),

            Body::Get { mode, overwrite, is_for_cache } => {
                let request = GetRequest { overwrite, is_for_cache, ..get(mode) };
                self.home_handler().on_request(cx, page, Request::Get(request));
            }
            Body::GetLazy => {
                let request = GetRequest { lazy: true, ..get(Mode::Write) };
                self.home_handler().on_request(cx, page, Request::Get(request));
            }
            Body::GetReplica => {
                let request = GetRequest { replica: true, ..get(Mode::Read) };
                self.home_handler().on_request(cx, page, Request::Get(request));
            }
            Body::GetAhead { mode, lazy, wanted } => {
                let request = GetRequest { lazy, is_ahead: true, wanted, ..get(mode) };
                self.home_handler().on_request(cx, page, Request::Get(request));
            }
            Body::Put => self.home_handler().on_request(cx, page, Request::Put { holder: from }),
            Body::Unblock | Body::GrantsReceived => self.home_handler().on_unblock(cx, from, page),
            Body::PageList(pages) => self.home_handler().on_page_list(cx, from, extent, &pages),

            Body::Forward(request) => self.holder_handler().on_forward(cx, from, page, request),
            Body::Grant(grant) => self.holder_handler().on_grant(cx, from, page, grant),
            Body::Refetch { version } => self.holder_handler().on_refetch(cx, from, page, version),
            Body::PageLost => self.holder_handler().on_page_lost(cx, from, page),
            Body::Declined => self.holder_handler().on_declined(cx, from, page),
            Body::GrantsSent => self.holder_handler().on_grants_sent(cx, from, page),
            Body::InvAck => self.holder_handler().on_inv_ack(cx, from, page),
            Body::GrantAck => self.holder_handler().on_grant_ack(cx, from, page),
            Body::Offer { .. } => self.holder_handler().on_offer(cx, page),
            Body::PageQuery => self.holder.on_page_query(cx, from, extent),
            Body::Resolve { keep } => self.holder_handler().on_resolve(cx, from, page, keep),
            Body::Discard => self.holder_handler().on_discard(cx, from, page),

            Body::Diffs(batch) => {
                for (offset, item) in batch.into_items() {
                    let Some(target) = page.offset_in_extent(offset.into()) else {
                        return cx.violation(from, page, Violation::BadRun);
                    };
                    self.dispatch_diff_message(cx, from, target, item);
                }
            }

            Body::Report(report) => {
                self.recovery_handler().on_report(cx, from, *report);
                self.resume_if_reported(cx);
            }
            Body::ReportAck => {
                self.recovery.on_report_ack(cx, from);
                self.resume_if_reported(cx);
            }

            Body::Leave(report) => on_leave(cx, &mut self.extents, from, *report),
            Body::LeaveAck => self.leave.on_leave_ack(cx, from),
        }
    }

    fn dispatch_diff_message(&mut self, cx: &mut Context, from: MemberNo, page: PageId, item: DiffMessage) {
        match item {
            DiffMessage::Diff(diff) => {
                self.home_handler().on_request(
                    cx,
                    page,
                    Request::Diff { writer: from, diff, is_early: false },
                );
            }
            DiffMessage::EarlyDiff(diff) => self.home_handler().on_early_diff(cx, from, page, diff),
            DiffMessage::Propagate => self.home_handler().on_propagate(cx, page.extent()),
            DiffMessage::UpdateAck { dropped } => self.home_handler().on_update_ack(cx, from, page, dropped),
            DiffMessage::RelayInvAck { to } => self.home_handler().on_relay_inv_ack(cx, from, page, to),
            DiffMessage::Logged { diff, version } => {
                self.home_handler().on_logged_diff(from, page, diff, version)
            }

            // Only the home may send the remaining kinds.
            _ if self.extents.home(page.extent()) != Some(from) => {
                cx.violation(from, page, Violation::NotHome)
            }
            DiffMessage::Update { diff, version, may_drop, is_crowded } => {
                let update = PendingUpdate { from, diff, version, drop: may_drop };
                self.holder_handler().on_update(cx, page, update, is_crowded);
            }
            DiffMessage::DiffAck { version, alone, is_widely_shared } => {
                if is_widely_shared {
                    cx.emit(Effect::WidelyShared);
                }
                self.holder_handler().on_diff_ack(cx, from, page, version, alone);
            }
            DiffMessage::DiffLost => self.holder_handler().on_diff_lost(cx, from, page),
            DiffMessage::Replay { diff, version } => {
                self.holder_handler().on_replay(cx, from, page, diff, version);
            }
        }
    }

    fn on_home_reply(&mut self, cx: &mut Context, from: MemberNo, extent: ExtentId, home: MemberNo) {
        if !self.extents.get_or_default(extent).learn_home(home) {
            return cx.violation(from, extent.first(), Violation::NotHome);
        }
        cx.found_homes.push(extent);
        self.rejoin.continue_lookups(cx, &mut self.extents);
    }

    /// Resumes the registrar and the home once the exchange of reports is complete.
    fn resume_if_reported(&mut self, cx: &mut Context) {
        if self.recovery.try_finish_exchange() {
            self.registry.resume(cx, &mut self.extents, &self.leave);
            self.home_handler().resume(cx);
        }
    }
}
