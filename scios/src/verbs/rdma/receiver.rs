//! The receive thread, which processes completions and is the only caller of the handler.
//!
//! It busy-polls until it has been idle for `spin_us`. It then arms the completion queue and sleeps until a
//! completion, input from another thread or the next tick.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;

use super::credit::ACK_ONLY;
use super::events::PortState;
use super::ffi::{Completion, CompletionKind, Outcome, ReceiveBuffer, VerbsError};
use super::lifecycle::CloseMode;
use super::link::{Link, Peer, parse_work_id};
use super::shared::{Polled, Shared};
use crate::limits::{LANE_TICK_MS, MESSAGE_BYTES_MAX, RDMA_EVENTS_MS, TICK_MS};
use crate::timer::Alarm;
use crate::verbs::backoff::SpinBackoff;
use crate::verbs::{DownReason, Event, Handler};
use crate::{Lane, Nanos, priority};

/// `IBV_WC_LOC_LEN_ERR`: a message did not fit in the receive buffer.
const STATUS_LENGTH: u32 = 1;

/// Yield after this many empty polls (a few microseconds), in case the sender is waiting for this CPU.
const POLLS_PER_YIELD: u32 = 128;

pub(super) struct Receiver {
    pub(super) shared: Arc<Shared>,
    handler: Arc<dyn Handler>,
    /// Numbers of the connections in setup or teardown.
    pub(super) transitioning: BTreeSet<u32>,
    pub(super) port: PortState,
    batch: VecDeque<Polled>,
    next_tick: Nanos,
    next_events: Nanos,
    alarm: Alarm,
    backoff: SpinBackoff,
    single_cpu: bool,
    /// Other threads count as actively sending until this time, one tick after the last observed send. It
    /// must persist across sleeps: after a wakeup in the middle of a `send`, the sender would otherwise
    /// appear idle.
    senders_active_until: Nanos,
}

impl Receiver {
    pub(super) fn new(shared: Arc<Shared>, handler: Arc<dyn Handler>) -> io::Result<Self> {
        Ok(Self {
            alarm: Alarm::new()?,
            port: PortState::read(&shared.adapter.port),
            shared,
            handler,
            transitioning: BTreeSet::new(),
            batch: VecDeque::new(),
            next_tick: Nanos::monotonic(),
            next_events: Nanos::ZERO,
            backoff: SpinBackoff::default(),
            single_cpu: std::thread::available_parallelism().is_ok_and(|count| count.get() == 1),
            senders_active_until: Nanos(0),
        })
    }

    pub(super) fn run(mut self) {
        let spin = Duration::from_micros(self.shared.config.spin_us);
        let mut last_work = Nanos::monotonic();
        while !self.shared.inbox.is_stopping() {
            // The flag is cleared after the handler runs, so here it reflects other threads only.
            let senders_active = self.shared.sending.swap(false, Ordering::Relaxed);
            let worked = self.work();
            // Read the clock afterwards to keep it off the latency-critical path.
            let now = Nanos::monotonic();
            self.run_timers(now);
            priority::check_budget();
            self.shared.sending.store(false, Ordering::Relaxed);
            if senders_active {
                self.senders_active_until = now + Duration::from_millis(TICK_MS);
            }
            let done = if worked {
                self.backoff.on_work();
                last_work = now;
                Ok(())
            } else if now.since(last_work) < spin
                && !self.would_starve_sender(now)
                && !self.backoff.is_paused()
            {
                if self.shared.hook.poll() {
                    last_work = now;
                    self.shared.sending.store(false, Ordering::Relaxed);
                }
                self.spin()
            } else {
                self.shared.hook.release();
                priority::raise();
                self.sleep(now)
            };
            if let Err(error) = done {
                tracing::error!(%error, "stopping the RDMA fabric");
                self.shared.inbox.stop();
            }
        }
        self.shared.hook.release();
        self.close_all();
    }

