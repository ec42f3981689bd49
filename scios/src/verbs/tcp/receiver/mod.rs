//! The receive thread: an epoll loop that owns all connections and runs each event to completion (receive,
//! decode, call the handler, respond).
//!
//! Other threads send directly and queue all other work as commands in `Shared`. A wakeup costs more than
//! handling most events, so the thread busy-polls for `spin_us` after an event before it blocks. If `spin_us`
//! is 0, it delegates reading to per-connection threads (see `reader`). So it does for lanes while they move
//! bulk data. It does not poll for the bulk data that it has to read itself.

mod accept;
mod coalesce;
mod connections;
mod establish;
mod guests;
mod handshake;
mod log_limiter;
mod reader;
mod sweep;

use std::collections::VecDeque;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::io::Errno;

use self::coalesce::Coalescer;
use self::connections::{Connection, Connections, Phase, ReadMode, Up};
use self::log_limiter::LogLimiter;
pub(super) use self::reader::is_fabric_thread;
use super::poll::{self, LISTENER, Poller, Ready, TIMER};
use super::shared::{Command, Handlers, Route, Shared, Target};
use super::stream::CloseCause;
use crate::verbs::backoff::SpinBackoff;
use crate::verbs::{ConnectError, DownReason, Event, Handler};
use crate::{Lane, Nanos, priority};

/// Empty polls of the hot connection before epoll is checked, once it has had a streak. Until then, the next
/// message is as likely to arrive on another connection, such as another lane to the same peer.
const EMPTY_POLLS_MAX: u32 = 8;

/// Maximum polls of a busy hot connection before epoll is checked, so that other sockets and the timer do not
/// starve.
const BUSY_POLLS_MAX: u32 = 64;

/// The cost of handling a poll hook event, in polls.
const HOOK_EVENT_COST: u32 = 16;

/// After this many consecutive receives, the hot connection is removed from epoll until busy polling ends.
/// The kernel's epoll callback adds about 10% to each round trip.
const EPOLL_BYPASS_STREAK: u32 = 16;

pub(super) struct Receiver {
    shared: Arc<Shared>,
    handlers: Handlers,
    listener: TcpListener,
    listening: bool,
    timer: OwnedFd,
    /// The timer has the interval of an idle fabric.
    is_timer_slow: bool,
    activity_period_end: Nanos,
    connections: Connections,
    /// Tokens of unauthenticated inbound connections, oldest first. May contain stale tokens.
    unauthenticated: VecDeque<u64>,
    log_limiter: LogLimiter,
    /// Connection attempts rejected as duplicates; see `handshake`.
    deferred: Vec<Deferred>,
    reader_count: usize,
    /// The connection that received data most recently. Busy polling calls `recv` on it directly.
    hot: Option<u64>,
    /// Consecutive receives on the hot connection.
    streak: u32,
    /// The last receive moved bulk data, and so took long enough for other connections to need their turn.
    moved_bulk: bool,
    coalescer: Coalescer,
    backoff: SpinBackoff,
    /// The hot connection, while it is removed from epoll.
    epoll_bypassed: Option<u64>,
    was_active: bool,
    last_active: Nanos,
    last_sweep: Nanos,
    stop_deadline: Option<Nanos>,
}

/// The result of one round of busy polling.
enum Spin {
    /// Found work after this many polls.
    Received(u32),
    CheckEpoll,
    Block,
}

/// A `connect` that was rejected as a duplicate and is waiting for the surviving connection to come up.
#[derive(Debug)]
struct Deferred {
    route: Route,
    target: Target,
    deadline: Nanos,
}

impl Receiver {
    pub(super) fn new(
        shared: Arc<Shared>,
        handler: Arc<dyn Handler>,
        listener: TcpListener,
    ) -> Result<Self, Errno> {
        let timer = poll::tick_timer()?;
        shared.poller.add(&timer, TIMER, false)?;
        shared.poller.add(&listener, LISTENER, false)?;
        let now = Nanos::monotonic();
        let mut handlers = shared.lane_handlers.take();
        handlers.insert(Lane::MAIN, handler);
        Ok(Self {
            shared,
            handlers,
            listener,
            listening: true,
            timer,
            is_timer_slow: false,
            activity_period_end: now,
            connections: Connections::default(),
            unauthenticated: VecDeque::new(),
            log_limiter: LogLimiter::default(),
            deferred: Vec::new(),
            reader_count: 0,
            hot: None,
            streak: 0,
            moved_bulk: false,
            coalescer: Coalescer::default(),
            backoff: SpinBackoff::default(),
            epoll_bypassed: None,
            was_active: false,
            last_active: now,
            last_sweep: now,
            stop_deadline: None,
        })
    }

