//! The thread-safe futex and barrier API that the FUSE layer calls.

use std::sync::Arc;
use std::time::Duration;

use rustix::io::Errno;
use scios::Nanos;
use scios::metrics::Registry;
use scios::timer::Timers;

use super::ids::{BarrierName, FutexWord, Token};
use super::input::{CheckResult, Input, WaitError};
use super::limits::{GATHER_TIMEOUT, LEAVE_TIMEOUT};
use super::message::Message;
use super::metrics::Metrics;
use super::protocol::FutexProtocol;
use crate::peers::{Epoch, MemberNo, Recipient, View};
use crate::sync::common::{Driver, Event, Frontend, Request, Transport};

/// Reads a futex word coherently, compares it with the expected value and passes the result to the callback,
/// on any thread. Must not block.
pub type ValueChecker = dyn Fn(Box<dyn FnOnce(CheckResult) + Send>) + Send + Sync;

/// The futex and barrier service of one incarnation of a node. It shuts down when dropped.
///
/// Each `done` callback is called exactly once, on any thread, possibly before the method returns. `unique`
/// is the FUSE request ID, used to interrupt a wait.
#[derive(Debug)]
pub struct Futexes {
    driver: Arc<Driver<FutexProtocol>>,
    metrics: Arc<Metrics>,
    /// Cancels the waits that time out.
    timers: Arc<Timers<Token>>,
}

#[derive(Clone, Default)]
pub(crate) struct WaitData {
    /// Set for futex waits only.
    checker: Option<Arc<ValueChecker>>,
    deadline: Option<Deadline>,
}

/// The timer of a wait, which is cancelled when the wait ends.
#[derive(Clone)]
struct Deadline {
    at: Nanos,
    timers: Arc<Timers<Token>>,
}

impl Futexes {
    pub fn new(
        me: MemberNo,
        view: View,
        transport: Arc<dyn Transport<Message>>,
        registry: &Registry,
    ) -> Arc<Self> {
        let driver = Driver::new(me, view, transport);
        let timers = Timers::start("sync-timers", {
            let driver = Arc::clone(&driver);
            move |token| driver.handle(Event::Local(Input::Cancel { token, reason: WaitError::TimedOut }))
        });
        Arc::new(Self { driver, metrics: Arc::new(Metrics::new(registry)), timers: Arc::new(timers) })
    }

    /// Waits for a notification, provided that `checker` finds the expected value in the futex word.
    pub fn wait(
        &self,
        word: FutexWord,
        checker: Arc<ValueChecker>,
        timeout: Option<Duration>,
        unique: u64,
        done: impl FnOnce(Result<u32, Errno>) + Send + 'static,
    ) {
        self.metrics.waits.increment();
        self.start_wait(Some(checker), timeout, Some(unique), done, |token| Input::Wait { word, token });
    }

    /// Wakes up to `count` waiters and reports how many were woken.
    pub fn notify(
        &self,
        word: FutexWord,
        count: u32,
        unique: u64,
        done: impl FnOnce(Result<u32, Errno>) + Send + 'static,
    ) {
        self.metrics.notified.increment();
        let request = Request { done: Box::new(done), unique: Some(unique), data: WaitData::default() };
        self.driver
            .with_lock(|locked| locked.start(request, |_, token| Input::Notify { word, count, token }));
    }

    /// Waits at a barrier until `parties` waiters have arrived. One of them gets 1 and the others get 0.
    ///
    /// `process` is a number that is never reused on this node, or `None` for an anonymous arrival.
    pub fn arrive(
        &self,
        name: BarrierName,
        parties: u32,
        process: Option<u64>,
        timeout: Option<Duration>,
        unique: u64,
        done: impl FnOnce(Result<u32, Errno>) + Send + 'static,
    ) {
        self.metrics.arrivals.increment();
        self.start_wait(None, timeout, Some(unique), done, |token| Input::Arrive {
            name,
            parties,
            process,
            token,
        });
    }

    /// Waits until all parties of a barrier are about to arrive, but at most for [`GATHER_TIMEOUT`].
    pub fn gather(&self, name: BarrierName, done: impl FnOnce() + Send + 'static) {
        // An interrupt is repeated until it finds the arrival that follows, and that reports any error too.
        self.start_wait(None, Some(GATHER_TIMEOUT), None, |_| done(), |token| Input::Gather { name, token });
    }

    /// Removes a process from its barriers without breaking them.
    pub fn leave(&self, process: u64, unique: u64, done: impl FnOnce(Result<u32, Errno>) + Send + 'static) {
        self.start_wait(None, Some(LEAVE_TIMEOUT), Some(unique), done, |token| Input::Leave {
            process,
            token,
        });
    }

    /// Breaks the barriers that a process has not left.
    pub fn on_process_died(&self, process: u64) {
        self.driver.handle(Event::Local(Input::Died { process }));
    }

