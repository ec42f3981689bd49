//! The per-page state kept by a holder: coherence state, local mappers and pending requests.
//!
//! [`LocalPage::next`] is a pure function that chooses the next step for a page, and `holder.rs` executes it.
//! Transient state is boxed to keep idle pages small.

use std::num::{NonZeroU8, NonZeroU32};

use scios::Nanos;
use smallvec::SmallVec;

use super::Diff;
use super::backup::Keep;
use super::directory::NEVER_WRITTEN;
use super::ids::{MapperId, MemberNo, Mode, Token};
use super::message::{Body, Confirm, ForwardKind, ForwardedRequest};
use super::page_state::{PageEvent, PageState};
use super::protocol::{Protocol, Revocation};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct LocalPage {
    pub(super) state: PageState,
    pub(super) consistency: Consistency,
    /// This node has unacked diffs for the page.
    pub(super) has_diffs: bool,
    pub(super) keep: Keep,
    pub(super) version: u64,
    /// Set if the frame holds a retained copy: one that cannot be accessed, but may be the last. The copy was
    /// current until the start of this epoch.
    pub(super) retained: Option<NonZeroU32>,
    /// End of the hold time. Competing requests are delayed until then, so that the holder makes progress.
    pub(super) hold_until: Nanos,
    pub(super) mappers: SmallVec<[(MapperId, Mode); 2]>,
    pub(super) busy: Option<Box<Busy>>,
}

/// How a node treats a page. The nodes need not agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Consistency {
    /// Only the owner may write.
    Strict,
    /// Mappers may also write a shared copy.
    Lazy(UpdateCredit),
}

/// The number of diffs with which a copy that shows no sign of use is patched. The next one invalidates it.
/// Stored with an offset of one, so that a `Consistency` takes a single byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct UpdateCredit(NonZeroU8);

impl Consistency {
    pub fn lazy(updates: u8) -> Self {
        Self::Lazy(UpdateCredit(NonZeroU8::MIN.saturating_add(updates)))
    }

    /// Takes one update from the credit. Returns false if none is left.
    pub(super) fn use_credit(&mut self) -> bool {
        let Self::Lazy(UpdateCredit(credit)) = self else { return false };
        NonZeroU8::new(credit.get() - 1).map(|left| *credit = left).is_some()
    }
}

/// Marks a retained copy that its recipient may have modified. No epoch precedes the first.
pub(super) const IN_DOUBT: NonZeroU32 = NonZeroU32::MIN;

/// Transient state of a page with outstanding requests, like a hardware cache's MSHR.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Busy {
    /// Local requests in FIFO order.
    pub(super) waiters: SmallVec<[Waiter; 1]>,
    /// The pending forwarded request. There is at most one, because the home serializes transactions.
    pub(super) forward: Option<PendingForward>,
    /// The forwarded request is waiting for `Input::Flushed`.
    pub(super) flushing: bool,
    /// Another node's diff, in place of a forwarded request.
    pub(super) update: Option<PendingUpdate>,
    /// Mappers with an outstanding `Revoke` or `Downgrade`.
    pub(super) revoking: SmallVec<[MapperId; 4]>,
    /// A grant has arrived but the first waiter has not used it yet. Forwarded requests wait until it has.
    pub(super) grant_unused: bool,
    /// A `SetTimer` is outstanding.
    pub(super) timer: bool,
    /// The number of invalidation acks to expect, known once the write grant has arrived.
    pub(super) acks_expected: Option<u16>,
    /// Invalidation acks received so far. They may arrive before the grant.
    pub(super) acks: u16,
    /// How to confirm the write grant, and which member sent it.
    pub(super) confirm: Option<(Confirm, MemberNo)>,
    /// The frame must be zero-filled when the write grant completes.
    pub(super) zero: bool,
    /// The version of a write grant that came without data. It takes effect only if the page is overwritten.
    pub(super) omitted: Option<u64>,
    /// The member to which the page was transferred. The frame is retained until its `GrantAck` arrives.
    pub(super) recipient: Option<MemberNo>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Waiter {
    pub(super) mapper: MapperId,
    pub(super) mode: Mode,
    pub(super) overwrite: bool,
    /// The overwrite may no longer happen, so the page must not lose its contents.
    pub(super) is_cancelled: bool,
    pub(super) keep: bool,
    /// `None` for a prefetch.
    pub(super) token: Option<Token>,
}