    pub(super) fn run(mut self) {
        reader::enter();
        let mut ready = Vec::new();
        let mut consecutive_polls = 0;
        while !self.has_stopped() {
            priority::check_budget();
            if self.shared.poller.take_work() {
                self.commands();
            }
            self.adjust_timer();
            match self.spin() {
                Spin::Received(polls) => {
                    consecutive_polls += polls;
                    if std::mem::take(&mut self.moved_bulk) || consecutive_polls >= BUSY_POLLS_MAX {
                        consecutive_polls = 0;
                        self.shared.hook.poll();
                        self.shared.poller.try_wait(&mut ready);
                    }
                }
                Spin::CheckEpoll => self.shared.poller.try_wait(&mut ready),
                Spin::Block => {
                    self.restore_epoll();
                    self.shared.hook.release();
                    priority::raise();
                    self.shared.poller.wait(&mut ready);
                }
            }
            for event in ready.drain(..) {
                self.dispatch(event);
            }
        }
        self.shared.hook.release();
        self.stop_readers();
    }

    /// Busy-polls the hot connection and the poll hook for one round.
    fn spin(&mut self) -> Spin {
        if self.shared.spin_us == 0 || self.shared.activity.is_idle() || self.backoff.is_paused() {
            return Spin::Block;
        }
        if let Some(hot) = self.hot {
            // A wakeup costs little next to bulk data. Polling would cost this thread its priority, and make
            // it serve the hook, whose own thread can do that in parallel.
            if self.is_moving_bulk(hot) {
                return Spin::Block;
            }
            let should_delay = self.should_delay(hot);
            if should_delay {
                priority::lower();
                // Delay without touching the socket, to avoid contending with incoming data.
                let until = Nanos::monotonic() + coalesce::DELAY;
                while Nanos::monotonic() < until {
                    std::hint::spin_loop();
                }
            }
            let polls_max = if self.streak >= EPOLL_BYPASS_STREAK { EMPTY_POLLS_MAX } else { 1 };
            for polls in 1..=polls_max {
                if self.receive(hot) {
                    return Spin::Received(polls);
                }
                if self.shared.hook.poll() {
                    self.backoff.on_work();
                    self.was_active = true;
                    return Spin::Received(HOOK_EVENT_COST);
                }
                if !self.backoff.yield_cpu() {
                    return Spin::Block;
                }
            }
            if should_delay {
                self.coalescer = Coalescer::default();
            }
        } else if !self.backoff.yield_cpu() {
            return Spin::Block;
        }
        // Read the clock only when idle, not for every message.
        let now = Nanos::monotonic();
        if std::mem::take(&mut self.was_active) {
            self.last_active = now;
        }
        if now.since(self.last_active) < Duration::from_micros(self.shared.spin_us) {
            Spin::CheckEpoll
        } else {
            Spin::Block
        }
    }

    fn is_moving_bulk(&mut self, token: u64) -> bool {
        let phase = self.connections.get_mut(token).map(|connection| &connection.phase);
        matches!(phase, Some(Phase::Up(up)) if up.link.bulk.is_busy())
    }

    fn should_delay(&mut self, hot: u64) -> bool {
        if !self.coalescer.should_delay() {
            return false;
        }
        let phase = self.connections.get_mut(hot).map(|connection| &connection.phase);
        matches!(phase, Some(Phase::Up(up)) if !up.link.expects_reply())
    }

    fn dispatch(&mut self, event: Ready) {
        match event.token {
            LISTENER => self.accept(),
            TIMER => self.tick(),
            token => {
                if event.writable {
                    self.writable(token);
                }
                if event.readable {
                    self.receive(token);
                }
            }
        }
    }

