//! The supplier's side of a transfer: delays a grant until its keys arrive, and then writes the pages.

use scios::limits::PAGE_BYTES;
use scios::verbs::Remote;

use super::is_worth_pinning;
use super::outbox::Waiting;
use crate::coherence::{Body, MemberNo, Message};
use crate::failpoint::{self, Step};
use crate::pager::file::{File, Run};
use crate::pager::net::transfer::{Target, Transfer, TransferStep};
use crate::pager::shard::ShardContext;
use crate::pager::shard::page_states::PageStates;
use crate::pager::shard::section::FileCache;

/// Returns whether granted pages can still be read later ("Stable frames" in `coherence/PROTOCOL.md`).
fn is_stable(files: &mut FileCache<'_>, pages: &PageStates, run: Run) -> bool {
    files.get(run.first).is_some_and(|file| !file.is_lazy()) && pages.are_in_memory(run)
}

/// Returns whether a run consists of nothing but frames, in few pieces.
fn can_write(file: &File, run: Run) -> bool {
    run.iter().all(|page| !file.frames().is_poisoned(page))
        && file.frames().pin(run, |pieces| Some(is_worth_pinning(run, &pieces))) == Some(true)
}

/// Splits a long grant into messages that a fabric can carry.
fn split(grant: &Message) -> impl Iterator<Item = Message> {
    let pages_max = grant.body.run_max();
    let rests = std::iter::successors(Some(Run::of_message(grant)), move |rest| rest.skip(pages_max));
    rests.map(move |rest| Message { page: rest.first, run: rest.pages.min(pages_max), ..grant.clone() })
}

/// Sends the engine's messages with their pages, at once or through the outbox.
pub(in crate::pager::shard) struct Sender<'s, 'a> {
    context: &'s mut ShardContext<'a>,
}

impl<'s, 'a> Sender<'s, 'a> {
    pub(in crate::pager::shard) fn of(context: &'s mut ShardContext<'a>) -> Self {
        Self { context }
    }

    /// Performs a `Send` effect.
    pub(in crate::pager::shard) fn send(&mut self, to: MemberNo, message: Message) {
        if let Some(message) = self.try_delay(to, message) {
            self.send_now(to, message);
        }
    }

    /// Passes a message to its link, together with the pages that it carries.
    fn send_now(&mut self, to: MemberNo, message: Message) {
        if !message.body.carries_pages() {
            self.context.messages().send(to, message, &[]);
            return;
        }
        // A concurrent truncation must not let another page reuse the frames during the send.
        let _reuse_guard = self.context.env.files.memory().defer_reuse();
        let run = Run::of_message(&message);
        let Some(payload) = self.context.frames().gather(run) else {
            self.context.messages().abort_transfer(to, message.page);
            return;
        };
        self.context.messages().send(to, message, &payload);
    }

    /// Puts a message into the outbox, or returns it if it must be sent now.
    fn try_delay(&mut self, to: MemberNo, message: Message) -> Option<Message> {
        let has_data = message.body.carries_pages();
        let is_behind = self.context.shard.outbox.has_messages_for(to);
        // Only a full grant can be the start of a long run.
        let mut may_start_transfer = || {
            has_data
                && message.run == message.body.run_max()
                && self.context.messages().link(to).is_some_and(|link| link.one_sided().is_some())
        };
        if !is_behind && !may_start_transfer() {
            return Some(message);
        }
        let can_wait = !has_data
            || is_stable(&mut self.context.files, &self.context.shard.pages, Run::of_message(&message));
        if can_wait && !self.context.shard.outbox.is_full() {
            self.context.shard.outbox.push(to, message);
            return None;
        }
        if is_behind {
            self.flush_outbox();
        }
        Some(message)
    }

    /// Sends the waiting grants if the engine has just given up one of their frames. This must precede the
    /// effects of that step.
    pub(in crate::pager::shard) fn protect_outbox(&mut self) {
        let ShardContext { shard, files, .. } = &mut *self.context;
        if !shard.outbox.granted_runs().all(|run| is_stable(files, &shard.pages, run)) {
            self.flush_outbox();
        }
    }

    /// Cancels all transfers from this shard, and sends their grants as ordinary messages.
    pub(in crate::pager::shard) fn flush_outbox(&mut self) {
        for waiting in self.context.shard.outbox.take_all() {
            self.send_waiting(waiting);
        }
    }

    /// Announces the long grants of a critical section at its end, and sends what does not have to wait for
    /// them.
    pub(in crate::pager::shard) fn advance_outbox(&mut self) {
        if self.context.shard.outbox.is_empty() {
            return;
        }
        let ShardContext { shard, files, .. } = &mut *self.context;
        let is_writable = |run: Run| files.get(run.first).is_some_and(|file| can_write(file, run));
        for (to, transfer) in shard.outbox.announce(is_writable) {
            self.context.messages().send_step(to, transfer, TransferStep::Announce);
        }
        for waiting in self.context.shard.outbox.take_ready() {
            self.send_waiting(waiting);
        }
    }

    fn send_waiting(&mut self, waiting: Waiting) {
        if let Some(transfer) = waiting.announced() {
            self.context.messages().send_step(waiting.to, transfer, TransferStep::Cancel);
        }
        let Waiting { to, message, .. } = waiting;
        if !message.body.carries_pages() {
            self.send_now(to, message);
        } else if !self.context.messages().is_obsolete(message.page) {
            // A request for a dropped segment gets no answer either. The requester is about to forget it too.
            for grant in split(&message) {
                self.send_now(to, grant);
            }
        }
    }

    pub(super) fn on_keys(&mut self, to: MemberNo, transfer: Transfer, targets: &[Target]) {
        let Some(waiting) = self.context.shard.outbox.take_answered(to, transfer) else { return };
        if let Body::Grant(grant) = waiting.message.body
            && self.write_run(to, transfer.run, targets).is_some()
        {
            self.context.messages().send_step(to, transfer, TransferStep::Written(grant));
            self.context.env.metrics.pages_sent.add(transfer.run.pages.into());
            self.context.env.contention.on_sent(
                &waiting.message,
                &[],
                self.context.clock.now(),
                &self.context.env.metrics,
            );
        } else {
            // Any writes that were started end before the `Cancel` arrives, so none meets a revoked key.
            self.send_waiting(waiting);
        }
    }

    /// Returns `None` unless all pages are on their way.
    fn write_run(&mut self, to: MemberNo, run: Run, targets: &[Target]) -> Option<()> {
        let connection = self.context.messages().link(to)?.one_sided()?;
        if !is_stable(&mut self.context.files, &self.context.shard.pages, run) {
            return None;
        }
        let file = self.context.files.get(run.first).filter(|file| can_write(file, run))?;
        failpoint::stop_before(Step::Write);
        let mut rest = Some(run);
        for target in targets {
            let part = Run { pages: target.pages, ..rest? };
            file.frames().pin(part, |pieces| {
                let mut offset = 0;
                for piece in &pieces {
                    let address = target.remote.address.checked_add(offset as u64)?;
                    connection.write(piece, Remote { address, ..target.remote }).then_some(())?;
                    offset += piece.bytes();
                }
                debug_assert_eq!(offset, usize::from(part.pages) * PAGE_BYTES);
                Some(())
            })?;
            rest = rest?.skip(target.pages);
        }
        rest.is_none().then_some(())
    }
}
