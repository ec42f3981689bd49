//! What the kernel believes about one inode, as a pure state machine without a clock.
//!
//! An argument named `current` has the values of the local replica. They must be read under the same lock as
//! the one that guards the state machine, so that the kernel never gets older values after newer ones.

use smallvec::SmallVec;

use super::bounds::{Bounds, Mark, Values};
use super::request::Request;
use crate::fuse::convert::PAGE;
use crate::namespace::Permissions;

/// What to do with the reply to a GETATTR or a LOOKUP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It changes nothing that matters, so the kernel may apply it or ignore it.
    Send,
    /// Invalidate the attributes before sending it. The kernel then passes it to stat(2) but ignores it.
    Cancel,
}

/// A condition of the kernel's inode that a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The size is at least this.
    Covers(u64),
    /// Mappings can load and store up to this offset, or up to the end of the file if that comes first.
    Mappable(u64),
    /// The same for a GETATTR, which may itself hold the inode's lock that the goal would otherwise wait for.
    Reportable(u64),
    /// The size covers all writes that have been answered.
    Written,
    /// No [`Call::Extend`] has yet to take effect.
    Extended,
    /// The size does not exceed that of the file.
    Shrunk,
    /// The size is that of the file, and mappable. The request must hold the inode's lock.
    Exact,
    /// The size is known, so that a forced reply can leave it alone.
    Forcible,
    /// The reply to a truncation can set the size of the file, and makes the kernel drop all pages.
    Truncatable,
    /// The mode and the owner are the current ones.
    Permissions,
    /// The link count does not reach zero while the file has a name.
    Linked,
    /// No reply that the kernel cannot ignore is under way.
    Applied,
    /// The kernel is not discarding pages on behalf of a [`Call::Refresh`].
    Openable,
}

/// Something that the daemon asks of its kernel. It may block, and ends with [`Belief::finish`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Take and release the lock that a request holds until the kernel has applied its reply.
    AwaitLock(Request),
    /// Raise the size with NOTIFY_STORE. That takes effect first, and then waits for the lock of a page.
    Extend { size: u64, epoch: u64 },
    /// Store pages below `size`, which raises the size if it has been lowered meanwhile.
    Prefill { size: u64 },
    /// Read the kernel's size without causing a request.
    Observe { epoch: u64 },
    /// Make the kernel write back and drop the page that contains the offset `crop`.
    DropPage { crop: u64, serial: u64 },
    /// Cause a GETATTR, which [`Belief::answer_refresh`] answers. It fails if the kernel ignores the answer.
    Refresh { may_shrink: bool },
    /// Cause a SETATTR that changes nothing. [`Belief::answer_setattr`] answers it.
    SetAttr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Done,
    /// The result of [`Call::Observe`].
    Size(u64),
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Reached,
    /// Start this call in the background, and ask again.
    Start(Call),
    /// Ask again after the next input.
    Wait,
}

/// A reply that the kernel applies even if it has newer values.
#[derive(Clone, Copy, Debug)]
struct Forced {
    request: Request,
    /// The bounds once it has been applied.
    after: Bounds,
    /// It answers a [`Call::SetAttr`], whose end is the proof that it has been applied.
    is_own: bool,
    /// The kernel's inode has been seen with the reply's mark.
    is_seen: bool,
}

/// The answered write that reaches furthest. The kernel raises its size when the system call ends.
#[derive(Clone, Copy, Debug)]
struct Written {
    request: Request,
    end: u64,
}