impl Waiter {
    /// Creates a waiter that no request depends on.
    pub(super) fn new(mapper: MapperId, mode: Mode) -> Self {
        Self { mapper, mode, overwrite: false, is_cancelled: false, keep: false, token: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingForward {
    pub(super) request: ForwardedRequest,
    /// The page's home.
    pub(super) from: MemberNo,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingUpdate {
    /// The page's home.
    pub(super) from: MemberNo,
    pub(super) diff: Diff,
    pub(super) version: u64,
    /// The copy is dropped instead of patched.
    pub(super) drop: bool,
}

/// Conflicting mappers and the access to revoke from each.
pub(super) type Conflicts = SmallVec<[(MapperId, Revocation); 2]>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Nothing,
    /// Revoke or downgrade the conflicting mappers.
    Revoke(Conflicts),
    Perform(PendingForward),
    Update,
    Install(Waiter),
    /// Send this request to the home.
    Request(Mode, Body),
    SetTimer(Nanos),
}

impl Default for LocalPage {
    fn default() -> Self {
        Self {
            state: PageState::Invalid,
            consistency: Consistency::Strict,
            has_diffs: false,
            keep: Keep::No,
            version: 0,
            retained: None,
            hold_until: Nanos::ZERO,
            mappers: SmallVec::new(),
            busy: None,
        }
    }
}

impl LocalPage {
    pub(super) fn busy(&mut self) -> &mut Busy {
        self.busy.get_or_insert_default()
    }

    pub(super) fn is_unused(&self) -> bool {
        self.state == PageState::Invalid
            && self.busy.is_none()
            && self.mappers.is_empty()
            && self.retained.is_none()
            && !self.has_diffs
    }

    /// Returns whether the page has a mapper other than the disk.
    pub(super) fn is_mapped(&self) -> bool {
        self.mappers.iter().any(|(mapper, _)| *mapper != MapperId::DISK)
    }

    /// Returns whether the frame holds a retained copy of a kept page.
    pub(super) fn is_backup(&self) -> bool {
        self.retained.is_some() && self.keep.is_kept()
    }

    /// Returns whether a store must be recorded for other copies. That includes the copies of later sharers,
    /// which would otherwise be overwritten by an unacked diff.
    pub(super) fn needs_twin(&self) -> bool {
        self.state != PageState::Exclusive || self.has_diffs
    }

    /// Returns whether a mapper may write the page without owning it.
    fn is_lazy_for(&self, mapper: MapperId) -> bool {
        self.consistency != Consistency::Strict && mapper != MapperId::DIRECT
    }

    fn permits(&self, waiter: Waiter) -> bool {
        match waiter.mode {
            Mode::Write if !self.needs_twin() => true,
            // The directory may drop all copies of a page that was never written.
            Mode::Write if !self.is_lazy_for(waiter.mapper) || self.version == NEVER_WRITTEN => false,
            _ => self.state.permits(Mode::Read),
        }
    }

    /// Returns whether the copy is known to be needed, so that an update must not drop it. The page cache
    /// gets write access for loads too.
    pub(super) fn is_in_use(&self) -> bool {
        self.state != PageState::Shared
            || self.has_diffs
            || self.busy.is_some()
            || self.mappers.iter().any(|(mapper, mode)| *mode == Mode::Write && !mapper.has_private_copy())
    }

    /// Returns the mappers that must release the page before an update. A shared frame is patched in place.
    pub(super) fn update_conflicts(&self, update: &PendingUpdate) -> Conflicts {
        self.conflicts(|mapper, _| match update.drop || mapper.has_private_copy() {
            true => Revocation::All,
            false => Revocation::Nothing,
        })
    }

    /// Builds one request for the strongest mode any waiter needs, which saves a second round trip for an
    /// upgrade. It counts as an overwrite only if no waiter needs the old contents.
    pub(super) fn request(&self, waiters: &[Waiter]) -> (Mode, Body) {
        let mode = waiters.iter().map(|w| w.mode).max().unwrap_or(Mode::Read);
        let is_lazy = waiters.iter().all(|w| w.mode == Mode::Read || self.is_lazy_for(w.mapper));
        if mode == Mode::Write && is_lazy && self.state == PageState::Invalid {
            return (mode, Body::GetLazy);
        }
        if mode == Mode::Read && waiters.iter().any(|w| w.keep) {
            return (mode, Body::GetReplica);
        }
        (mode, Body::Get { mode, overwrite: mode == Mode::Write && waiters.iter().all(|w| w.overwrite) })
    }

    /// Returns whether the page would be overwritten in the same step in which this node becomes its owner.
    pub(super) fn overwrites_at_once(&self) -> bool {
        let Some(busy) = self.busy.as_deref() else { return false };
        let is_ready = !self.has_diffs && self.mappers.is_empty() && busy.revoking.is_empty();
        is_ready && busy.waiters.first().is_some_and(|waiter| waiter.overwrite && !waiter.is_cancelled)
    }

    /// Frees the transient state if it is unused and resets the fields that an invalid page does not use.
    pub(super) fn normalize(&mut self) {
        if self.busy.as_deref() == Some(&Busy::default()) {
            self.busy = None;
        }
        if self.state == PageState::Invalid && self.retained.is_none() {
            self.hold_until = Nanos::ZERO;
            self.version = 0;
            self.keep = Keep::No;
            self.unmap(MapperId::DISK, None);
        }
    }

    /// Chooses the next step for this page.
    ///
    /// After the hold time, forwarded requests take priority over local ones, so this node cannot starve its
    /// peers. The request that obtained the grant is always served first, so peers cannot starve this node.
    pub(super) fn next(&self, now: Nanos, protocol: &dyn Protocol) -> Step {
        let Some(busy) = self.busy.as_deref() else { return Step::Nothing };
        if !busy.revoking.is_empty() || busy.flushing {
            return Step::Nothing;
        }
        if let Some(update) = &busy.update {
            let conflicts = self.update_conflicts(update);
            return if conflicts.is_empty() { Step::Update } else { Step::Revoke(conflicts) };
        }
        let first = busy.waiters.first().copied();
        let grant_unused = busy.grant_unused && first.is_some_and(|w| self.permits(w));
        let held = now < self.hold_until;
        match busy.forward {
            Some(forward) if !grant_unused && !held => self.next_for_forward(forward, protocol),
            forward => match first {
                Some(waiter) => {
                    self.next_for_waiter(waiter, busy, held && !grant_unused, forward.is_some(), protocol)
                }
                None if forward.is_some() && held => self.wait_for_hold(busy),
                None => Step::Nothing,
            },
        }
    }

    /// Returns whether a copy can be sent immediately: the page is idle and no mapper needs a downgrade.
    pub(super) fn can_share_now(&self, now: Nanos, protocol: &dyn Protocol) -> bool {
        self.busy.is_none()
            && now >= self.hold_until
            && self.state.on(PageEvent::Share).is_ok()
            && self
                .conflicts(|_, mode| protocol.revoke_for_forward(mode, ForwardKind::FwdGetShared))
                .is_empty()
    }

    fn next_for_forward(&self, forward: PendingForward, protocol: &dyn Protocol) -> Step {
        let conflicts = self.conflicts(|_, mode| protocol.revoke_for_forward(mode, forward.request.kind));
        if conflicts.is_empty() { Step::Perform(forward) } else { Step::Revoke(conflicts) }
    }

    fn next_for_waiter(
        &self,
        waiter: Waiter,
        busy: &Busy,
        held: bool,
        forward: bool,
        protocol: &dyn Protocol,
    ) -> Step {
        if !self.permits(waiter) {
            return match self.state {
                PageState::Invalid | PageState::Shared => {
                    let (mode, request) = self.request(&busy.waiters);
                    Step::Request(mode, request)
                }
                _ if forward && held => self.wait_for_hold(busy),
                _ => Step::Nothing,
            };
        }
        let conflicts = self.local_conflicts(waiter, protocol);
        match conflicts.is_empty() {
            true => Step::Install(waiter),
            false if held => self.wait_for_hold(busy),
            false => Step::Revoke(conflicts),
        }
    }

    fn wait_for_hold(&self, busy: &Busy) -> Step {
        if busy.timer { Step::Nothing } else { Step::SetTimer(self.hold_until) }
    }

    fn conflicts(&self, revocation_for: impl Fn(MapperId, Mode) -> Revocation) -> Conflicts {
        let all = self.mappers.iter().map(|&(mapper, mode)| match mapper {
            MapperId::DISK => (mapper, Revocation::All),
            _ => (mapper, revocation_for(mapper, mode)),
        });
        all.filter(|(_, revocation)| *revocation != Revocation::Nothing).collect()
    }

    /// Returns whether a request can be served immediately, without queueing.
    pub(super) fn can_serve_now(&self, waiter: Waiter, protocol: &dyn Protocol) -> bool {
        self.busy.is_none() && self.permits(waiter) && self.local_conflicts(waiter, protocol).is_empty()
    }

    fn local_conflicts(&self, waiter: Waiter, protocol: &dyn Protocol) -> Conflicts {
        self.conflicts(|mapper, mode| match mapper == waiter.mapper {
            true => Revocation::Nothing,
            false => protocol.revoke_for_local((mapper, mode), (waiter.mapper, waiter.mode)),
        })
    }

    /// Records that a waiter has been served.
    pub(super) fn map(&mut self, Waiter { mapper, mode, keep, .. }: Waiter) {
        if keep {
            self.keep = Keep::Yes;
        }
        if mapper.is_transient() {
            return;
        }
        match self.mappers.iter_mut().find(|(m, _)| *m == mapper) {
            Some((_, held)) => *held = (*held).max(mode),
            None => self.mappers.push((mapper, mode)),
        }
        self.mappers.sort_unstable();
    }

    pub(super) fn unmap(&mut self, mapper: MapperId, left: Option<Mode>) {
        match left {
            None => self.mappers.retain(|(m, _)| *m != mapper),
            Some(left) => {
                for (m, held) in &mut self.mappers {
                    if *m == mapper {
                        *held = (*held).min(left);
                    }
                }
            }
        }
    }
}

// Every held page has one, and it is charged to the node's memory.
const _: () = assert!(size_of::<LocalPage>() <= 56);
