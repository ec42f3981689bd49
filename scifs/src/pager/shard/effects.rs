//! Steps a shard's engine, performs its effects and tracks the requests that wait for it.

use std::ops::RangeInclusive;
use std::sync::Arc;

use scios::Nanos;
use smallvec::SmallVec;

use super::ShardContext;
use super::frames::{Filled, is_read_grant};
use crate::coherence::limits::RUN_PAGES_MAX;
use crate::coherence::{
    Config, Effect, Effects, Engine, Fault, Input, MapperId, MemberNo, Message, Mode, PageId, Retained,
    SegmentId, Token, View,
};
use crate::pager::error::PagerError;
use crate::pager::file::{Run, inode_of, pages_of};
use crate::pager::request::{Access, PageRequest};
use crate::peers::Roster;

impl ShardContext<'_> {
    pub(crate) fn engine(&self) -> Option<&Engine> {
        self.shard.engine.as_ref()
    }

    /// Returns the engine unless the membership has ended, after which it only tracks revocations.
    pub(super) fn serving_engine(&self) -> Option<&Engine> {
        self.engine().filter(|_| !self.shard.ended)
    }

    /// Returns the time, which is constant throughout the critical section.
    pub(super) fn now(&mut self) -> Nanos {
        *self.now.get_or_insert_with(|| self.env.peers.now())
    }

    /// Applies an input and performs its effects, then does the same for all follow-up inputs.
    pub(crate) fn input(&mut self, input: Input) {
        if self.shard.ended && !matches!(input, Input::Released { .. }) {
            return;
        }
        self.follow_ups.push_front(input);
        self.apply_follow_ups();
    }

    pub(crate) fn apply_follow_ups(&mut self) {
        while let Some(input) = self.follow_ups.pop_front() {
            if let Input::Released { page, run, mapper, .. } = input
                && !self.shard.twins.is_empty()
            {
                self.retire_twins(Run { first: page, pages: run }, mapper);
            }
            self.step(input);
        }
    }

    /// Applies one input and performs its effects.
    pub(super) fn step(&mut self, input: Input) {
        let (now, read_only) = (self.now(), is_read_grant(&input));
        let has_snapshot = self.before_step();
        let Some(engine) = &mut self.shard.engine else { return };
        let mut effects = Effects::default();
        engine.step(now, input, &mut effects);
        let arrivals = has_snapshot.then(|| self.before_effects(effects.as_slice()));
        self.discard_blocks(effects.as_slice());
        self.drain_staging(effects.as_slice());
        self.fill_batch(effects.as_slice(), read_only);
        self.perform_all(&mut effects);
        self.filled = Filled::default();
        self.complete_fault_arounds();
        self.store_received_page();
        arrivals.into_iter().for_each(|pages| self.on_arrived(&pages));
    }

    /// Performs effects in order, except that local waiters are served before messages without a payload are
    /// sent. Such a message is only moved past `Fill`, `Zero` and `Install`, never past another message.
    fn perform_all(&mut self, effects: &mut Effects) {
        if let Some(only) = effects.take_only() {
            return self.perform(only);
        }
        let mut postponed = SmallVec::<[(MemberNo, Message); 2]>::new();
        for effect in effects.drain() {
            match effect {
                Effect::Send { to, message } if !message.body.carries_pages() => {
                    postponed.push((to, message))
                }
                Effect::Fill { .. } | Effect::Zero { .. } | Effect::Install { .. } => self.perform(effect),
                _ => {
                    postponed.drain(..).for_each(|(to, message)| self.send(to, message));
                    self.perform(effect);
                }
            }
        }
        postponed.into_iter().for_each(|(to, message)| self.send(to, message));
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Send { to, message } => self.send(to, message),
            Effect::FlushAcks { member, page } => self.request_ack_flush(member, page),
            Effect::Fill { page } => self.fill(page),
            Effect::Zero { page } => self.zero(page),
            Effect::Install { page, mapper, mode, token } => self.install(page, mapper, mode, token),
            Effect::Revoke { page, mapper } => self.revoke(page, mapper, None),
            Effect::Downgrade { page, mapper } => self.revoke(page, mapper, Some(Mode::Read)),
            Effect::Patch { page, diff } => self.patch(page, &diff),
            Effect::DiffDone { token, lost } => {
                if lost {
                    tracing::error!("discarded lazy writes to a lost page; the next release will fail");
                }
                self.deferred.finished_diffs.push(token);
                self.deferred.lost_diffs += usize::from(lost);
            }
            Effect::Flush { page, epoch } => self.deferred.flushes.push((page, epoch)),
            Effect::Free { page } => self.free(page),
            Effect::Failed { page, token, error } => {
                if let Some(request) = self.shard.waiting.take(token).flatten() {
                    self.deferred.fail(request, error.into());
                }
                self.freed.push(page);
            }
            Effect::SetTimer { page, at } => self.deferred.timers.push((at, self.index, page)),
            Effect::ProtocolViolation { peer, page, why } => {
                self.on_protocol_violation(peer, page, &why.to_string())
            }
            Effect::ContinueRecovery => self.deferred.recoveries.push(self.index),
            Effect::Rejoin => self.deferred.rejoin = true,
        }
    }

    /// Completes the request for which the engine has granted a page.
    fn install(&mut self, page: PageId, mapper: MapperId, mode: Mode, token: Option<Token>) {
        if mode == Mode::Write && !mapper.is_transient() {
            self.on_write(page);
            self.track_writer(page, mapper);
        }
        let Some(token) = token else { return };
        if mapper == MapperId::FILE
            && mode == Mode::Read
            && let Some(Some(PageRequest::Cache(fault))) = self.shard.waiting.get(token)
            && fault.file.has_writers()
        {
            // The file was opened for writing while the fault was pending, so a read grant is not enough.
            self.follow_ups.push_back(Input::Released { page, run: 1, mapper, left: None });
            return self
                .shard
                .waiting
                .take(token)
                .flatten()
                .into_iter()
                .for_each(|fault| self.deferred.retry(fault));
        }
        match self.shard.waiting.take(token).flatten() {
            Some(request) if mapper == MapperId::PREFETCH && mode == Mode::Read && request.is_write() => {
                self.deferred.retry(request)
            }
            Some(PageRequest::Cache(fault)) => self.complete_cache_fault(page, fault),
            Some(PageRequest::Process(fault)) => self.complete_process_fault(page, fault),
            Some(PageRequest::Access(access, _)) => self.copy_page(page, &access),
            None => {}
        }
    }

    /// Starts reducing a mapper's permission to `retained`. The page cache cannot be downgraded, so it always
    /// loses the page.
    fn revoke(&mut self, page: PageId, mapper: MapperId, retained: Option<Mode>) {
        let stale = self.open_file(page).is_some_and(|file| !file.is_current(page));
        if mapper == MapperId::FILE && !stale {
            // If an invalidation is already running, its thread will report the release.
            if self.claim_invalidation(page) {
                self.deferred.invalidations.push(page);
                self.deferred.flush_acks |= !self.shard.waiting.is_empty();
            }
        } else if mapper == MapperId::VM && !stale {
            self.revoke_from_processes(page, retained);
        } else if mapper == MapperId::DISK && !stale {
            self.revoke_from_disk(page);
        } else {
            // The contents of a stale page no longer matter, so there is no need to wait for the kernel.
            self.queue_release(page, mapper, None);
        }
    }

    /// Reports a page as released without involving its mapper. Adjacent releases are merged, so that the
    /// pages can leave in one message.
    pub(crate) fn queue_release(&mut self, page: PageId, mapper: MapperId, left: Option<Mode>) {
        if let Some(Input::Released { page: first, run, mapper: last_mapper, left: last_left }) =
            self.follow_ups.back_mut()
            && (*last_mapper, *last_left) == (mapper, left)
            && *run < RUN_PAGES_MAX
            && first.offset_in_extent(u32::from(*run)) == Some(page)
        {
            *run += 1;
        } else {
            self.follow_ups.push_back(Input::Released { page, run: 1, mapper, left });
        }
    }

    #[cfg(test)]
    pub(crate) fn take_follow_ups(&mut self) -> Vec<Input> {
        self.follow_ups.drain(..).collect()
    }

    /// Submits a single-page fault, and marks it as remote unless it completes immediately. Returns whether
    /// it is still pending.
    pub(super) fn fault(&mut self, page: PageId, mapper: MapperId, mode: Mode, request: PageRequest) -> bool {
        self.env.metrics.faults.increment();
        let token = self.shard.waiting.put(Some(request));
        let (consistency, _) = self.consistency(Run::single(page), mode);
        self.input(Input::Fault(Fault {
            page,
            mapper,
            mode,
            overwrite: false,
            run: 1,
            token,
            consistency,
            keep: false,
        }));
        match self.shard.waiting.get_mut(token) {
            Some(Some(PageRequest::Cache(fault))) => fault.local = false,
            Some(Some(PageRequest::Process(fault))) => fault.local = false,
            _ => return false,
        }
        true
    }

    /// Fetches a page for reading, and then retries a request to write it.
    pub(crate) fn check_for_hole(&mut self, page: PageId, request: PageRequest) {
        if self.serving_engine().is_none() {
            self.deferred.fail(request, PagerError::MembershipEnded);
        } else if !request.file().is_current(page) || !request.file().memory().is_resident(page.index.into())
        {
            self.deferred.retry(request);
        } else {
            self.fault(page, MapperId::PREFETCH, Mode::Read, request);
        }
    }

    /// Submits a fault for which no request waits.
    pub(super) fn speculative_fault(&mut self, mut rest: Run, mapper: MapperId, mode: Mode) {
        loop {
            let (page, (consistency, run)) = (rest.first, self.consistency(rest, mode));
            let token = self.shard.waiting.put(None);
            self.input(Input::Fault(Fault {
                page,
                mapper,
                mode,
                overwrite: false,
                run,
                token,
                consistency,
                keep: false,
            }));
            let Some(first) = page.offset_in_extent(run.into()).filter(|_| run < rest.pages) else { return };
            rest = Run { first, pages: rest.pages - run };
        }
    }

    /// Passes a view to the engine. The first view creates it.
    pub(crate) fn apply_view(
        &mut self,
        me: MemberNo,
        view: View,
        roster: &Arc<Roster>,
        config: &Arc<Config>,
    ) {
        if self.shard.ended {
            return;
        }
        self.shard.roster = Arc::clone(roster);
        if let Some(epoch) = self.engine().map(Engine::epoch) {
            let is_new_epoch = view.epoch != epoch;
            self.input(Input::View(view));
            if is_new_epoch {
                self.shard.tracking.forget_bases();
            }
        } else {
            let (mut engine, effects) = Engine::new(me, Arc::clone(config), view);
            engine.adopt(std::mem::take(&mut self.shard.retained));
            self.shard.engine = Some(engine);
            effects.into_iter().for_each(|effect| self.perform(effect));
        }
    }

    /// Discards all state for `segments`. Pending requests fail with `error`, or are retried if it is `None`.
    pub(crate) fn forget(&mut self, segments: RangeInclusive<SegmentId>, error: Option<PagerError>) {
        self.forget_writes(&segments);
        self.forget_twins(pages_of(&segments));
        let waiting = self.shard.engine.as_mut().map(|engine| engine.forget(segments)).unwrap_or_default();
        self.cancel(waiting, error);
    }

    /// Retries the requests for truncated pages of a segment that remains in use.
    ///
    /// Waiting on could deadlock: the owner's kernel may not release the page until the truncation completes,
    /// and the truncation waits for the pending READ on this node.
    pub(crate) fn retry_truncated(&mut self, pages: RangeInclusive<PageId>) {
        let Some(engine) = &mut self.shard.engine else { return };
        engine.forget_retained(pages.clone());
        let waiting = engine.waiting_in(pages).collect();
        self.cancel(waiting, None);
    }

    fn cancel(&mut self, waiting: Vec<(PageId, Token)>, error: Option<PagerError>) {
        for (_, token) in waiting {
            let Some(request) = self.shard.waiting.take(token).flatten() else { continue };
            match error {
                Some(error) => self.deferred.fail(request, error),
                None => self.deferred.retry(request),
            }
        }
    }

    /// Fails the pending faults, and returns the pending accesses for the caller to abort after unlocking.
    /// The accesses stay registered, because a lost page that was requested for overwriting arrives as zeros.
    pub(crate) fn time_out_requests(&mut self) -> Vec<Arc<Access>> {
        self.fail_requests(|request| !matches!(request, Some(PageRequest::Access(..))));
        let (mut accesses, mut overwrites) = (Vec::new(), Vec::new());
        for (token, request) in self.shard.waiting.iter() {
            let Some(PageRequest::Access(access, index)) = request else { continue };
            overwrites.extend(
                access.covers(*index).then(|| Input::Cancel { page: access.file.page(*index), token }),
            );
            accesses.push(Arc::clone(access));
        }
        overwrites.into_iter().for_each(|cancel| self.input(cancel));
        accesses
    }

    /// Freezes the engine and fails all pending requests.
    pub(crate) fn shut_down(&mut self) {
        self.shard.ended = true;
        self.end_snapshot();
        self.shard.early_messages.clear();
        if let Some(engine) = &mut self.shard.engine {
            let unacked = engine.unacked_diffs(pages_of(&(SegmentId(0)..=SegmentId(u64::MAX))));
            unacked.for_each(|(page, _)| self.env.releases.abandon(inode_of(page)));
            self.freed.extend(engine.freeze());
        }
        self.fail_requests(|_| true);
    }

    /// Drops the frozen engine and returns its pages, which keep their frames. None may be mapped.
    pub(crate) fn retire(&mut self) -> Retained {
        self.drain_staging(&[]);
        self.retire_freed_frames();
        self.release_spare(0);
        let adopted = std::mem::take(&mut self.shard.retained);
        self.shard.engine.take().map_or(adopted, Engine::into_retained)
    }

    /// Sets the pages that the engine will adopt when the first view creates it.
    pub(crate) fn set_retained(&mut self, retained: Retained) {
        self.shard.retained = retained;
    }

    fn fail_requests(&mut self, matches: impl Fn(&Option<PageRequest>) -> bool) {
        for request in self.shard.waiting.extract(matches).into_iter().flatten() {
            self.deferred.fail(request, PagerError::MembershipEnded);
        }
    }
}
