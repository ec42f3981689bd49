//! The per-page state kept by a holder: coherence state, local mappers and pending requests.
//!
//! [`LocalPage::next_step`] is a pure function that chooses the next step for a page, and `requests.rs`
//! executes it. Transient state is boxed to keep idle pages small.

use std::num::NonZeroU32;

use scios::Nanos;
use scios::memory::Diff;
use smallvec::SmallVec;

use crate::coherence::consistency::Consistency;
use crate::coherence::ids::{MapperId, Mode, Token, Wanted};
use crate::coherence::message::{Body, Confirm, ForwardKind, ForwardedRequest};
use crate::coherence::page_state::{IllegalTransition, PageEvent, PageState};
use crate::coherence::protocol::{Protocol, Revocation};
use crate::coherence::version::NEVER_WRITTEN;
use crate::peers::MemberNo;

/// The value of `LocalPage::retained` for a copy that another node may have modified. No epoch precedes the
/// first, so the copy is not known to have been current in any.
pub(crate) const IN_DOUBT: NonZeroU32 = NonZeroU32::MIN;

/// The value of `LocalPage::retained` for a copy that a client has taken away to write it.
pub(super) const FALLBACK: NonZeroU32 = NonZeroU32::MAX;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct LocalPage {
    pub(crate) state: PageState,
    pub(crate) consistency: Consistency,
    /// This node has unacked diffs for the page.
    pub(crate) has_diffs: bool,
    pub(crate) keep: Keep,
    pub(crate) version: u64,
    /// Set if the frame holds a retained copy: one that cannot be accessed, but may be the last. The value
    /// is an epoch, until whose start the copy was current.
    pub(crate) retained: Option<NonZeroU32>,
    /// End of the hold time. Competing requests are delayed until then, so that the holder makes progress.
    pub(crate) hold_until: Nanos,
    /// Sorted by mapper.
    pub(crate) mappers: SmallVec<(MapperId, Mode), 2>,
    pub(super) busy: Option<Box<BusyPage>>,
}

// Every held page has one, and it is charged to the node's memory.
const _: () = assert!(size_of::<LocalPage>() <= 56);

/// Whether a node may evict its copy of a page, and what happens to the frame when it loses the copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Keep {
    /// The frame is freed.
    No,
    /// Like `No`, but this node was the owner when the page became shared, so its copy is the one to retain.
    /// Only a local estimate of the directory's `Entry::primary`.
    Primary,
    /// The copy cannot be evicted, and its frame becomes a backup.
    Yes,
    /// The copy is gone, and its frame is a backup. `Input::Unkeep` frees it, because no home is deciding
    /// whether to restore it.
    Backup,
}

/// Transient state of a page with outstanding requests, like a hardware cache's MSHR.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct BusyPage {
    /// Local requests in FIFO order.
    pub(super) waiters: SmallVec<Waiter, 1>,
    /// The pending forwarded request. There is at most one, because the home serializes transactions.
    pub(super) forward: Option<PendingForward>,
    /// The forwarded request is waiting for `Input::Flushed`.
    pub(super) is_flushing: bool,
    /// Another node's diff, in place of a forwarded request.
    pub(super) update: Option<PendingUpdate>,
    /// Mappers with an outstanding `Revoke` or `Downgrade`.
    pub(super) revoking: SmallVec<MapperId, 4>,
    /// A grant has arrived but the first waiter has not used it yet. Forwarded requests wait until it has.
    pub(super) is_grant_unused: bool,
    /// A `SetTimer` is outstanding.
    pub(super) has_timer: bool,
    /// A write grant that is waiting for invalidation acks.
    pub(super) write_grant: Option<WriteGrant>,
    /// Invalidation acks received so far. They may arrive before the grant.
    pub(super) acks: u16,
    /// The member to which the page was transferred. The frame is retained until its `GrantAck` arrives.
    pub(super) recipient: Option<MemberNo>,
    /// The recipient is a client, so the frame becomes a fallback when the transfer ends.
    pub(super) keeps_fallback: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct WriteGrant {
    pub(super) supplier: MemberNo,
    /// The number of invalidation acks to expect.
    pub(super) acks: u16,
    pub(super) confirm: Confirm,
    /// The frame must be zero-filled when the grant completes.
    pub(super) is_zero: bool,
    /// The version of a grant that came without data. It takes effect only if the page is overwritten.
    pub(super) omitted_version: Option<u64>,
}

