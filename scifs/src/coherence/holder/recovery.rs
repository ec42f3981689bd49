//! The holder's part in recovery: aborts its requests, lists its copies for a rebuild, and retains them when
//! its membership ends.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use super::Holder;
use super::local_page::{BusyPage, IN_DOUBT, LocalPage};
use crate::coherence::context::{Context, Environment, mutant};
use crate::coherence::ids::{ExtentId, MapperId, PageId};
use crate::coherence::message::{Body, DiffMessage, HeldAs, PageReport};
use crate::coherence::page_state::{PageEvent, PageState};
use crate::peers::{Epoch, MemberNo};

impl Holder {
    /// Aborts the requests of epoch `ended`, and returns the extents whose homes may now be wrong about this
    /// node's copies. The local waiters stay, so that their requests can be reissued.
    pub(crate) fn abort_requests(&mut self, env: &Environment, ended: Epoch) -> BTreeSet<ExtentId> {
        let mut in_doubt = BTreeSet::new();
        if !mutant!(env, DontDoubtDiffs) {
            // Some copies may have missed an unacked diff.
            in_doubt.extend(self.diffs.keys().map(|page| page.extent()));
        }
        for page in self.active.clone().iter() {
            let Some(held) = self.get(page) else { continue };
            let is_unsettled = held.state.is_pending() || held.state == PageState::InTransfer;
            if is_unsettled && !mutant!(env, IgnoreAbortedRequest) {
                in_doubt.insert(page.extent());
            }
            self.abort_page(env, page, ended);
        }
        in_doubt
    }

    fn abort_page(&mut self, env: &Environment, page: PageId, ended: Epoch) {
        let held = self.pages.get_or_default(page);
        let live_recipient = held.recipient().filter(|recipient| env.survives(*recipient, ended));
        let keeps_fallback = held.busy.as_ref().is_some_and(|busy| busy.keeps_fallback);
        held.state = held.state.on(PageEvent::Abort).unwrap_or(held.state);
        if let Some(busy) = &mut held.busy {
            // Keep only what this node's driver will still answer.
            **busy = BusyPage {
                waiters: std::mem::take(&mut busy.waiters),
                revoking: std::mem::take(&mut busy.revoking),
                has_timer: busy.has_timer,
                recipient: live_recipient,
                keeps_fallback: keeps_fallback && live_recipient.is_some(),
                ..BusyPage::default()
            };
        }
        if held.state == PageState::InTransfer {
            if mutant!(env, DropInTransferAtAbort) {
                held.state = PageState::Invalid;
            } else if live_recipient.is_none() {
                // The recipient may or may not have modified the page. That becomes known if it rejoins.
                held.state = PageState::Invalid;
                if keeps_fallback {
                    self.retain_as_fallback(page);
                } else {
                    self.retain_in_doubt(page);
                }
            }
        }
        self.tidy(page);
    }

    /// Sends the home that is rebuilding an extent this node's logged diffs and the list of its copies.
    pub(crate) fn on_page_query(&mut self, cx: &mut Context, home: MemberNo, extent: ExtentId) {
        if !mutant!(cx.env, UnkeepOfferedBackup) {
            self.offer_backups(extent);
        }
        for (key, diff) in self.diff_log.range(extent.pages()) {
            cx.send_diff_message(
                home,
                key.page,
                DiffMessage::Logged { diff: diff.clone(), version: key.version },
            );
        }
        let mut reports = Vec::new();
        for (page, local) in self.range(extent.pages()) {
            if let Some(held) = held_as(cx.env, local) {
                reports.push(PageReport { offset: page.offset(), held, version: local.version });
            }
        }
        cx.send(home, extent.first(), Body::PageList(reports.into()));
    }

    /// Aborts all requests for good, because the membership has ended. Returns the extents in doubt, like
    /// [`Self::abort_requests`].
    pub(crate) fn abandon_requests(&mut self, env: &Environment) -> BTreeSet<ExtentId> {
        for page in self.active.iter() {
            let busy = self.pages.get_or_default(page).busy();
            // Without a recipient, a page in transfer becomes a retained copy.
            busy.recipient = None;
            busy.waiters.clear();
        }
        self.abort_requests(env, env.epoch())
    }

    /// Turns every copy into a retained copy that was current until the start of epoch `valid_until`, and
    /// drops all other state.
    pub(crate) fn into_retained(self, valid_until: Epoch) -> Self {
        let valid_until = u32::try_from(valid_until.0).ok().and_then(NonZeroU32::new).unwrap_or(IN_DOUBT);
        let mut pages = self.pages;
        for held in pages.values_mut() {
            let retained = if held.state.has_frame() {
                Some(valid_until)
            } else if held.is_fallback() {
                Some(IN_DOUBT)
            } else {
                held.retained
            };
            let mut mappers = std::mem::take(&mut held.mappers);
            // A spilled copy stays on the disk.
            mappers.retain(|(mapper, _)| *mapper == MapperId::DISK && retained.is_some());
            *held = LocalPage { retained, version: held.version, mappers, ..LocalPage::default() };
        }
        pages.retain(|held| !held.is_unused());
        let mut retained_counts = BTreeMap::new();
        for (page, _) in pages.iter() {
            *retained_counts.entry(page.extent()).or_default() += 1;
        }
        Self { pages, retained_counts, ..Self::default() }
    }
}

/// Returns how to report a page to its home, or `None` if this node has no data for it.
fn held_as(env: &Environment, held: &LocalPage) -> Option<HeldAs> {
    match held.state {
        PageState::Shared | PageState::UpgradePending if mutant!(env, HideShared) => None,
        PageState::Shared | PageState::UpgradePending => Some(HeldAs::Shared),
        PageState::Exclusive => Some(HeldAs::Exclusive),
        PageState::InTransfer => Some(HeldAs::InTransfer),
        _ if held.is_backup() || held.is_fallback() => Some(HeldAs::Backup),
        _ => {
            let valid_until = held.retained?.get();
            Some(HeldAs::Retained(if mutant!(env, RestoreStaleCopy) { u32::MAX } else { valid_until }))
        }
    }
}