    /// Reads from a connection according to its phase. Returns true if there was activity.
    #[inline(always)]
    fn receive(&mut self, token: u64) -> bool {
        let Some(connection) = self.connections.get_mut(token) else {
            self.hot = self.hot.filter(|hot| *hot != token);
            return false;
        };
        match &mut connection.phase {
            Phase::Up(Up { read_mode: ReadMode::Thread(_) | ReadMode::Stopped, .. }) => false,
            Phase::Up(Up { read_mode: ReadMode::Inline(stream), link, .. }) => {
                let bulk_bytes = link.bulk.bytes();
                match stream.receive() {
                    Ok(false) => false,
                    Ok(true) => {
                        self.moved_bulk = link.bulk.bytes() != bulk_bytes;
                        let needs_reader = self.moved_bulk && link.lane != Lane::MAIN && link.bulk.is_busy();
                        if self.shared.spin_us > 0 {
                            self.backoff.on_work();
                            self.was_active = true;
                            self.coalescer.on_receive(link);
                            self.streak =
                                if self.hot == Some(token) { self.streak.saturating_add(1) } else { 0 };
                            if self.streak == EPOLL_BYPASS_STREAK && link.set_epoll_bypassed(true).is_ok() {
                                self.epoll_bypassed = Some(token);
                            } else if self.streak == 0 {
                                self.set_hot(token);
                            }
                        }
                        if needs_reader {
                            self.start_bulk_reader(token);
                        }
                        true
                    }
                    Err(cause) => {
                        self.close(token, cause);
                        true
                    }
                }
            }
            Phase::Connecting { .. } | Phase::Transitioning => false,
            Phase::Handshaking { .. } => {
                self.receive_handshake(token);
                true
            }
            Phase::Lingering { .. } => {
                self.drain_lingering(token);
                true
            }
        }
    }

    /// Makes `token` the hot connection.
    fn set_hot(&mut self, token: u64) {
        self.restore_epoll();
        self.coalescer = Coalescer::default();
        self.hot = Some(token);
    }

    /// Stops busy polling a connection.
    fn cool(&mut self, token: u64) {
        if self.hot == Some(token) {
            self.hot = None;
            self.restore_epoll();
        }
    }

    /// Returns the hot connection to epoll if it was removed.
    fn restore_epoll(&mut self) {
        self.streak = 0;
        let Some(token) = self.epoll_bypassed.take() else { return };
        let Some(Phase::Up(up)) = self.connections.get_mut(token).map(|connection| &connection.phase) else {
            return;
        };
        if let Err(error) = up.link.set_epoll_bypassed(false) {
            tracing::error!(%error, "epoll_ctl failed; closing a connection");
            self.close(token, CloseCause::Lost(error.to_string()));
        }
    }

    fn writable(&mut self, token: u64) {
        let Some(connection) = self.connections.get_mut(token) else { return };
        match &connection.phase {
            Phase::Connecting { .. } => self.connected(token),
            Phase::Up(Up { link, .. }) => {
                if link.flush() {
                    let link = Arc::clone(link);
                    let _delivery = link.delivery();
                    self.deliver(link.lane, Event::Writable { peer: link.peer });
                }
            }
            Phase::Lingering { link } => {
                link.flush();
            }
            Phase::Handshaking { .. } | Phase::Transitioning => {}
        }
    }

    fn commands(&mut self) {
        let commands = std::mem::take(&mut *self.shared.commands.lock());
        for command in commands {
            match command {
                Command::Connect { target, resolved } => self.connect(target, resolved),
                Command::Disconnect(route) => {
                    if let Some(link) = self.shared.link(route) {
                        self.close(link.token, CloseCause::Local(DownReason::Closed));
                    }
                }
                Command::ReaderExited { token, cause } => self.on_reader_exit(token, cause),
            }
        }
        if self.shared.stopping.load(Ordering::SeqCst) && self.stop_deadline.is_none() {
            self.begin_stop();
        }
    }

    fn poller(&self) -> &Poller {
        &self.shared.poller
    }

    fn deliver(&self, lane: Lane, event: Event<'_>) {
        if let Some(handler) = self.handlers.get(&lane) {
            handler.on_event(event);
        }
    }

    fn connect_failed(&self, target: &Target, reason: ConnectError) {
        let Target { address, lane } = target;
        tracing::debug!(address, lane = lane.0, %reason, "connecting failed");
        self.deliver(*lane, Event::ConnectFailed { address, reason });
    }

    /// Removes a connection from the table and from epoll. Dropping the result closes its socket.
    fn drop_connection(&mut self, token: u64) -> Option<Connection> {
        let connection = self.connections.remove(token)?;
        // Deregister before closing, as the descriptor could be reused. Fails only if it was not registered.
        let _ = self.poller().remove(&*connection.socket);
        Some(connection)
    }
}
