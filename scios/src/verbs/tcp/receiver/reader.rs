//! Per-connection reader threads, used when busy polling is disabled, and for lanes that move bulk data.
//!
//! A reader thread blocks directly in `recv`, which saves an `epoll_wait` per message. A round trip then
//! takes 1.1 times as long as on a plain socket, instead of 1.4 times. Up to `RECEIVER_THREADS_MAX`
//! connections get a reader. The main receive thread reads from the rest and does all other work.
//!
//! A busy lane gets a reader in any case, and returns to the receive thread when it is idle again. Single
//! page faults thus stay on one polling thread whichever lane they use, and idle lanes cost no threads.
//!
//! The link's `delivery` lock prevents a reader and the receive thread from calling the handler for the same
//! peer concurrently. No method that a handler may call takes this lock.

use std::cell::Cell;
use std::num::NonZeroU64;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::sockopt::{Timeout, set_socket_timeout};

use super::Receiver;
use super::coalesce::{self, Coalescer};
use super::connections::{Connection, Phase, ReadMode, Up};
use crate::limits::{BULK_THREADS_MAX, RECEIVER_THREADS_MAX};
use crate::verbs::tcp::shared::{Command, Shared};
use crate::verbs::tcp::stream::{CloseCause, Stream};
use crate::{Lane, priority};

/// Release the poll hook after this many receives without a hook event. Watching it costs a `poll` per
/// message.
const HOOK_IDLE_RECEIVES_MAX: u32 = 32;

/// Timer slack for the coalescing sleep. The kernel's default is 50 µs.
const TIMER_SLACK_NS: Option<NonZeroU64> = NonZeroU64::new(10_000);

/// How often the reader of a silent lane checks whether it is still needed.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A reader thread, which returns its stream.
pub(super) type Reader = JoinHandle<Option<Box<Stream>>>;

/// How long a reader keeps its connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Tenure {
    UntilClosed,
    WhileBusy,
}

thread_local! {
    /// Set on receive and reader threads.
    static FABRIC: Cell<bool> = const { Cell::new(false) };
}

/// Marks the current thread as a fabric thread.
pub(super) fn enter() {
    FABRIC.set(true);
}

/// Returns true on a fabric thread, which must not wait for the fabric to stop.
pub(in crate::verbs::tcp) fn is_fabric_thread() -> bool {
    FABRIC.get()
}

impl Receiver {
    pub(super) fn join_reader(&mut self, reader: Reader) -> Option<Box<Stream>> {
        self.reader_count = self.reader_count.saturating_sub(1);
        reader.join().unwrap_or_else(|_| {
            tracing::error!("a handler panicked on a reader thread");
            None
        })
    }

    /// Starts a reader thread for a new connection, if busy polling is off and the thread limit allows it.
    pub(super) fn start_reader(&mut self, token: u64) {
        if self.shared.spin_us == 0 && self.reader_count < RECEIVER_THREADS_MAX {
            self.hand_over(token, Tenure::UntilClosed);
        }
    }

    /// Starts a reader thread for a busy lane. A single lane means that the machine has no core for one.
    pub(super) fn start_bulk_reader(&mut self, token: u64) {
        if self.shared.lanes > 1 && self.reader_count < BULK_THREADS_MAX {
            self.cool(token);
            self.hand_over(token, Tenure::WhileBusy);
        }
    }

    fn hand_over(&mut self, token: u64, tenure: Tenure) {
        let Some(Connection { phase: Phase::Up(up), .. }) = self.connections.get_mut(token) else { return };
        let Err(error) = spawn_reader(up, &self.shared, tenure) else {
            self.reader_count += 1;
            return;
        };
        // The connection stays on the receive thread, which is only slower.
        if let Some(suppressed) = self.log_limiter.allow(crate::Nanos::monotonic()) {
            tracing::warn!(peer = %up.link.peer, %error, suppressed, "failed to start a reader thread");
        }
    }

    /// Joins an exited reader thread, and closes its connection or takes it back.
    pub(super) fn on_reader_exit(&mut self, token: u64, cause: Option<CloseCause>) {
        let Some(Connection { phase: Phase::Up(up), .. }) = self.connections.get_mut(token) else { return };
        // The socket returns to epoll even if it is closing, to detect the peer's close while lingering.
        let failure = up.link.set_blocking(false).err().map(|error| CloseCause::Lost(error.to_string()));
        let cause =
            if up.closing.is_some() { Some(CloseCause::Lost("closed".into())) } else { cause.or(failure) };
        let stream = match std::mem::replace(&mut up.read_mode, ReadMode::Stopped) {
            ReadMode::Thread(reader) => self.join_reader(reader),
            ReadMode::Inline(_) | ReadMode::Stopped => None,
        };
        if cause.is_none()
            && let Some(mut stream) = stream
            && let Some(Connection { phase: Phase::Up(up), .. }) = self.connections.get_mut(token)
        {
            stream.blocking = false;
            up.read_mode = ReadMode::Inline(stream);
            return;
        }
        self.close(token, cause.unwrap_or_else(|| CloseCause::Lost("the reader thread failed".into())));
    }