    /// Returns true if busy polling would compete with a sender for the only CPU. Yielding does not help
    /// there: the scheduler still gives the polling thread half of the CPU time.
    fn would_starve_sender(&self, now: Nanos) -> bool {
        self.single_cpu && now < self.senders_active_until
    }

    /// Yields, and then polls in a tight loop until there is work, at most `POLLS_PER_YIELD` times.
    fn spin(&mut self) -> Result<(), VerbsError> {
        if !self.backoff.yield_cpu() {
            return Ok(());
        }
        for _ in 0..POLLS_PER_YIELD {
            if self.shared.poll_completions()? > 0 || self.shared.inbox.has_input() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Processes completions and input once. Returns true if there were any.
    fn work(&mut self) -> bool {
        let worked = self.process_completions();
        let pending_input = self.shared.inbox.has_input();
        if pending_input {
            self.process_inputs();
        }
        worked || pending_input
    }

    /// Handles connection deadlines, asynchronous events and the periodic tick.
    fn run_timers(&mut self, now: Nanos) {
        // Waiting on the descriptor of the events would not do, because a busy thread never sleeps.
        if now >= self.next_events {
            self.next_events = now + Duration::from_millis(RDMA_EVENTS_MS);
            self.process_events();
        }
        if !self.transitioning.is_empty() {
            self.advance_transitions(now);
        }
        if now >= self.next_tick {
            let interval_ms = if self.shared.lane == Lane::MAIN { TICK_MS } else { LANE_TICK_MS };
            self.next_tick = now + Duration::from_millis(interval_ms);
            self.deliver(Event::Tick { now });
        }
    }

    /// Processes a batch of completions. Returns true if there were any.
    pub(super) fn process_completions(&mut self) -> bool {
        if let Err(error) = self.shared.take_completed(&mut self.batch) {
            tracing::error!(%error, "stopping the RDMA fabric");
            self.shared.inbox.stop();
        }
        let worked = !self.batch.is_empty();
        let mut sent = false;
        while let Some(Polled { completion, peer }) = self.batch.pop_front() {
            match parse_work_id(completion.id) {
                Some((_, sequence)) => {
                    sent = true;
                    if let Some(peer) = peer {
                        self.on_send_completion(&peer, sequence, completion.outcome);
                    }
                }
                None => self.on_receive_completion(completion, peer),
            }
        }
        if sent {
            self.serve_waiters();
        }
        worked
    }

    /// Handles a send completion: retires work requests and posts messages that were waiting for resources.
    fn on_send_completion(&mut self, peer: &Arc<Peer>, sequence: u64, outcome: Outcome) {
        let writable = {
            let mut link = peer.link.lock();
            link.retire(sequence);
            self.shared.post_pending(peer, &mut link);
            self.shared.send_ack_if_due(peer, &mut link);
            link.take_writable()
        };
        match outcome {
            Outcome::Done(_) => {}
            Outcome::Flushed => {
                self.tear_down(peer, DownReason::Lost("the queue pair failed".into()), CloseMode::Wait)
            }
            Outcome::Failed(status) => {
                let what = self.shared.adapter.completions.status_name(status).to_owned();
                self.tear_down(peer, DownReason::Lost(what), CloseMode::Wait);
            }
        }
        if writable {
            self.deliver(Event::Writable { peer: peer.id });
        }
    }

    pub(super) fn deliver(&self, event: Event<'_>) {
        if !self.shared.inbox.is_muted() {
            self.handler.on_event(event);
        }
    }

    /// Retries connections that were blocked on shared resources.
    fn serve_waiters(&self) {
        for number in self.shared.slots.take_waiters() {
            if let Some(peer) = self.shared.peer_by_number(number) {
                self.shared.post_pending(&peer, &mut peer.link.lock());
            }
        }
    }

    fn on_receive_completion(&mut self, completion: Completion, peer: Option<Arc<Peer>>) {
        let Some(buffer) = self.shared.adapter.receives.take(completion.id) else {
            tracing::error!(?completion, "completion for a receive buffer that was not posted");
            return;
        };
        let Some(peer) = peer else { return };
        match completion.outcome {
            Outcome::Done(kind) => self.deliver_received(&peer, buffer, kind),
            // The cause of the queue pair error is reported separately.
            Outcome::Flushed => {}
            Outcome::Failed(STATUS_LENGTH) => {
                let what = format!("message exceeds {MESSAGE_BYTES_MAX} bytes");
                self.tear_down(&peer, DownReason::Protocol(what), CloseMode::Now);
            }
            Outcome::Failed(status) => {
                let what = self.shared.adapter.completions.status_name(status).to_owned();
                self.tear_down(&peer, DownReason::Lost(what), CloseMode::Wait);
            }
        }
    }

    fn deliver_received(&mut self, peer: &Arc<Peer>, buffer: ReceiveBuffer, kind: CompletionKind) {
        let id = peer.id;
        let Some(mut link) = self.on_peer_ready(peer) else { return };
        let valid = self.on_ack(peer, &mut link);
        drop(link);
        if !valid {
            let what = "peer acknowledged messages that were not sent";
            return self.tear_down(peer, DownReason::Protocol(what.into()), CloseMode::Now);
        }
        let CompletionKind::Received { bytes, imm } = kind else {
            let what = "peer consumed a receive buffer without sending a message";
            return self.tear_down(peer, DownReason::Protocol(what.into()), CloseMode::Now);
        };
        if imm & ACK_ONLY != 0 {
            return;
        }
        self.deliver(Event::Message { peer: id, bytes: buffer.bytes(bytes) });
        // Repost the buffer before returning the credit that lets the peer use it.
        drop(buffer);
        let mut link = peer.link.lock();
        link.credit.on_handled();
        self.shared.send_ack_if_due(peer, &mut link);
    }

    /// Applies the peer's credit ack and posts the messages it unblocks. Returns false if the ack is invalid.
    fn on_ack(&self, peer: &Peer, link: &mut Link) -> bool {
        // Use the latest ack rather than this message's: a sending thread may already have applied a newer
        // one.
        let valid = link.credit.on_ack(peer.latest_ack());
        if !link.pending.is_empty() {
            self.shared.post_pending(peer, link);
        }
        valid
    }

    /// Arms the completion queue and blocks, unless work arrived in the meantime.
    fn sleep(&mut self, now: Nanos) -> Result<(), VerbsError> {
        if self.port.has_failed() {
            // The channel of a removed device is always ready, so waiting on it would spin.
            std::thread::sleep(Duration::from_millis(TICK_MS));
            return Ok(());
        }
        let completions = Arc::clone(&self.shared.adapter.completions);
        // A send can complete inside the posting call, with the link locked, so waking for it would only
        // contend with the sender. While other threads are sending and none depends on a completion, wake for
        // incoming messages only and retire sends on the next message or tick.
        if now < self.senders_active_until
            && self.transitioning.is_empty()
            && self.shared.try_enter_solicited_only()
        {
            completions.arm_solicited()?;
        } else {
            completions.arm()?;
        }
        if self.shared.poll_completions()? > 0 || self.shared.inbox.has_input() {
            return Ok(());
        }
        let wait_error =
            |errno: Errno| VerbsError::Call { operation: "waiting for completions", source: errno.into() };
        self.alarm.set(self.next_tick).map_err(wait_error)?;
        let mut fds = [
            PollFd::new(completions.channel(), PollFlags::IN),
            PollFd::new(&*self.shared.inbox, PollFlags::IN),
            PollFd::new(&self.alarm, PollFlags::IN),
        ];
        match rustix::event::poll(&mut fds, None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(errno) => return Err(wait_error(errno)),
        }
        let [completed, notified, _] = fds.map(|fd| !fd.revents().is_empty());
        if completed {
            completions.drain_events();
        }
        if notified {
            self.shared.inbox.take_wakeups();
        }
        Ok(())
    }
}