#[derive(Debug)]
pub struct Belief {
    bounds: Bounds,
    /// Covers every reply from which the kernel may create the inode again after it has evicted it.
    looked_up: Bounds,
    /// Every owner that the kernel may have had since its last forced reply.
    owners: SmallVec<u32, 2>,
    /// Rises whenever the size may fall, which voids what the running calls are about to prove.
    epoch: u64,
    handles: u32,
    writable_handles: u32,
    /// The page cache has been filled. Pages outlive the handles, and splice(2) uses them again.
    has_pages: bool,
    /// The requests in progress that will get a forced reply.
    changes: u32,
    /// At most one offset in each page. From there on, the kernel's copy may differ from the file.
    crops: Vec<u64>,
    /// Rises with each crop, which may belong to a later copy than the one that a running call drops.
    crop_serial: u64,
    forced: Option<Box<Forced>>,
    /// The bounds if the kernel applies the answer to a [`Call::Refresh`].
    offer: Option<Box<Bounds>>,
    written: Option<Written>,
    /// An UNLINK or a RENAME for which the kernel has yet to decrement the link count.
    removal: Option<Request>,
    running: Vec<Call>,
    #[cfg(feature = "mutations")]
    pub mutation: Option<super::Mutation>,
}

/// The life of the inode and its handles.
impl Belief {
    /// Describes the inode that the kernel creates from a reply.
    pub fn new(values: Values) -> Self {
        Self {
            bounds: Bounds::exactly(values),
            looked_up: Bounds::exactly(values),
            owners: SmallVec::from([values.permissions.uid]),
            epoch: 0,
            handles: 0,
            writable_handles: 0,
            has_pages: false,
            changes: 0,
            crops: Vec::new(),
            crop_serial: 0,
            forced: None,
            offer: None,
            written: None,
            removal: None,
            running: Vec::new(),
            #[cfg(feature = "mutations")]
            mutation: None,
        }
    }

    /// Records a FORGET.
    pub fn on_forget(&mut self) {
        self.allow_creation(self.looked_up);
    }

    /// Records a handle. The reply must wait for [`Goal::Openable`], and for [`Goal::Mappable`] of a size
    /// that is read after this call.
    pub fn on_open(&mut self, is_writable: bool) {
        self.handles += 1;
        self.writable_handles += u32::from(is_writable);
    }

    pub fn on_release(&mut self, is_writable: bool) {
        self.handles = self.handles.saturating_sub(1);
        self.writable_handles = self.writable_handles.saturating_sub(is_writable.into());
        if self.handles == 0 {
            self.confirm_writes();
        }
    }

    pub fn is_mapped(&self) -> bool {
        self.has_pages && self.handles > 0
    }

    /// Returns whether [`Goal::Mappable`] is reached, whatever the size of the file.
    pub fn is_mappable(&self, size: u64) -> bool {
        self.bounds.size_min >= size && self.drop_cropped(size) == Step::Reached
    }

    fn is_changing(&self) -> bool {
        self.changes > 0
    }

    pub fn is_idle(&self) -> bool {
        self.handles == 0 && self.running.is_empty()
    }

    /// Allows for a kernel that does not have the inode, and so cannot be made to ignore a reply.
    fn allow_creation(&mut self, bounds: Bounds) {
        if self.handles == 0 {
            self.widen(bounds);
        }
    }

    fn widen(&mut self, other: Bounds) {
        if other.size_min < self.bounds.size_max {
            self.epoch += 1;
        }
        self.bounds.widen(other);
        self.owners.extend(other.permissions.map(|given| given.uid).filter(|uid| !self.owners.contains(uid)));
        for after in self.future_bounds() {
            after.widen(other);
        }
    }

    fn future_bounds(&mut self) -> impl Iterator<Item = &mut Bounds> {
        let forced = self.forced.iter_mut().map(|forced| &mut forced.after);
        forced.chain(self.offer.as_deref_mut())
    }
}

/// Replies.
impl Belief {
    /// Returns what must hold before a GETATTR may report this size. One with a handle holds the inode's
    /// lock.
    pub fn goals_of_getattr(size: u64, is_locked: bool) -> [Goal; 3] {
        [if is_locked { Goal::Exact } else { Goal::Shrunk }, Goal::Permissions, Goal::Reportable(size)]
    }

    /// Returns whether a GETATTR may be answered at once. Otherwise the local replica must catch up before
    /// the goals are pursued: the reply may come from the leader, and the kernel must get nothing older
    /// afterwards.
    pub fn is_prepared_for(&self, reply: Values, current: Values, is_locked: bool) -> bool {
        let goals = Self::goals_of_getattr(reply.size, is_locked);
        reply == current && !self.is_changing() && goals.iter().all(|goal| self.has_reached(*goal, current))
    }

