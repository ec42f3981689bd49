//! The home side of the protocol (the directory controller).
//!
//! [`Home`] owns the directory and knows which parts of it can be trusted. [`HomeHandler`] serves requests
//! (`transactions.rs`), orders diffs (`update.rs`) and rebuilds entries after an epoch change (`rebuild.rs`).

mod fallback;
mod rebuild;
mod resolution;
mod transactions;
mod update;

use self::rebuild::Rebuilds;
use crate::coherence::context::{Context, Environment, mutant};
use crate::coherence::directory::{Directory, Entry};
use crate::coherence::extents::ExtentTable;
use crate::coherence::holder::{Holder, HolderHandler};
use crate::coherence::ids::{PageId, Segments};
use crate::coherence::leave::LeavePhase;
use crate::coherence::message::{Doubt, ExtentReport};
use crate::peers::{Epoch, MemberNo};

/// The pages that are homed on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Home {
    directory: Directory,
    rebuilds: Rebuilds,
    /// Set from an epoch change until all members have reported. Until then, any extent may be in doubt.
    is_paused: bool,
}

/// Handles the messages for the pages that are homed on this node.
pub(crate) struct HomeHandler<'a> {
    pub(super) home: &'a mut Home,
    pub(super) extents: &'a mut ExtentTable,
    /// The home supplies its own idle copies without a message, and takes over the pages that others evict.
    pub(super) holder: &'a mut Holder,
    /// A leaving home serves fewer requests.
    pub(super) leave: &'a LeavePhase,
}

impl Home {
    pub(super) fn directory(&self) -> &Directory {
        &self.directory
    }

    pub(super) fn directory_mut(&mut self) -> &mut Directory {
        &mut self.directory
    }

    /// Returns whether recovery from an epoch change is incomplete.
    pub(super) fn is_recovering(&self) -> bool {
        self.is_paused || !self.rebuilds.is_empty()
    }

    /// Queues all requests until [`HomeHandler::resume`].
    pub(super) fn pause(&mut self) {
        self.is_paused = true;
    }

    /// Aborts the requests and rebuilds of epoch `ended`.
    pub(super) fn abort_requests(&mut self, env: &Environment, extents: &mut ExtentTable, ended: Epoch) {
        self.rebuilds.restart();
        self.directory.abort_requests();
        if mutant!(env, IgnoreOpenTransaction) {
            return;
        }
        // An entry describes the outcome of its open transaction, which may never be reached.
        for page in self.directory.blocked_pages().iter() {
            let id = page.extent();
            self.rebuilds.schedule(id, extents.get_or_default(id), ended.next());
        }
    }

    /// Schedules a rebuild of the extents that a failed member used, or whose lost pages can now be
    /// accounted for.
    pub(super) fn review_extents(
        &mut self,
        env: &Environment,
        extents: &mut ExtentTable,
        previous: &Environment,
    ) {
        let departed: Vec<_> =
            previous.members().filter(|member| !env.survives(*member, previous.epoch())).collect();
        let failed: Vec<_> =
            departed.iter().copied().filter(|member| Some(*member) != env.view().handed_over).collect();
        for (id, extent) in extents.iter_mut() {
            if extent.home != Some(env.me()) {
                continue;
            }
            // Until an inherited extent is rebuilt, a failed contributor may have held any of its pages. A
            // home that has left gracefully has left none to the clients.
            if failed.iter().any(|member| !previous.is_client(*member))
                && self.rebuilds.lacks_directory(id, extent)
                && !mutant!(env, DontMarkInheritedLost)
                && let Some(doubt) = &mut extent.doubt
            {
                doubt.lost = true;
            }
            let has_failed_user =
                failed.iter().any(|member| extent.users.contains(*member)) && !mutant!(env, IgnoreFailedUser);
            let all_returned = extent.doubt.is_some_and(|doubt| env.view().all_returned_since(doubt.since));
            if has_failed_user || all_returned {
                self.rebuilds.schedule(id, extent, env.epoch());
            }
            for member in &departed {
                extent.users.remove(*member);
            }
        }
    }

    /// Records a member's report about an extent that is homed here.
    pub(super) fn accept_report(
        &mut self,
        env: &Environment,
        extents: &mut ExtentTable,
        from: MemberNo,
        report: ExtentReport,
    ) {
        let id = report.extent;
        let extent = extents.get_or_default(id);
        extent.home = Some(env.me());
        if report.has_pages {
            extent.users.insert(from);
        }
        let Some(mut doubt) = report.doubt else { return };
        let is_new_home = doubt.new_home > extent.homed_since;
        if is_new_home {
            extent.homed_since = doubt.new_home;
        } else if !self.rebuilds.lacks_directory(id, extent) {
            // A report that is repeated after the first rebuild says nothing new about the previous home.
            doubt.lost = false;
        }
        extent.doubt = Doubt::merge(extent.doubt, Some(doubt));
        let since = if is_new_home { doubt.new_home } else { env.epoch() };
        self.rebuilds.schedule(id, extent, since);
    }

    pub(super) fn forget(&mut self, segments: Segments) {
        self.directory.forget(segments);
        self.rebuilds.forget(segments);
    }
}

impl HomeHandler<'_> {
    /// Serves the queued requests and starts the rebuilds, because all members have reported.
    pub(super) fn resume(&mut self, cx: &mut Context) {
        self.home.is_paused = false;
        for page in self.home.directory.blocked_pages().clone().iter() {
            self.serve_queue(cx, page);
        }
        self.request_more_rebuilds(cx);
    }

    /// Returns a page's directory entry, creating it if necessary.
    fn entry(&mut self, page: PageId) -> &mut Entry {
        self.home.directory.entry(self.extents, page)
    }

    /// Returns this node's own holder side.
    fn local_holder(&mut self) -> HolderHandler<'_> {
        HolderHandler {
            holder: self.holder,
            extents: self.extents,
            directory: &self.home.directory,
            is_leaving: self.leave.is_leaving(),
        }
    }
}