/// A local request for access to a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Waiter {
    pub(super) mapper: MapperId,
    pub(super) mode: Mode,
    pub(super) overwrite: bool,
    /// The overwrite may no longer happen, so the page must not lose its contents.
    pub(super) is_cancelled: bool,
    pub(super) keep: bool,
    /// The request is dropped if the page is not among these.
    pub(super) wanted: Wanted,
    /// `None` for a prefetch.
    pub(super) token: Option<Token>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingForward {
    pub(super) request: ForwardedRequest,
    /// The page's home.
    pub(super) from: MemberNo,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PendingUpdate {
    /// The page's home.
    pub(crate) from: MemberNo,
    pub(crate) diff: Diff,
    pub(crate) version: u64,
    /// The copy is dropped instead of patched.
    pub(crate) drop: bool,
}

/// A mapper that stands in the way of a request, and the access to revoke from it.
pub(super) struct Conflict {
    pub(super) mapper: MapperId,
    pub(super) revocation: Revocation,
}

pub(super) type Conflicts = SmallVec<Conflict, 2>;

/// A request to the page's home.
pub(super) struct PageRequest {
    pub(super) mode: Mode,
    pub(super) body: Body,
}

pub(super) enum Step {
    /// Wait for an input.
    Nothing,
    /// Revoke or downgrade the conflicting mappers.
    Revoke(Conflicts),
    /// Perform the forwarded request.
    Forward(PendingForward),
    /// Apply the pending update.
    Update,
    /// Serve the first waiter.
    Install(Waiter),
    Request(PageRequest),
    /// Wait for the end of the hold time.
    SetTimer(Nanos),
}

impl Keep {
    pub(crate) fn is_kept(self) -> bool {
        matches!(self, Self::Yes | Self::Backup)
    }

    pub(super) fn set_primary(&mut self, is_primary: bool) {
        if !self.is_kept() {
            *self = if is_primary { Self::Primary } else { Self::No };
        }
    }
}

impl Waiter {
    /// Creates a waiter that no request of the driver depends on.
    pub(crate) fn new(mapper: MapperId, mode: Mode) -> Self {
        Self {
            mapper,
            mode,
            overwrite: false,
            is_cancelled: false,
            keep: false,
            wanted: Wanted::All,
            token: None,
        }
    }

    /// Creates the waiter for a page that is read ahead.
    pub(crate) fn ahead(mode: Mode, wanted: Wanted) -> Self {
        Self { wanted, ..Self::new(MapperId::PREFETCH, mode) }
    }

    fn is_cache_write(&self) -> bool {
        self.mapper.has_private_copy() && self.mode == Mode::Write
    }
}

impl Default for LocalPage {
    fn default() -> Self {
        Self {
            state: PageState::Invalid,
            consistency: Consistency::Strict,
            has_diffs: false,
            keep: Keep::No,
            version: NEVER_WRITTEN,
            retained: None,
            hold_until: Nanos::ZERO,
            mappers: SmallVec::new(),
            busy: None,
        }
    }
}

impl LocalPage {
    pub(super) fn busy(&mut self) -> &mut BusyPage {
        self.busy.get_or_insert_default()
    }

    /// Returns whether a request or a revocation is outstanding. A prefetch shows only in the page state.
    pub(crate) fn is_active(&self) -> bool {
        self.busy.is_some() || self.state.is_pending()
    }

    /// Returns whether nothing about the page needs to be remembered.
    pub(super) fn is_unused(&self) -> bool {
        self.state == PageState::Invalid
            && self.busy.is_none()
            && self.mappers.is_empty()
            && self.retained.is_none()
            && !self.has_diffs
    }

    /// Returns whether this is all that the node knows about the page, and a step can change nothing else.
    /// Diffs and retained copies are recorded in further tables, and a token names the request for one page.
    pub(super) fn is_self_contained(&self) -> bool {
        let is_plain = |busy: &BusyPage| {
            busy.update.is_none() && busy.waiters.iter().all(|waiter| waiter.token.is_none() && !waiter.keep)
        };
        !self.has_diffs
            && self.retained.is_none()
            && !self.keep.is_kept()
            && self.busy.as_deref().is_none_or(is_plain)
    }

    /// Returns whether the page has a mapper other than the disk.
    pub(crate) fn is_mapped(&self) -> bool {
        self.mappers.iter().any(|(mapper, _)| *mapper != MapperId::DISK)
    }

    /// Returns the first mapper that has write access.
    pub(super) fn writer(&self) -> Option<MapperId> {
        self.mappers.iter().find(|(_, mode)| *mode == Mode::Write).map(|(mapper, _)| *mapper)
    }

    pub(super) fn is_evictable(&self) -> bool {
        matches!(self.state, PageState::Shared | PageState::Exclusive)
            && self.busy.is_none()
            && !self.is_mapped()
            && !self.keep.is_kept()
    }

    /// Returns whether the frame holds a retained copy of a kept page.
    pub(super) fn is_backup(&self) -> bool {
        self.retained.is_some() && self.keep.is_kept()
    }

    /// Returns whether the frame holds the contents from before the writes of clients.
    pub(crate) fn is_fallback(&self) -> bool {
        self.retained == Some(FALLBACK)
    }

    /// Returns the member whose `GrantAck` is outstanding.
    pub(crate) fn recipient(&self) -> Option<MemberNo> {
        self.busy.as_ref()?.recipient
    }

    /// Iterates over the tokens of the faults that wait for this page.
    pub(crate) fn pending_faults(&self) -> impl Iterator<Item = Token> {
        self.busy.iter().flat_map(|busy| &busy.waiters).filter_map(|waiter| waiter.token)
    }

    /// Returns whether a local or forwarded request is waiting.
    pub(crate) fn has_queued_requests(&self) -> bool {
        self.busy.as_ref().is_some_and(|busy| !busy.waiters.is_empty() || busy.forward.is_some())
    }

    /// Returns whether a forwarded request or an update is waiting.
    pub(super) fn has_request_from_home(&self) -> bool {
        self.busy.as_ref().is_some_and(|busy| busy.forward.is_some() || busy.update.is_some())
    }

    /// Returns whether stores must be recorded as diffs. That applies even to an owner with unacked diffs,
    /// which would otherwise overwrite its newer stores in the copy of the next sharer.
    pub(crate) fn needs_twin(&self) -> bool {
        self.state != PageState::Exclusive || self.has_diffs
    }

    pub(crate) fn is_awaited_by_cache(&self) -> bool {
        let Some(busy) = self.busy.as_deref() else { return false };
        let is_awaited_elsewhere = busy.forward.is_some_and(|forward| forward.request.is_for_cache);
        is_awaited_elsewhere || busy.waiters.iter().any(Waiter::is_cache_write)
    }

    /// Returns whether a mapper may write the page without owning it.
    fn is_lazy_for(&self, mapper: MapperId) -> bool {
        self.consistency != Consistency::Strict && mapper != MapperId::DIRECT
    }

    /// Returns whether this node's copy suffices for a request. Other mappers may still be in its way.
    fn permits(&self, waiter: Waiter) -> bool {
        if waiter.mode == Mode::Write && self.needs_twin() {
            // The directory may drop all copies of a page that was never written, so its first writer must
            // own it.
            let may_write_copy = self.is_lazy_for(waiter.mapper) && self.version != NEVER_WRITTEN;
            if !may_write_copy {
                return false;
            }
        }
        self.state.permits(Mode::Read)
    }

    /// Returns whether a request depends on the copy, so that an update must not drop it.
    pub(super) fn is_in_use(&self) -> bool {
        self.state != PageState::Shared || self.busy.is_some()
    }

    /// Returns whether this node is known to be writing its copy.
    pub(super) fn is_being_written(&self) -> bool {
        // Write access by the page cache proves nothing, because it gets that for loads too.
        self.has_diffs
            || self.mappers.iter().any(|(mapper, mode)| *mode == Mode::Write && !mapper.has_private_copy())
    }

    /// Builds one request for the strongest mode any waiter needs, which saves a second round trip for an
    /// upgrade.
    pub(super) fn request_for(&self, waiters: &[Waiter]) -> PageRequest {
        let mode = waiters.iter().map(|waiter| waiter.mode).max().unwrap_or(Mode::Read);
        let needs_ownership =
            |waiter: &Waiter| waiter.mode == Mode::Write && !self.is_lazy_for(waiter.mapper);
        let is_ahead = |waiter: &Waiter| waiter.mapper == MapperId::PREFETCH && !waiter.keep;
        let body = match mode {
            _ if self.state == PageState::Invalid && waiters.iter().all(is_ahead) => Body::GetAhead {
                mode,
                lazy: mode == Mode::Write && !waiters.iter().any(needs_ownership),
                wanted: waiters
                    .iter()
                    .map(|waiter| waiter.wanted)
                    .reduce(Wanted::union)
                    .unwrap_or(Wanted::All),
            },
            Mode::Read if waiters.iter().any(|waiter| waiter.keep) => Body::GetReplica,
            Mode::Read => Body::Get { mode, overwrite: false, is_for_cache: false },
            Mode::Write if self.state == PageState::Invalid && !waiters.iter().any(needs_ownership) => {
                Body::GetLazy
            }
            Mode::Write => Body::Get {
                mode,
                // The data can be omitted only if no waiter needs the old contents.
                overwrite: waiters.iter().all(|waiter| waiter.overwrite),
                is_for_cache: waiters.iter().any(Waiter::is_cache_write),
            },
        };
        PageRequest { mode, body }
    }

    /// Returns whether the page would be overwritten in the same step in which this node becomes its owner.
    pub(super) fn overwrites_at_once(&self) -> bool {
        let Some(busy) = self.busy.as_deref() else { return false };
        let is_ready = !self.has_diffs && self.mappers.is_empty() && busy.revoking.is_empty();
        is_ready && busy.waiters.first().is_some_and(|waiter| waiter.overwrite && !waiter.is_cancelled)
    }

    /// Returns whether a copy can be sent immediately: the page is idle and no mapper needs a downgrade.
    pub(super) fn can_share_now(&self, now: Nanos, protocol: &dyn Protocol) -> bool {
        // An upgrade can be pending without a waiter. If the home has just granted it to itself, a copy that
        // overtook that grant would leave a sharer beside an exclusive owner.
        !self.is_active()
            && now >= self.hold_until
            && self.state.on(PageEvent::Share).is_ok()
            && self.forward_conflicts(ForwardKind::FwdGetShared, protocol).is_empty()
    }

    /// Returns whether a request can be served immediately, without queueing.
    pub(crate) fn can_serve_now(&self, waiter: Waiter, protocol: &dyn Protocol) -> bool {
        self.busy.is_none() && self.permits(waiter) && self.local_conflicts(waiter, protocol).is_empty()
    }

    /// Chooses the next step for this page.
    ///
    /// After the hold time, forwarded requests take priority over local ones, so this node cannot starve its
    /// peers. The request that obtained the grant is always served first, so peers cannot starve this node.
    pub(super) fn next_step(&self, now: Nanos, protocol: &dyn Protocol) -> Step {
        let Some(busy) = self.busy.as_deref() else { return Step::Nothing };
        if !busy.revoking.is_empty() || busy.is_flushing {
            return Step::Nothing;
        }
        // An update is not delayed by the hold time, because its writer's release is waiting for it.
        if let Some(update) = &busy.update {
            let conflicts = self.update_conflicts(update);
            return if conflicts.is_empty() { Step::Update } else { Step::Revoke(conflicts) };
        }

        let first = busy.waiters.first().copied();
        let first_has_grant = busy.is_grant_unused && first.is_some_and(|waiter| self.permits(waiter));
        let is_on_hold = now < self.hold_until && !first_has_grant;
        if let Some(forward) = busy.forward
            && !first_has_grant
            && !is_on_hold
        {
            let conflicts = self.forward_conflicts(forward.request.kind, protocol);
            return if conflicts.is_empty() { Step::Forward(forward) } else { Step::Revoke(conflicts) };
        }

        if let Some(waiter) = first {
            if self.permits(waiter) {
                let conflicts = self.local_conflicts(waiter, protocol);
                if conflicts.is_empty() {
                    return Step::Install(waiter);
                }
                return if is_on_hold { self.wait_for_hold(busy) } else { Step::Revoke(conflicts) };
            }
            if matches!(self.state, PageState::Invalid | PageState::Shared) {
                return Step::Request(self.request_for(&busy.waiters));
            }
        }
        if busy.forward.is_some() && is_on_hold { self.wait_for_hold(busy) } else { Step::Nothing }
    }

    fn wait_for_hold(&self, busy: &BusyPage) -> Step {
        if busy.has_timer { Step::Nothing } else { Step::SetTimer(self.hold_until) }
    }

    /// Returns the mappers that must release the page before an update. A shared frame is patched in place.
    pub(super) fn update_conflicts(&self, update: &PendingUpdate) -> Conflicts {
        self.conflicts(|mapper, _| {
            if update.drop || mapper.has_private_copy() { Revocation::All } else { Revocation::Nothing }
        })
    }

    fn forward_conflicts(&self, kind: ForwardKind, protocol: &dyn Protocol) -> Conflicts {
        self.conflicts(|_, mode| protocol.revoke_for_forward(mode, kind))
    }

    fn local_conflicts(&self, waiter: Waiter, protocol: &dyn Protocol) -> Conflicts {
        self.conflicts(|mapper, mode| {
            if mapper == waiter.mapper {
                return Revocation::Nothing;
            }
            protocol.revoke_for_local((mapper, mode), (waiter.mapper, waiter.mode))
        })
    }

    fn conflicts(&self, revocation_for: impl Fn(MapperId, Mode) -> Revocation) -> Conflicts {
        let mut conflicts = Conflicts::new();
        for &(mapper, mode) in &self.mappers {
            // A spilled page must be read back before any use.
            let revocation =
                if mapper == MapperId::DISK { Revocation::All } else { revocation_for(mapper, mode) };
            if revocation != Revocation::Nothing {
                conflicts.push(Conflict { mapper, revocation });
            }
        }
        conflicts
    }

    pub(super) fn transition(&mut self, event: PageEvent) -> Result<(), IllegalTransition> {
        let was_owner = self.state == PageState::Exclusive;
        self.state = self.state.on(event)?;
        // An owner that shares its page becomes the primary sharer, for as long as its copy is shared.
        let is_shared = matches!(self.state, PageState::Shared | PageState::UpgradePending);
        self.keep.set_primary(is_shared && (was_owner || self.keep == Keep::Primary));
        Ok(())
    }

    /// Records a completed grant: starts the hold time and reserves the page for the first waiter.
    pub(super) fn record_grant(&mut self, version: u64, hold_until: Nanos) {
        self.version = version;
        // A prefetched page has no `busy` state and no waiters.
        let Some(busy) = &mut self.busy else { return };
        busy.is_grant_unused = !busy.waiters.is_empty();
        if busy.is_grant_unused {
            self.hold_until = hold_until;
        }
    }

    /// Dequeues and serves the waiter of a `Step::Install`.
    pub(super) fn serve_first_waiter(&mut self, waiter: Waiter) {
        let busy = self.busy();
        busy.waiters.remove(0);
        busy.is_grant_unused = false;
        let was_last = busy.waiters.is_empty();
        self.map(waiter);
        if waiter.mapper.is_transient() && was_last && self.mappers.is_empty() {
            // A direct access completes immediately, so holding the page longer has no benefit.
            self.hold_until = Nanos::ZERO;
        }
    }

    /// Records that a waiter has been served.
    pub(super) fn map(&mut self, waiter: Waiter) {
        if waiter.keep {
            self.keep = Keep::Yes;
        }
        if waiter.mapper.is_transient() {
            return;
        }
        match self.mappers.iter_mut().find(|(mapper, _)| *mapper == waiter.mapper) {
            Some((_, mode)) => *mode = waiter.mode.max(*mode),
            None => self.mappers.push((waiter.mapper, waiter.mode)),
        }
        // The model checker compares states, so the order must not depend on history.
        self.mappers.sort_unstable();
    }

    /// Reduces a mapper's access to `left`.
    pub(super) fn unmap(&mut self, mapper: MapperId, left: Option<Mode>) {
        let Some(left) = left else {
            return self.mappers.retain(|(other, _)| *other != mapper);
        };
        if let Some((_, mode)) = self.mappers.iter_mut().find(|(other, _)| *other == mapper) {
            *mode = left.min(*mode);
        }
    }

    /// Frees the transient state if it is unused and resets the fields that an invalid page does not use.
    pub(super) fn normalize(&mut self) {
        if self.busy.as_deref() == Some(&BusyPage::default()) {
            self.busy = None;
        }
        if self.state == PageState::Invalid && self.retained.is_none() {
            self.hold_until = Nanos::ZERO;
            self.version = NEVER_WRITTEN;
            self.keep = Keep::No;
            self.unmap(MapperId::DISK, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coherence::strict::Strict;

    /// A rebuild can end with the home's upgrade, which has no waiter, and another node's read in the queue.
    #[test]
    fn the_home_shares_no_copy_ahead_of_the_grant_of_its_own_upgrade() {
        let can_share = |state| LocalPage { state, ..LocalPage::default() }.can_share_now(Nanos(1), &Strict);
        assert!(can_share(PageState::Shared));
        assert!(!can_share(PageState::UpgradePending));
    }
}