    /// Returns whether the reply to a LOOKUP must wait for [`Goal::Permissions`]. For chmod(2), chown(2) and
    /// in sticky directories, the kernel trusts the owner and the set-ID bits without a GETATTR.
    pub fn has_other_owner(&self, reply: Values) -> bool {
        let owner = |Permissions { mode, uid, gid }| (uid, gid, mode & 0o6000);
        self.bounds.permissions.map(owner) != Some(owner(reply.permissions))
    }

    /// Returns whether the kernel may have admitted a SETATTR because it took this user for the owner.
    pub fn may_be_owned_by(&self, uid: u32) -> bool {
        self.owners.contains(&uid)
    }

    /// Returns the owner in the kernel's inode, if that is certain and has replaced another.
    pub fn new_owner(&self) -> Option<u32> {
        if self.owners.len() > 1 { Some(self.bounds.permissions?.uid) } else { None }
    }

    /// Records that the inode's lock has been free since [`Self::new_owner`] returned this user.
    pub fn forget_owners_before(&mut self, uid: u32) {
        if self.new_owner() == Some(uid) {
            self.owners = SmallVec::from([uid]);
        }
    }

    /// Judges the reply to a GETATTR or a LOOKUP.
    pub fn judge(&mut self, reply: Values) -> Verdict {
        let keeps_size = self.bounds.exact_size() == Some(reply.size) || mutated!(self, ResizeByReply);
        let keeps_permissions =
            self.bounds.permissions == Some(reply.permissions) || mutated!(self, PermissionsByReply);
        if !keeps_size || !keeps_permissions || self.unapplied().is_some() || self.offer.is_some() {
            return Verdict::Cancel;
        }
        self.bounds.links_min = self.bounds.links_min.min(reply.links);
        Verdict::Send
    }

    /// Records the reply to a LOOKUP, before it is judged.
    pub fn on_entry(&mut self, reply: Values) {
        self.looked_up.widen(Bounds::exactly(reply));
        self.allow_creation(Bounds::exactly(reply));
    }

    /// Judges a reply whose goals cannot be reached, because the daemon has no access to its own mount. The
    /// reply is then the only way to correct the inode, so it is sent unless it could discard mapped pages.
    pub fn judge_unprepared(&mut self, reply: Values) -> Verdict {
        if self.is_mapped() && self.bounds.exact_size() != Some(reply.size) {
            return Verdict::Cancel;
        }
        self.widen(Bounds::exactly(reply));
        Verdict::Send
    }

    /// Records the arrival of a SETATTR or a LINK. [`Self::end_change`] follows its reply.
    pub fn begin_change(&mut self) {
        self.on_locked();
        self.changes += 1;
    }

    pub fn end_change(&mut self) {
        self.changes = self.changes.saturating_sub(1);
    }

    /// Returns the values for a reply that the kernel never ignores, at the moment at which its goal is
    /// reached: [`Goal::Truncatable`] for a truncation, and otherwise [`Goal::Forcible`]. The reply must have
    /// no timeout, and the mark of its request.
    pub fn force(&mut self, request: Request, goal: Goal, current: Values) -> Values {
        debug_assert!(self.has_reached(goal, current));
        let size = if goal == Goal::Truncatable { current.size } else { self.bounds.size_min };
        self.expect_forced(request, Values { size, ..current }, false)
    }

    /// Returns the values for the request of a [`Call::SetAttr`]. It never raises the size, because the
    /// kernel would zero what it adds.
    pub fn answer_setattr(&mut self, request: Request, current: Values) -> Values {
        self.on_locked();
        self.expect_forced(request, Values { size: current.size.min(self.bounds.size_min), ..current }, true)
    }

    fn expect_forced(&mut self, request: Request, values: Values, is_own: bool) -> Values {
        debug_assert!(self.forced.is_none(), "the inode's lock admits one forced reply at a time");
        self.offer = None;
        self.expect_size(values.size);
        self.owners.clear();
        let after = self.expect(values);
        self.forced = Some(Box::new(Forced { request, after, is_own, is_seen: false }));
        values
    }