    /// Fails a wait with `EINTR`, unless a wake-up wins the race. Returns whether it was pending.
    pub fn interrupt(&self, unique: u64) -> bool {
        self.driver.interrupt(unique, |token| Input::Cancel { token, reason: WaitError::Interrupted })
    }

    /// Interrupts this node's waits on the words of a file.
    pub fn interrupt_file(&self, inode: u64) {
        let tokens: Vec<_> = self.driver.state().protocol().requests_on(inode).collect();
        for token in tokens {
            self.driver.handle(Event::Local(Input::Cancel { token, reason: WaitError::Interrupted }));
        }
    }

    /// Fails an interrupted request with `EIO` instead of waiting for a node that may be unreachable.
    pub fn abandon(&self, unique: u64) {
        self.driver.abandon(unique);
    }

    /// Returns the number of pending futex and barrier waits.
    pub fn waiting(&self) -> u64 {
        u64::try_from(self.metrics.waiting.get()).unwrap_or_default()
    }

    pub fn on_view(&self, view: View) {
        self.handle(Event::View(view));
    }

    pub fn on_message(&self, from: MemberNo, message: Message) {
        self.handle(Event::Message { from, message });
    }

    fn handle(&self, event: Event<FutexProtocol>) {
        self.driver.with_lock(|locked| {
            locked.handle(event);
            self.count_tree_links(locked.state.protocol());
        });
    }

    fn count_tree_links(&self, protocol: &FutexProtocol) {
        self.metrics.tree_links.set(protocol.tree_links() as i64);
    }

    /// Fails all pending and future requests with `EIO` and stops the timer thread. Returns a process and a
    /// barrier for each thread that was between two rounds, and whose peers will now consider it dead.
    pub fn shutdown(&self) -> Vec<(u64, BarrierName)> {
        self.driver.shutdown();
        self.timers.stop();
        self.metrics.tree_links.set(0);
        self.driver.state().protocol().expected_arrivals()
    }

    fn start_wait(
        &self,
        checker: Option<Arc<ValueChecker>>,
        timeout: Option<Duration>,
        unique: Option<u64>,
        done: impl FnOnce(Result<u32, Errno>) + Send + 'static,
        input: impl FnOnce(Token) -> Input,
    ) {
        // The sum saturates, so a timeout that overflows the clock is infinite.
        let expiry = timeout.map(|timeout| Nanos::monotonic() + timeout);
        let deadline = expiry.map(|at| Deadline { at, timers: Arc::clone(&self.timers) });
        let metrics = Arc::clone(&self.metrics);
        let is_futex = checker.is_some();
        metrics.waiting.add(1);
        let done = Box::new(move |result: Result<u32, Errno>| {
            metrics.waiting.add(-1);
            match result {
                Ok(_) if is_futex => metrics.woken.increment(),
                Err(Errno::OWNERDEAD) => metrics.broken.increment(),
                _ => {}
            }
            done(result);
        });
        let request = Request { done, unique, data: WaitData { checker, deadline } };
        self.driver.with_lock(|locked| {
            locked.start(request, |(), token| {
                if let Some(at) = expiry {
                    self.timers.set(at, token);
                }
                input(token)
            });
            self.count_tree_links(locked.state.protocol());
        });
    }
}

impl Drop for Futexes {
    fn drop(&mut self) {
        self.shutdown();
    }
}

impl Recipient for Futexes {
    type Message = Message;
    const NAME: &'static str = "futex";

    fn epoch(message: &Message) -> Epoch {
        message.epoch
    }

    fn receive(&self, from: MemberNo, message: Message) {
        self.on_message(from, message);
    }
}

impl Frontend for FutexProtocol {
    type Extra = ();
    type RequestData = WaitData;

    fn errno(error: WaitError) -> Errno {
        match error {
            WaitError::ValueChanged => Errno::AGAIN,
            WaitError::TimedOut => Errno::TIMEDOUT,
            WaitError::Interrupted => Errno::INTR,
            WaitError::Unreadable => Errno::IO,
            WaitError::InvalidParties => Errno::INVAL,
            WaitError::TooManyWaiters => Errno::NOMEM,
            WaitError::PartyDied => Errno::OWNERDEAD,
        }
    }

    fn on_complete((): &mut (), token: Token, data: &WaitData) {
        if let Some(deadline) = &data.deadline {
            deadline.timers.cancel(deadline.at, token);
        }
    }

    fn upcall(driver: &Arc<Driver<Self>>, token: Token, data: WaitData, check: u64) {
        let Some(checker) = data.checker else { return };
        let driver = Arc::clone(driver);
        checker(Box::new(move |result| driver.handle(Event::Local(Input::Checked { token, check, result }))));
    }
}

#[cfg(test)]
mod tests;
