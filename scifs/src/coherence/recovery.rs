//! The first phase of recovery after an epoch change: finding the extents that need a rebuild.
//!
//! Each member aborts its open transactions and reports only the extents that the change affects. A home
//! serves no request until all members have reported. It then rebuilds the affected extents in the background
//! (`home/rebuild.rs`), and serves the others at once. Idle pages are not visited.

use std::collections::{BTreeMap, BTreeSet};

use super::btree::remove_keys;
use super::context::{Context, Environment, NO_PAGE, mutant};
use super::copyset::CopySet;
use super::extents::ExtentTable;
use super::holder::Holder;
use super::home::Home;
use super::ids::{ExtentId, Segments};
use super::input::Violation;
use super::message::{Body, Doubt, ExtentReport, Report};
use super::registry::Registry;
use crate::peers::{Epoch, MemberNo};

/// The reports that this node owes and awaits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Recovery {
    /// The extents to report in each epoch until an exchange completes.
    unreported: BTreeMap<ExtentId, Option<Doubt>>,
    /// Set from an epoch change until all members have reported and acked.
    exchange: Option<Box<Exchange>>,
}

/// The exchange of reports at the start of an epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Exchange {
    awaiting_reports: CopySet,
    awaiting_acks: CopySet,
}

/// Collects this node's report from all its roles, and hands them the reports of the other members.
pub(crate) struct RecoveryHandler<'a> {
    pub(super) recovery: &'a mut Recovery,
    pub(super) holder: &'a mut Holder,
    pub(super) home: &'a mut Home,
    pub(super) registry: &'a mut Registry,
    pub(super) extents: &'a mut ExtentTable,
}

impl Recovery {
    /// Queues an extent for reporting to its home and witnesses.
    pub(super) fn queue_report(&mut self, extent: ExtentId, doubt: Option<Doubt>) {
        let queued = self.unreported.entry(extent).or_default();
        *queued = Doubt::merge(*queued, doubt);
    }

    /// Iterates over the doubts that their extents' homes may not have received.
    pub(super) fn unreported_doubts(&self) -> impl Iterator<Item = (ExtentId, Doubt)> {
        self.unreported.iter().filter_map(|(extent, doubt)| Some((*extent, (*doubt)?)))
    }

    pub(super) fn on_report_ack(&mut self, cx: &mut Context, from: MemberNo) {
        match &mut self.exchange {
            Some(exchange) if exchange.awaiting_acks.contains(from) => exchange.awaiting_acks.remove(from),
            _ => cx.violation(from, NO_PAGE, Violation::Unsolicited),
        }
    }

    /// Ends the exchange if all reports and acks have arrived. Returns whether it has just ended.
    pub(super) fn try_finish_exchange(&mut self) -> bool {
        let Some(exchange) = &self.exchange else { return false };
        if !exchange.awaiting_reports.is_empty() || !exchange.awaiting_acks.is_empty() {
            return false;
        }
        self.exchange = None;
        self.unreported.clear();
        true
    }

    pub(super) fn forget(&mut self, segments: Segments) {
        remove_keys(&mut self.unreported, segments.extents());
    }
}