    /// Returns the values for the GETATTR of a [`Call::Refresh`], or `None` if it must be cancelled.
    ///
    /// The kernel's inode had the `size` and the `mark` after it sent that request. If either changes before
    /// it gets the reply, it ignores that.
    pub fn answer_refresh(&mut self, current: Values, mut size: u64, mark: Option<Mark>) -> Option<Values> {
        if let Some(forced) = &mut self.forced {
            forced.is_seen |= !forced.is_own && mark == Some(Mark::of(forced.request));
            if !forced.is_seen && !mutated!(self, IgnoreMarks) {
                return None;
            }
        }
        if self.is_shrinking() {
            if self.forced.is_some() || self.written.is_some() {
                return None;
            }
            size = current.size.min(self.bounds.size_min);
            self.expect_size(size);
        }
        self.offer = Some(Box::new(self.expect(Values { size, ..current })));
        // The kernel must be left with the right count after it has applied the removal.
        Some(Values { size, links: current.links + u32::from(self.removal.is_some()), ..current })
    }

    /// Records that the reply to a request will decrement the link count. It must wait for [`Goal::Linked`].
    pub fn on_removal(&mut self, request: Request) {
        if mutated!(self, IgnoreRemovals) {
            return;
        }
        self.removal = Some(request);
        self.offer = None;
        self.bounds.links_min = self.bounds.links_min.saturating_sub(1);
        for after in self.future_bounds() {
            after.links_min = after.links_min.saturating_sub(1);
        }
    }

    /// Records that the reply to a WRITE will raise the size to `end`. Returns whether it must wait for
    /// [`Goal::Covers`] of that, and for [`Goal::Mappable`] of the `size` of the file.
    pub fn on_written(&mut self, request: Request, end: u64, size: u64) -> bool {
        if end > self.written_end().max(self.bounds.size_min) {
            self.written = Some(Written { request, end });
            self.allow_size(end);
        }
        if mutated!(self, TrustWrites) {
            self.confirm_writes();
        }
        // Until the file is mapped, the kernel can be left to raise the size itself.
        let can_wait = !self.has_pages && !self.is_shrinking() && self.written_end() >= size;
        !can_wait && !self.is_mappable(size.max(end))
    }

    /// Records that a WRITE gets an error after all.
    pub fn on_write_failed(&mut self) {
        self.written = None;
    }

    /// Allows for a reply that may lower the size.
    fn expect_size(&mut self, size: u64) {
        if size < self.bounds.size_max && !size.is_multiple_of(PAGE) {
            // The kernel zeroes the rest of this page at some later time, when it may hold the next append.
            self.crop_at(size);
        }
        self.widen(Bounds { size_min: size, ..self.bounds });
    }

    /// Allows for the permissions and the link count of a reply, and returns the bounds once it has been
    /// applied.
    fn expect(&mut self, values: Values) -> Bounds {
        self.widen(Bounds { size_min: u64::MAX, size_max: 0, ..Bounds::exactly(values) });
        let size_max = values.size.max(self.largest_store()).max(self.written_end());
        Bounds { size_max, ..Bounds::exactly(values) }
    }

    fn allow_size(&mut self, size: u64) {
        self.bounds.size_max = self.bounds.size_max.max(size);
        for after in self.future_bounds() {
            after.size_max = after.size_max.max(size);
        }
    }

    fn written_end(&self) -> u64 {
        self.written.map_or(0, |written| written.end)
    }
}

/// Proofs that the kernel has applied a reply.
impl Belief {
    /// Records a request that its thread makes only after the end of any earlier write(2).
    pub fn on_request(&mut self, request: Request) {
        if self.written.is_some_and(|written| request.follows(written.request)) {
            self.confirm_writes();
        }
        self.confirm(|earlier| request.follows(earlier));
    }

    /// Records a WRITE. It holds the inode's lock, which it may share with other writes.
    pub fn on_write(&mut self) {
        self.confirm(|_| true);
    }