    /// Aborts the connections that remain at shutdown and joins their reader threads.
    pub(super) fn stop_readers(&mut self) {
        let tokens: Vec<_> = self.connections.iter_mut().map(|(token, _)| token).collect();
        for token in tokens {
            self.close(token, CloseCause::Lost("stopped".into()));
        }
    }
}

fn spawn_reader(up: &mut Up, shared: &Arc<Shared>, tenure: Tenure) -> std::io::Result<()> {
    if tenure == Tenure::WhileBusy
        && let ReadMode::Inline(stream) = &up.read_mode
    {
        set_socket_timeout(stream.socket(), Timeout::Recv, Some(IDLE_CHECK_INTERVAL))?;
    }
    up.link.set_blocking(true)?;
    let ReadMode::Inline(mut stream) = std::mem::replace(&mut up.read_mode, ReadMode::Stopped) else {
        return Ok(());
    };
    stream.blocking = true;
    // Pass the stream through a shared cell so that it can be recovered if spawning fails.
    let cell = Arc::new(Mutex::new(Some(stream)));
    let thread_cell = Arc::clone(&cell);
    let shared = Arc::clone(shared);
    let name = match up.link.lane {
        Lane::MAIN => format!("scifs-recv-{:04x}", up.link.peer.get() as u16),
        Lane(lane) => format!("scifs-lane-{lane}"),
    };
    let spawned = std::thread::Builder::new().name(name).spawn(move || {
        let mut stream = thread_cell.lock().take()?;
        run(&mut stream, &shared, tenure);
        Some(stream)
    });
    match spawned {
        Ok(reader) => up.read_mode = ReadMode::Thread(reader),
        Err(error) => {
            up.link.set_blocking(false)?;
            if let Some(mut stream) = cell.lock().take() {
                stream.blocking = false;
                up.read_mode = ReadMode::Inline(stream);
            }
            return Err(error);
        }
    }
    Ok(())
}

fn run(stream: &mut Stream, shared: &Shared, tenure: Tenure) {
    let token = stream.link.token;
    enter();
    // Best effort: failure only lengthens the coalescing delay.
    let _ = rustix::thread::set_current_timer_slack(TIMER_SLACK_NS);
    let mut coalescer = Coalescer::default();
    let mut hook_poller = HookPoller { shared, messages: 0 };
    let cause = loop {
        if coalescer.should_delay() && !stream.link.expects_reply() {
            std::thread::sleep(coalesce::DELAY);
        }
        // A lane with bulk data carries page faults too. If it keeps a core busy, the budget ends its priority.
        priority::raise();
        let received = if stream.link.bulk.is_busy() {
            // This thread has enough to do, so the hook's own thread serves it in parallel.
            shared.hook.release();
            stream.receive()
        } else if tenure == Tenure::WhileBusy {
            break None;
        } else if let Some(fd) = shared.hook.watch() {
            hook_poller.receive(stream, &*fd)
        } else {
            stream.receive()
        };
        if !matches!(received, Ok(false)) {
            coalescer.on_receive(&stream.link);
        }
        match received {
            Ok(_) if stream.link.is_closing() => {
                stream.discard();
                break Some(CloseCause::Lost("closed".into()));
            }
            Ok(_) => {}
            Err(cause) => break Some(cause),
        }
    };
    drop(hook_poller);
    shared.command(Command::ReaderExited { token, cause });
}

/// Multiplexes a reader's socket with the poll hook's descriptor, and releases the hook on drop.
struct HookPoller<'a> {
    shared: &'a Shared,
    /// Receives since the last hook event.
    messages: u32,
}

impl HookPoller<'_> {
    /// Waits until the socket or the hook's descriptor is readable, then serves both.
    fn receive(&mut self, stream: &mut Stream, fd: &dyn AsFd) -> Result<bool, CloseCause> {
        let [socket_ready, hook_ready] = {
            let fd = fd.as_fd();
            let mut fds = [PollFd::new(stream.socket(), PollFlags::IN), PollFd::new(&fd, PollFlags::IN)];
            // On EINTR, neither descriptor is reported ready.
            let _ = poll(&mut fds, None);
            fds.map(|fd| !fd.revents().is_empty())
        };
        if hook_ready && self.shared.hook.poll() {
            self.messages = 0;
        } else if socket_ready {
            self.messages += 1;
            if self.messages > HOOK_IDLE_RECEIVES_MAX {
                self.messages = 0;
                self.shared.hook.release();
            }
        } else {
            return Ok(false);
        }
        // Try the socket after a hook event too: the reply to its request has often arrived already.
        stream.try_receive()
    }
}

impl Drop for HookPoller<'_> {
    fn drop(&mut self) {
        self.shared.hook.release();
    }
}
