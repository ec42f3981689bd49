//! Steps a shard's engine and passes its effects to the handlers.

use smallvec::SmallVec;

use super::{HeldBackPage, PageTimer, ShardContext};
use crate::coherence::{Effect, Effects, Fault, Input, MapperId, MemberNo, Message, Mode, PageId, Token};
use crate::pager::error::PagerError;
use crate::pager::file::{File, Run};
use crate::pager::request::PageRequest;

impl ShardContext<'_> {
    /// Applies an input and performs its effects, then does the same for all follow-up inputs.
    pub(crate) fn input(&mut self, input: Input) {
        // A frozen engine still has to learn which pages are no longer mapped.
        if self.shard.pages.has_ended() && !matches!(input, Input::Released { .. }) {
            return;
        }
        self.follow_ups.push_front(input);
        self.apply_follow_ups();
    }

    pub(crate) fn apply_follow_ups(&mut self) {
        while let Some(input) = self.follow_ups.pop() {
            if let Input::Released { page, run, mapper, .. } = input {
                let run = Run { first: page, pages: run };
                self.shard.unchecked.add(run);
                // The engine may give a released page away, so it must have the mapper's last diff first.
                if !self.shard.twins.is_empty() {
                    self.diffs().retire_twins(run, mapper);
                }
            }
            self.step(input);
        }
    }

    /// Applies one input and performs its effects.
    pub(super) fn step(&mut self, input: Input) {
        let has_snapshot = self.shard.snapshot.before_step(&self.shard.pages);
        let Some(engine) = self.shard.pages.engine_mut() else { return };
        let mut effects = Effects::default();
        engine.step(self.clock.now(), input, &mut effects);

        // The outbox and the snapshot come first, because each of the later calls may destroy what they have
        // to copy.
        self.sender().protect_outbox();
        let mut arrived = SmallVec::new();
        if has_snapshot {
            arrived = self.snapshot().before_effects(effects.as_slice());
        }
        self.spill().discard_blocks(effects.as_slice());
        self.arrival.prepare(&mut self.files, effects.as_slice());
        self.perform_all(&mut effects);
        self.arrival.forget_prepared();

        self.process_requests().complete_fault_arounds();
        self.arrival.store_postponed(&mut self.files);
        if has_snapshot {
            self.snapshot().on_arrived(&arrived);
        }
    }

    /// Performs effects in order, except that local waiters are served before messages without a payload are
    /// sent. Such a message is only moved past `Fill`, `Zero` and `Install`, never past another message.
    fn perform_all(&mut self, effects: &mut Effects) {
        if let Some(only) = effects.take_only() {
            self.perform(only);
            return;
        }
        let mut postponed = SmallVec::<(MemberNo, Message), 2>::new();
        for effect in effects.drain() {
            match effect {
                Effect::Send { to, message } if !message.body.carries_pages() => {
                    postponed.push((to, message));
                }
                Effect::Fill { .. } | Effect::Zero { .. } | Effect::Install { .. } => self.perform(effect),
                _ => {
                    for (to, message) in postponed.drain(..) {
                        self.sender().send(to, message);
                    }
                    self.perform(effect);
                }
            }
        }
        for (to, message) in postponed {
            self.sender().send(to, message);
        }
    }

    pub(super) fn perform(&mut self, mut effect: Effect) {
        self.shard.unchecked.add_effect(&mut effect);
        if let Effect::Fill { page }
        | Effect::Zero { page }
        | Effect::Patch { page, .. }
        | Effect::Free { page } = effect
        {
            debug_assert!(!self.shard.snapshot.needs(page), "the snapshot has not preserved {page:?}");
        }
        match effect {
            Effect::Send { to, message } => self.sender().send(to, message),
            Effect::FlushAcks { member, page } => self.messages().request_ack_flush(member, page),
            Effect::Fill { page } => self.arrival.fill(&mut self.files, page),
            Effect::Zero { page } => self.arrival.zero(&mut self.files, page),
            Effect::Install { page, mapper, mode, token } => self.install(page, mapper, mode, token),
            Effect::Revoke { page, mapper } => self.revoke(page, mapper, None),
            Effect::Downgrade { page, mapper } => self.revoke(page, mapper, Some(Mode::Read)),
            Effect::Patch { page, diff } => self.twins().patch(page, &diff),
            Effect::DiffDone { token, lost } => {
                self.deferred.finished_diffs.push(token);
                if lost {
                    tracing::error!("discarded lazy writes to a lost page; the next release will fail");
                    self.deferred.lost_diffs += 1;
                }
            }
            Effect::WidelyShared => self.env.releases.early_diffs().on_widely_shared(),
            Effect::Flush { page, epoch } => self.deferred.held_back.push(HeldBackPage { page, epoch }),
            Effect::Free { page } => self.frames().on_page_left(page),
            Effect::Declined { page } => self.shard.spare.push(page),
            Effect::Failed { page, token, error } => {
                if let Some(request) = self.shard.pending.take(token) {
                    self.deferred.fail(request, error.into());
                }
                // The request had reserved a frame.
                self.shard.spare.push(page);
            }
            Effect::SetTimer { page, at } => {
                self.turns().watch_turn(page);
                self.deferred.timers.push(PageTimer { at, shard: self.index, page });
            }
            Effect::ProtocolViolation { peer, page, why } => {
                self.violations().on_protocol_violation(peer, page, why)
            }
            Effect::ContinueRecovery => self.deferred.recoveries.push(self.index),
            Effect::Rejoin => self.deferred.rejoin = true,
        }
    }

    /// Completes the request for which the engine has granted a page.
    fn install(&mut self, page: PageId, mapper: MapperId, mode: Mode, token: Option<Token>) {
        if mode == Mode::Write && !mapper.is_transient() {
            self.writes().on_write(page);
            self.twins().on_write_access(page, mapper);
        }
        let Some(token) = token else { return };
        let Some(request) = self.shard.pending.take(token) else { return };
        // A fault on the FUSE path stops being a write when the file's last writer closes it. It must be
        // retried all the same, because the engine has not granted the page to the page cache.
        let is_hole_check = mapper == MapperId::PREFETCH
            && mode == Mode::Read
            && (request.is_write() || matches!(request, PageRequest::Cache(_)));
        if is_hole_check {
            self.deferred.retries.push(request);
            return;
        }
        match request {
            PageRequest::Cache(fault)
                if mode == Mode::Read && mapper == MapperId::FILE && fault.file.has_writers() =>
            {
                // The file was opened for writing while the fault was pending, so a read grant is not enough.
                self.page_cache().retry_granted(page, fault);
            }
            PageRequest::Cache(fault) => self.page_cache().complete_fault(page, fault),
            PageRequest::Process(fault) => {
                if mode == Mode::Write && !fault.local {
                    self.turns().begin_turn(page);
                }
                self.processes().complete_fault(page, fault);
            }
            PageRequest::Access(access, _) => self.direct().copy_page(page, &access),
        }
    }

    /// Starts reducing a mapper's permission to `left`. The page cache cannot be downgraded, so it always
    /// loses the page.
    fn revoke(&mut self, page: PageId, mapper: MapperId, left: Option<Mode>) {
        let is_stale = self.files.get_or_create(page).is_some_and(|file| !file.is_current(page));
        match mapper {
            // The contents of a stale page no longer matter, so there is no need to wait for the kernel.
            _ if is_stale => self.follow_ups.released(page, mapper, None),
            // An earlier effect has given the grant back. Its READ is still unanswered, so an invalidation
            // would wait for it, perhaps on the thread that has to receive the page.
            MapperId::FILE if self.follow_ups.has_released(page, mapper) => {}
            MapperId::FILE => {
                // If an invalidation is already running, its thread will report the release.
                if self.shard.revocations.claim(page, mapper) {
                    self.deferred.invalidations.push(page);
                    self.deferred.flush_acks |= !self.shard.pending.is_empty();
                }
            }
            MapperId::VM => self.processes().revoke(page, left),
            MapperId::DISK => self.spill().revoke(page),
            _ => self.follow_ups.released(page, mapper, None),
        }
    }

    /// Handles the end of a hold time.
    pub(crate) fn on_timer(&mut self, page: PageId) {
        if let Some(until) = self.turns().extend_turn(page) {
            self.input(Input::Hold { page, until });
        }
        self.input(Input::Timer { page });
    }

    /// Returns an error if the engine would never answer a request for `file`.
    ///
    /// A file is marked as deleted before the engines forget it, so a request that passes this check under
    /// the shard lock is either served or failed by the deletion.
    pub(super) fn check_servable(&self, file: &File) -> Result<(), PagerError> {
        if self.shard.pages.serving_engine().is_none() {
            return Err(PagerError::MembershipEnded);
        }
        if file.is_deleted() {
            return Err(PagerError::Deleted);
        }
        Ok(())
    }

    /// Submits a single-page fault, and marks it as remote unless it completes immediately. Returns whether
    /// it is still pending.
    pub(super) fn fault(&mut self, page: PageId, mapper: MapperId, mode: Mode, request: PageRequest) -> bool {
        self.env.metrics.faults.increment();
        let token = self.shard.pending.insert(request);
        let consistency = self.twins().consistency_run(Run::single(page), mode).consistency;
        let fault = Fault { page, mapper, mode, overwrite: false, run: 1, token, consistency, keep: false };
        self.input(Input::Fault(fault));
        self.shard.pending.mark_remote(token)
    }

    /// Submits a fault for which no request waits.
    pub(crate) fn speculative_fault(&mut self, run: Run, mapper: MapperId, mode: Mode) {
        // One fault has one consistency model, so pinned pages split the run.
        let mut rest = Some(run);
        while let Some(run) = rest {
            let part = self.twins().consistency_run(run, mode);
            let token = self.shard.pending.insert_speculative();
            self.input(Input::Fault(Fault {
                page: run.first,
                mapper,
                mode,
                overwrite: false,
                run: part.pages,
                token,
                consistency: part.consistency,
                keep: false,
            }));
            rest = run.skip(part.pages);
        }
    }

    /// Fetches a page for reading, and then retries a request to write it. Admission then knows whether the
    /// page is a hole.
    pub(crate) fn check_for_hole(&mut self, page: PageId, request: PageRequest) {
        if let Err(error) = self.check_servable(request.file()) {
            self.deferred.fail(request, error);
        } else if !request.file().frames().is_reserved(page) {
            self.deferred.retries.push(request);
        } else {
            self.fault(page, MapperId::PREFETCH, Mode::Read, request);
        }
    }
}