    /// Records a request that holds the inode's lock alone, so that all earlier holders have finished.
    pub fn on_locked(&mut self) {
        self.confirm_writes();
        self.confirm(|_| true);
    }

    pub fn on_applied(&mut self, request: Request) {
        self.confirm(|earlier| earlier == request);
    }

    fn confirm(&mut self, is_applied: impl Fn(Request) -> bool) {
        self.confirm_forced(|forced| is_applied(forced.request));
        self.removal.take_if(|request| is_applied(*request));
    }

    fn confirm_forced(&mut self, is_applied: impl Fn(&Forced) -> bool) {
        if let Some(forced) = self.forced.take_if(|forced| is_applied(forced)) {
            self.bounds = forced.after;
            // An observation that has begun earlier may report the size from before the reply.
            self.epoch += 1;
        }
    }

    /// Records that the kernel has raised its size for all writes that have been answered.
    pub fn confirm_writes(&mut self) {
        if let Some(written) = self.written.take() {
            self.on_raised(written.end, self.epoch);
        }
    }

    fn on_raised(&mut self, size: u64, epoch: u64) {
        if epoch == self.epoch && !self.is_shrinking() {
            self.bounds.size_min = self.bounds.size_min.max(size);
            self.allow_size(size);
        }
    }

    fn unapplied(&self) -> Option<Request> {
        self.forced.as_ref().map(|forced| forced.request).or(self.removal)
    }
}

/// The page cache.
impl Belief {
    /// Records a READ of the page at `offset`, which shows that the previous copy is gone. Returns whether it
    /// must wait for [`Goal::Written`].
    pub fn begin_fill(&mut self, offset: u64) -> bool {
        self.has_pages = true;
        self.crops.retain(|crop| crop / PAGE != offset / PAGE);
        self.bounds.size_min < self.written_end().min(offset + PAGE)
    }

    /// Records the reply to a READ, unless that must wait for [`Goal::Extended`] first.
    pub fn try_fill(&mut self, offset: u64, page: &[u8]) -> bool {
        let must_wait = self.is_extending() && self.crop_for(offset, page).is_some();
        if !must_wait {
            self.on_filled(offset, page);
        }
        !must_wait
    }

    /// Records the reply to a READ that cannot wait any longer.
    pub fn on_filled(&mut self, offset: u64, page: &[u8]) {
        if let Some(crop) = self.crop_for(offset, page) {
            self.crop_at(crop);
        }
    }

    /// Returns where the size ends, if a page already has an append beyond that.
    fn crop_for(&self, offset: u64, page: &[u8]) -> Option<u64> {
        let covered = self.bounds.size_min.clamp(offset, offset + PAGE);
        page.iter().skip((covered - offset) as usize).any(|byte| *byte != 0).then_some(covered)
    }

    /// Records that a truncation has zeroed a page from `eof` on, but not the kernel's copy of it.
    pub fn on_tail_zeroed(&mut self, eof: u64) {
        if !eof.is_multiple_of(PAGE) {
            self.crop_at(eof);
        }
    }

    /// Returns how many leading bytes of the page at `offset` may be taken from a writeback.
    pub fn trusted_bytes(&self, offset: u64) -> u64 {
        self.crops.iter().find(|crop| **crop / PAGE == offset / PAGE).map_or(PAGE, |crop| crop % PAGE)
    }

    /// Starts a prefill of at most the range from `offset` to `end`, and returns where it must end. The
    /// caller must finish a [`Call::Prefill`] of that size.
    pub fn begin_prefill(&mut self, offset: u64, end: u64) -> u64 {
        let crops = self.crops.iter().copied().filter(|crop| *crop >= offset);
        let size = crops.fold(end.min(self.bounds.size_min), u64::min);
        self.running.push(Call::Prefill { size });
        size
    }

    fn crop_at(&mut self, offset: u64) {
        self.crop_serial += 1;
        match self.crops.iter_mut().find(|crop| **crop / PAGE == offset / PAGE) {
            Some(crop) => *crop = offset.min(*crop),
            None if !self.has_pages || mutated!(self, NoCrops) => {}
            None => self.crops.push(offset),
        }
    }
}