impl RecoveryHandler<'_> {
    /// Aborts what was in flight in the previous epoch, and finds the extents that the change affects.
    pub(super) fn assess(&mut self, env: &Environment, previous: &Environment) {
        let in_doubt = self.holder.abort_requests(env, previous.epoch());
        self.abort_other_roles(env, previous.epoch(), in_doubt);
        self.home.review_extents(env, self.extents, previous);
        self.reassign_extents(env, previous);
        // The homes decide about retained copies anew in every epoch, because an absent member may be back.
        for extent in self.holder.retained_extents() {
            if self.extents.home(extent).is_some() {
                self.recovery.queue_report(extent, Some(Doubt::since(env.epoch())));
            }
        }
    }

    /// Aborts everything in flight because this node's membership has ended.
    pub(super) fn abandon(&mut self, env: &Environment) {
        let in_doubt = self.holder.abandon_requests(env);
        self.abort_other_roles(env, env.epoch(), in_doubt);
    }

    /// Aborts the lookups and transactions of epoch `ended`. `in_doubt` has the extents of the requests that
    /// the holder has aborted.
    fn abort_other_roles(&mut self, env: &Environment, ended: Epoch, in_doubt: BTreeSet<ExtentId>) {
        for extent in in_doubt {
            self.recovery.queue_report(extent, Some(Doubt::since(ended.next())));
        }
        for extent in self.registry.abort_registrations() {
            self.recovery.queue_report(extent, None);
        }
        self.extents.abort_lookups();
        self.home.abort_requests(env, self.extents, ended);
    }

    /// Moves the extents of a departed home to their registrars, and queues a report for each extent that has
    /// a new home or witness. All nodes compute the same result.
    ///
    /// This is needed even if the registrars are unchanged. A new member can become a home, and fail again,
    /// before the epoch in which it would have become a registrar.
    fn reassign_extents(&mut self, env: &Environment, previous: &Environment) {
        let registrars = env.registrars();
        if mutant!(env, KeepFailedNewcomerAsHome) && registrars == previous.registrars() {
            return;
        }
        let previous_anchors: CopySet = previous.registrars().anchors().collect();
        let has_new_anchor = registrars.anchors().any(|anchor| !previous_anchors.contains(anchor));
        for (id, home) in self.known_homes() {
            let registrar = registrars.registrar(id);
            if env.survives(home, previous.epoch()) {
                if has_new_anchor || registrar != previous.registrars().registrar(id) {
                    self.recovery.queue_report(id, None);
                }
                continue;
            }
            let has_failed = Some(home) != env.view().handed_over && !mutant!(env, DontMarkExtentLost);
            let doubt = Doubt { since: env.epoch(), lost: has_failed, new_home: env.epoch() };
            self.recovery.queue_report(id, Some(doubt));
            self.registry.reassign(id, registrar);
            if let Some(extent) = self.extents.get_mut(id) {
                extent.home = Some(registrar);
                // Pass on what the previous home announced when it left.
                self.recovery.queue_report(id, extent.doubt.take());
            }
        }
    }

    /// Returns the homes that this node knows as a user or as a witness.
    fn known_homes(&self) -> Vec<(ExtentId, MemberNo)> {
        let used = self.extents.iter().filter_map(|(id, extent)| Some((id, extent.home?)));
        let only_witnessed = self.registry.homes().filter(|(id, _)| self.extents.home(*id).is_none());
        used.chain(only_witnessed).collect()
    }

    /// Reports the queued extents, and starts waiting for the reports and acks of all members. The extents
    /// stay queued until then, in case the epoch changes again.
    pub(super) fn begin_exchange(&mut self, cx: &mut Context) {
        let env = cx.env;
        // Every member gets a report, even an empty one, because it waits for all of them.
        let mut reports: BTreeMap<_, _> = env.members().map(|member| (member, Vec::new())).collect();
        for (&extent, &doubt) in &self.recovery.unreported {
            let Some(home) = self.extents.home(extent).or_else(|| self.registry.home(extent)) else {
                continue;
            };
            // A member whose lookup is outstanding becomes a user with its first request.
            let has_pages = self.extents.home(extent).is_some() && self.holder.has_pages_in(extent);
            let recipients: BTreeSet<_> = env.registrars().witnesses(extent).chain([home]).collect();
            for to in recipients {
                reports.entry(to).or_default().push(ExtentReport { extent, home, doubt, has_pages });
            }
        }
        let mut awaiting_acks = CopySet::default();
        for (to, extents) in reports {
            cx.send_report(to, &extents, Body::Report);
            if !extents.is_empty() {
                awaiting_acks.insert(to);
            }
        }
        let awaiting_reports = env.members().collect();
        self.recovery.exchange = Some(Box::new(Exchange { awaiting_reports, awaiting_acks }));
        self.registry.pause();
        self.home.pause();
    }

    pub(super) fn on_report(&mut self, cx: &mut Context, from: MemberNo, report: Report) {
        let env = cx.env;
        // A new member sends an empty report, because it cannot know whether an exchange is under way.
        if self.recovery.exchange.is_none() && !report.extents.is_empty() {
            return cx.violation(from, NO_PAGE, Violation::Unsolicited);
        }
        for reported in report.extents {
            if env.registrars().witnesses(reported.extent).any(|witness| witness == env.me()) {
                self.registry.record(reported.extent, reported.home);
            }
            if reported.home == env.me() {
                self.home.accept_report(env, self.extents, from, reported);
            }
        }
        if report.wants_ack {
            cx.send(from, NO_PAGE, Body::ReportAck);
        }
        if report.last
            && let Some(exchange) = &mut self.recovery.exchange
        {
            exchange.awaiting_reports.remove(from);
        }
    }
}
