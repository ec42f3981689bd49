//! Runs an [`Engine`] behind a mutex for one incarnation of a node.
//!
//! Messages are queued while the mutex is held, which preserves their order. Callbacks run after it has been
//! released, so they may re-enter the driver.

use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rustc_hash::FxHashMap;
use rustix::io::Errno;

use super::engine::{Effect, Engine, Event, Protocol, Violation};
use super::message::{Envelope, Token};
use crate::peers::{Epoch, MemberNo, View};

/// The driver's interface to the network and the membership layer.
pub trait Transport<M>: Send + Sync {
    /// Queues a message, preserving the order per destination. Must not block or re-enter the driver.
    ///
    /// `to` may be a new member that is not in the local view yet. If a message to a live member cannot be
    /// delivered, the implementation must trigger an epoch change.
    fn send(&self, to: MemberNo, message: &M);
    /// Reports that `peer` violated the protocol.
    fn report_violation(&self, peer: MemberNo, reason: &dyn fmt::Display);
    /// Makes this node rejoin as a new member, because it missed a view.
    fn rejoin(&self);
    /// Returns whether this node's lease is valid at this instant. Must not block or re-enter the driver.
    fn has_lease(&self) -> bool;
    /// Calls `done` on any thread once the lease is valid, or has been missing for too long.
    fn wait_for_lease(&self, done: Box<dyn FnOnce() + Send>);
}

/// The protocol-specific part of the driver.
pub(crate) trait Frontend: Protocol {
    /// Additional state protected by the driver's mutex.
    type Extra: Default;
    /// Additional state of each request.
    type RequestData: Clone;

    fn errno(error: Self::Error) -> Errno;
    /// Cleans up after the engine has completed a request. Called with the mutex held.
    fn on_complete(_extra: &mut Self::Extra, _token: Token, _data: &Self::RequestData) {}
    /// Returns the input that brings the protocol's knowledge of the lease up to date, if it needs one.
    /// Called before every event, because a daemon that was stopped gets no notice before its other threads
    /// run.
    fn lease_change(&self, _transport: &dyn Transport<Envelope<Self::Body>>) -> Option<Self::Input> {
        None
    }
    /// Performs an upcall. Called without the mutex.
    fn upcall(driver: &Arc<Driver<Self>>, token: Token, data: Self::RequestData, upcall: Self::Upcall);
}

type Callback<T> = Box<dyn FnOnce(Result<T, Errno>) + Send>;
type SharedTransport<B> = Arc<dyn Transport<Envelope<B>>>;

/// A request of a local process.
pub(crate) struct Request<P: Frontend> {
    pub(crate) done: Callback<P::Reply>,
    /// The FUSE request ID, if the request can be interrupted.
    pub(crate) unique: Option<u64>,
    pub(crate) data: P::RequestData,
}

/// An action that must wait until the mutex is released.
enum Deferred<P: Frontend> {
    Complete(Request<P>, Result<P::Reply, Errno>),
    Upcall(Token, P::RequestData, P::Upcall),
    Violation(MemberNo, Violation),
    Rejoin,
}

pub(crate) struct Driver<P: Frontend> {
    transport: SharedTransport<P::Body>,
    state: Mutex<State<P>>,
}

/// The state behind the driver's mutex.
pub(crate) struct State<P: Frontend> {
    pub(crate) extra: P::Extra,
    engine: Engine<P>,
    last_token: u64,
    requests: FxHashMap<Token, Request<P>>,
    by_unique: FxHashMap<u64, Token>,
    shut_down: bool,
}

/// The driver with its mutex held; see [`Driver::with_lock`].
pub(crate) struct Locked<'a, P: Frontend> {
    pub(crate) state: &'a mut State<P>,
    transport: &'a dyn Transport<Envelope<P::Body>>,
    deferred: &'a mut Vec<Deferred<P>>,
}

impl<P: Frontend> Driver<P> {
    pub(crate) fn new(me: MemberNo, view: View, transport: SharedTransport<P::Body>) -> Arc<Self> {
        let (engine, effects) = Engine::new(me, view);
        let state = State {
            extra: P::Extra::default(),
            engine,
            last_token: 0,
            requests: FxHashMap::default(),
            by_unique: FxHashMap::default(),
            shut_down: false,
        };
        let driver = Arc::new(Self { transport, state: Mutex::new(state) });
        driver.with_lock(|locked| locked.perform(effects));
        driver
    }

    /// Runs `f` under the mutex, then releases the mutex and runs the resulting callbacks.
    pub(crate) fn with_lock<R>(self: &Arc<Self>, f: impl FnOnce(&mut Locked<'_, P>) -> R) -> R {
        let mut deferred = Vec::new();
        let mut state = self.state.lock();
        let value =
            f(&mut Locked { state: &mut state, transport: &*self.transport, deferred: &mut deferred });
        drop(state);
        for action in deferred {
            match action {
                Deferred::Complete(request, result) => (request.done)(result),
                Deferred::Upcall(token, data, upcall) => P::upcall(self, token, data, upcall),
                Deferred::Violation(peer, violation) => self.transport.report_violation(peer, &violation),
                Deferred::Rejoin => self.transport.rejoin(),
            }
        }
        value
    }

    /// Locks the state without running the engine.
    pub(crate) fn state(&self) -> MutexGuard<'_, State<P>> {
        self.state.lock()
    }