/// Goals and the calls that reach them.
impl Belief {
    pub fn has_reached(&self, goal: Goal, current: Values) -> bool {
        self.plan(goal, current, false) == Step::Reached
    }

    /// Returns the next step towards a goal. If the running calls are slow, `is_impatient` adds others. That
    /// affects only how soon the goal is reached.
    pub fn step(&mut self, goal: Goal, current: Values, is_impatient: bool) -> Step {
        let step = self.plan(goal, current, is_impatient);
        if let Step::Start(call) = step {
            self.running.push(call);
            if let Call::Extend { size, .. } = call {
                self.allow_size(size);
            }
        }
        step
    }

    pub fn finish(&mut self, call: Call, outcome: Outcome) {
        let Some(position) = self.running.iter().position(|running| *running == call) else { return };
        self.running.swap_remove(position);
        match (call, outcome) {
            (Call::AwaitLock(request), Outcome::Done) => self.on_applied(request),
            (Call::Extend { size, epoch }, Outcome::Done) => self.on_raised(size, epoch),
            (Call::Observe { epoch }, Outcome::Size(size)) => self.on_raised(size, epoch),
            (Call::DropPage { crop, serial }, Outcome::Done) if serial == self.crop_serial => {
                self.crops.retain(|other| *other != crop);
            }
            (Call::SetAttr, _) => self.confirm_forced(|forced| forced.is_own),
            (Call::Refresh { .. }, _) => self.finish_refresh(outcome),
            _ => {}
        }
    }

    fn finish_refresh(&mut self, outcome: Outcome) {
        let Some(offer) = self.offer.take() else { return };
        if outcome != Outcome::Done {
            return;
        }
        // Only a truncation discards pages after it has set its mark, and until its end all replies are
        // ignored.
        self.confirm_forced(|_| true);
        self.bounds = Bounds { size_min: self.bounds.size_min, ..*offer };
    }

    fn plan(&self, goal: Goal, current: Values, is_impatient: bool) -> Step {
        let bounds = &self.bounds;
        match goal {
            // These requests keep writers and forced replies away from a refresh that lowers the size.
            Goal::Exact | Goal::Forcible | Goal::Openable if self.is_shrinking() => Step::Wait,
            Goal::Forcible => self.extend(bounds.size_max, is_impatient),
            Goal::Covers(size) => self.extend(size, is_impatient),
            Goal::Written => self.extend(self.written_end(), is_impatient),
            Goal::Truncatable => self.extend(current.size + u64::from(self.is_mapped()), is_impatient),
            Goal::Extended if self.is_extending() => self.start(Call::Observe { epoch: self.epoch }),
            Goal::Extended => Step::Reached,
            Goal::Mappable(size) | Goal::Reportable(size) if bounds.size_min < size.min(current.size) => {
                self.expose(current.size, is_impatient)
            }
            Goal::Mappable(size) | Goal::Reportable(size) => self.drop_cropped(size.min(current.size)),
            Goal::Shrunk if bounds.size_max <= current.size => Step::Reached,
            Goal::Exact if bounds.size_max <= current.size => self.expose(current.size, is_impatient),
            Goal::Shrunk | Goal::Exact => self.shrink(current, goal == Goal::Exact, is_impatient),
            Goal::Permissions if bounds.permissions == Some(current.permissions) => Step::Reached,
            Goal::Permissions if mutated!(self, PermissionsByReply) => Step::Reached,
            Goal::Linked if bounds.links_min > 0 || current.links == 0 => Step::Reached,
            Goal::Permissions | Goal::Linked => {
                self.await_forced(is_impatient).unwrap_or_else(|| self.refresh())
            }
            Goal::Applied => {
                self.unapplied().map_or(Step::Reached, |request| self.start(Call::AwaitLock(request)))
            }
            Goal::Openable => Step::Reached,
        }
    }

