//! Periodic work: ticks, heartbeats, liveness checks and handshake timeouts.

use std::time::Duration;

use super::Receiver;
use super::connections::{Connection, Phase};
use crate::limits::{HANDSHAKE_TIMEOUT_MS, IDLE_TICK_MS, LANE_TICK_MS, TICK_MS};
use crate::verbs::liveness::Verdict;
use crate::verbs::tcp::shared::{Route, Target};
use crate::verbs::tcp::stream::CloseCause;
use crate::verbs::tcp::{activity, poll};
use crate::verbs::{ConnectError, DownReason, Event};
use crate::{Lane, Nanos};

/// Scans of the connection table per liveness timeout.
const SWEEPS_PER_TIMEOUT: u64 = 16;

/// Even an idle fabric ticks this often per liveness timeout, because Raft derives its own ticks from that.
const IDLE_TICKS_PER_TIMEOUT: u64 = 80;

/// Maximum interval between scans, so that handshake timeouts fire on time.
const SWEEP_MS_MAX: u64 = LANE_TICK_MS;

/// The timeout that a connection has exceeded.
enum Timeout {
    Liveness,
    Deadline,
}

impl Receiver {
    pub(super) fn tick(&mut self) {
        let mut expirations = [0u8; 8];
        // EAGAIN is harmless, because the timer is periodic.
        let _ = rustix::io::read(&self.timer, &mut expirations);
        let now = Nanos::monotonic();
        self.shared.flush_deferred();
        let interval_ms = (self.shared.liveness_timeout_ms / SWEEPS_PER_TIMEOUT).clamp(TICK_MS, SWEEP_MS_MAX);
        let is_sweep_due = now.since(self.last_sweep) >= Duration::from_millis(interval_ms);
        if is_sweep_due {
            self.last_sweep = now;
            self.sweep(now);
        }
        if self.stop_deadline.is_none() {
            for (lane, handler) in &self.handlers {
                if *lane == Lane::MAIN || is_sweep_due {
                    handler.on_event(Event::Tick { now });
                }
            }
        }
    }

    /// Slows the ticks down while the fabric is idle.
    pub(super) fn adjust_timer(&mut self) {
        let is_idle = self.shared.activity.is_idle();
        if is_idle == self.is_timer_slow {
            return;
        }
        let idle_ms = (self.shared.liveness_timeout_ms / IDLE_TICKS_PER_TIMEOUT).clamp(TICK_MS, IDLE_TICK_MS);
        if poll::set_interval(&self.timer, if is_idle { idle_ms } else { TICK_MS }).is_ok() {
            self.is_timer_slow = is_idle;
        }
    }

    fn sweep(&mut self, now: Nanos) {
        if now >= self.activity_period_end {
            self.activity_period_end = now + activity::PERIOD;
            let peers = self.shared.peers.load().keys().filter(|route| route.lane == Lane::MAIN).count();
            self.shared.activity.start_period(peers);
        }
        self.resume_listening();
        self.record_stalls(now);
        let mut timeouts = Vec::new();
        for (token, connection) in self.connections.iter_mut() {
            if let Some(timeout) = check_timeouts(connection, now) {
                timeouts.push((token, timeout));
            }
        }
        for (token, timeout) in timeouts {
            match timeout {
                Timeout::Liveness => {
                    let timeout_ms = self.shared.liveness_timeout_ms;
                    self.close(token, CloseCause::Local(DownReason::TimedOut { timeout_ms }));
                }
                Timeout::Deadline => self.on_deadline(token),
            }
        }
        let expired: Vec<_> = self.deferred.extract_if(.., |deferred| now >= deferred.deadline).collect();
        for deferred in expired {
            self.timed_out(&deferred.target);
        }
    }

    fn record_stalls(&mut self, now: Nanos) {
        let mut stalls = self.shared.stalls.lock();
        stalls.expire(now);
        for (_, connection) in self.connections.iter_mut() {
            // Earlier attempts linger for a while after one has succeeded.
            if let Phase::Handshaking { handshake, outgoing: None, answered: Some(answered) } =
                &connection.phase
                && let Some(peer) = handshake.peer()
                && self.shared.link(Route { peer: peer.id, lane: handshake.lane() }).is_none()
            {
                stalls.on_unconfirmed(&peer.address, *answered, now);
            }
        }
    }

    fn on_deadline(&mut self, token: u64) {
        let Some(connection) = self.drop_connection(token) else { return };
        match connection.phase {
            Phase::Connecting { target, fallbacks } => {
                self.connect_next(target, fallbacks, rustix::io::Errno::TIMEDOUT);
            }
            Phase::Handshaking { outgoing: Some(target), .. } => self.timed_out(&target),
            Phase::Handshaking { outgoing: None, .. } => {
                if let Some(suppressed) = self.log_limiter.allow(Nanos::monotonic()) {
                    let remote = connection.remote;
                    tracing::warn!(?remote, HANDSHAKE_TIMEOUT_MS, suppressed, "handshake timed out");
                }
            }
            Phase::Up(_) | Phase::Lingering { .. } | Phase::Transitioning => {}
        }
    }

    fn timed_out(&self, target: &Target) {
        let timeout_ms = HANDSHAKE_TIMEOUT_MS;
        self.connect_failed(target, ConnectError::Timeout { address: target.address.clone(), timeout_ms });
    }
}

fn check_timeouts(connection: &mut Connection, now: Nanos) -> Option<Timeout> {
    let expired = now >= connection.deadline;
    let up = match &mut connection.phase {
        Phase::Up(up) if up.closing.is_none() => up,
        Phase::Up(up) => {
            // Force the reader thread to exit. It then sends `ReaderExited`.
            if expired {
                up.link.abort();
            }
            return None;
        }
        _ => return expired.then_some(Timeout::Deadline),
    };
    up.link.bulk.on_sweep();
    if up.link.take_received() {
        up.liveness.on_receive(now);
    }
    if up.link.take_sent() {
        up.liveness.on_send(now);
    }
    match up.liveness.check(now) {
        Verdict::Alive => None,
        Verdict::TimedOut => Some(Timeout::Liveness),
        Verdict::Ping => {
            up.link.ping();
            up.liveness.on_send(now);
            None
        }
    }
}