    /// Passes an event to the engine. Does nothing after shutdown.
    pub(crate) fn handle(self: &Arc<Self>, event: Event<P>) {
        self.with_lock(|locked| locked.handle(event));
    }

    /// Passes `input` to the engine if the FUSE request `unique` is pending, and returns whether it was.
    pub(crate) fn interrupt(self: &Arc<Self>, unique: u64, input: impl FnOnce(Token) -> P::Input) -> bool {
        self.with_lock(|locked| {
            let Some(&token) = locked.state.by_unique.get(&unique) else { return false };
            locked.handle(Event::Local(input(token)));
            true
        })
    }

    /// Fails the FUSE request `unique` with `EIO`. The engine's result is then ignored.
    pub(crate) fn abandon(self: &Arc<Self>, unique: u64) {
        self.with_lock(|locked| {
            if let Some(&token) = locked.state.by_unique.get(&unique) {
                locked.complete(token, Err(Errno::IO));
            }
        });
    }

    /// Tells the engine when the lease is renewed. Fails the request with `EIO` if that does not complete it.
    pub(crate) fn await_lease(self: &Arc<Self>, token: Token)
    where
        Self: Send + Sync + 'static,
    {
        let driver = Arc::clone(self);
        self.transport.wait_for_lease(Box::new(move || {
            driver.with_lock(|locked| {
                locked.check_lease();
                locked.complete(token, Err(Errno::IO));
            });
        }));
    }

    /// Stops the engine and fails all pending and future requests with `EIO`.
    pub(crate) fn shutdown(self: &Arc<Self>) {
        self.with_lock(|Locked { state, deferred, .. }| {
            state.shut_down = true;
            state.by_unique.clear();
            for (_, request) in state.requests.drain() {
                deferred.push(Deferred::Complete(request, Err(Errno::IO)));
            }
        });
    }
}

impl<P: Frontend> State<P> {
    pub(crate) fn protocol(&self) -> &P {
        &self.engine.protocol
    }

    pub(crate) fn is_shut_down(&self) -> bool {
        self.shut_down
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.engine.epoch()
    }
}

impl<P: Frontend> Locked<'_, P> {
    /// Assigns a token to `request` and passes the input built from it to the engine.
    pub(crate) fn start(
        &mut self,
        request: Request<P>,
        input: impl FnOnce(&mut P::Extra, Token) -> P::Input,
    ) {
        if self.state.shut_down {
            return self.refuse(request);
        }
        let state = &mut *self.state;
        state.last_token += 1;
        let token = Token(state.last_token);
        if let Some(unique) = request.unique {
            state.by_unique.insert(unique, token);
        }
        state.requests.insert(token, request);
        let input = input(&mut state.extra, token);
        self.handle(Event::Local(input));
    }

    /// Fails a request with `EIO` instead of starting it.
    pub(crate) fn refuse(&mut self, request: Request<P>) {
        self.deferred.push(Deferred::Complete(request, Err(Errno::IO)));
    }

    pub(crate) fn handle(&mut self, event: Event<P>) {
        self.check_lease();
        self.step(event);
    }

    fn check_lease(&mut self) {
        if let Some(input) = self.state.protocol().lease_change(self.transport) {
            self.step(Event::Local(input));
        }
    }

    fn step(&mut self, event: Event<P>) {
        if !self.state.shut_down {
            let effects = self.state.engine.handle(event);
            self.perform(effects);
        }
    }

    fn complete(&mut self, token: Token, result: Result<P::Reply, Errno>) {
        let Some(request) = self.state.requests.remove(&token) else { return };
        if let Some(unique) = request.unique {
            self.state.by_unique.remove(&unique);
        }
        P::on_complete(&mut self.state.extra, token, &request.data);
        self.deferred.push(Deferred::Complete(request, result));
    }

    fn perform(&mut self, effects: Vec<Effect<P>>) {
        for effect in effects {
            match effect {
                Effect::Send { to, message } => self.transport.send(to, &message),
                Effect::Complete { token, result } => self.complete(token, result.map_err(P::errno)),
                Effect::Upcall { token, upcall } => {
                    let Some(request) = self.state.requests.get(&token) else { continue };
                    self.deferred.push(Deferred::Upcall(token, request.data.clone(), upcall));
                }
                Effect::Violation { peer, violation } => {
                    self.deferred.push(Deferred::Violation(peer, violation))
                }
                Effect::Rejoin => self.deferred.push(Deferred::Rejoin),
            }
        }
    }
}

impl<P: Frontend> fmt::Debug for Driver<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driver").finish_non_exhaustive()
    }
}