    fn extend(&self, size: u64, is_impatient: bool) -> Step {
        if self.bounds.size_min >= size {
            return Step::Reached;
        }
        if let Some(step) = self.await_forced(is_impatient)
            && !mutated!(self, ExtendDuringForcedReply)
        {
            return step;
        }
        if self.is_shrinking() {
            return Step::Wait;
        }
        match self.start(Call::Extend { size, epoch: self.epoch }) {
            // The page for which the call waits may in turn be waiting for this goal.
            Step::Wait if is_impatient => self.start(Call::Observe { epoch: self.epoch }),
            step => step,
        }
    }

    /// Raises the size without the inode's lock. lseek(2) can report it at once, so cropped pages must go first.
    fn expose(&self, size: u64, is_impatient: bool) -> Step {
        match self.drop_cropped(size) {
            step if step != Step::Reached && !mutated!(self, ExtendOverCrops) => step,
            _ => self.extend(size, is_impatient),
        }
    }

    fn is_extending(&self) -> bool {
        let is_unproven = |call: &Call| matches!(*call, Call::Extend { size, epoch } if epoch == self.epoch && size > self.bounds.size_min);
        self.running.iter().any(is_unproven) && !self.is_shrinking()
    }

    fn drop_cropped(&self, size: u64) -> Step {
        match self.crops.iter().find(|crop| **crop < size) {
            Some(&crop) if !mutated!(self, KeepCroppedPages) => {
                self.start(Call::DropPage { crop, serial: self.crop_serial })
            }
            _ => Step::Reached,
        }
    }

    fn shrink(&self, current: Values, is_locked: bool, is_impatient: bool) -> Step {
        if let Some(step) = self.await_forced(is_impatient) {
            step
        } else if self.is_refreshing() || self.largest_store() > current.size {
            Step::Wait
        } else if is_locked || self.writable_handles == 0 && self.written.is_none() {
            Step::Start(Call::Refresh { may_shrink: true })
        } else {
            // Without the lock, a truncation could suspend the writeback of a page that the kernel is about
            // to discard, and then wait for this call.
            self.lock_or_refresh(Call::SetAttr, is_impatient)
        }
    }

    fn await_forced(&self, is_impatient: bool) -> Option<Step> {
        Some(self.lock_or_refresh(Call::AwaitLock(self.forced.as_ref()?.request), is_impatient))
    }

    /// Starts a call that needs the inode's lock. Any GETATTR may hold that lock while it waits for the goal,
    /// as that of chown(2) does. A refresh needs no lock, but costs more.
    fn lock_or_refresh(&self, call: Call, is_impatient: bool) -> Step {
        match self.start(call) {
            Step::Wait if is_impatient && !mutated!(self, WaitForLock) => self.refresh(),
            step => step,
        }
    }

    fn refresh(&self) -> Step {
        if self.is_refreshing() { Step::Wait } else { Step::Start(Call::Refresh { may_shrink: false }) }
    }

    fn start(&self, call: Call) -> Step {
        if self.running.contains(&call) { Step::Wait } else { Step::Start(call) }
    }

    fn is_refreshing(&self) -> bool {
        self.running.iter().any(|call| matches!(call, Call::Refresh { .. }))
    }

    fn is_shrinking(&self) -> bool {
        self.running.contains(&Call::Refresh { may_shrink: true })
    }

    /// Returns the size to which a running call may yet raise the kernel's.
    fn largest_store(&self) -> u64 {
        let sizes = self.running.iter().filter_map(|call| match call {
            Call::Extend { size, .. } | Call::Prefill { size } => Some(*size),
            _ => None,
        });
        sizes.max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_that_a_truncation_has_zeroed_is_untrusted_until_its_page_is_read_again() {
        let permissions = Permissions { mode: 0o600, uid: 0, gid: 0 };
        let mut belief = Belief::new(Values { size: PAGE, permissions, links: 1 });
        belief.begin_fill(0);
        belief.on_tail_zeroed(100);
        assert_eq!((belief.trusted_bytes(0), belief.is_mappable(200)), (100, false));
        belief.begin_fill(0);
        assert_eq!((belief.trusted_bytes(0), belief.is_mappable(200)), (PAGE, true));
    }
}
