//! The thread-safe lock API that the FUSE layer calls.

use std::ops::RangeInclusive;
use std::sync::Arc;

use rustix::io::Errno;

use super::handles::Handles;
use super::ids::{Kind, LocalOwner, LockSpace, Range, Token};
use super::input::{Conflict, Input, LockError, Request};
use super::inspect::{self, LocalLock};
use super::lease::AwaitLease;
use super::message::Message;
use super::protocol::LockProtocol;
use crate::peers::{Epoch, MemberNo, Recipient, View};
use crate::sync::common::{self, Driver, Event, Frontend, Transport};

/// An unvalidated lock request from the kernel.
#[derive(Clone, Copy, Debug)]
pub struct LockRequest {
    pub space: LockSpace,
    pub owner: u64,
    pub pid: u32,
    pub start: u64,
    /// Inclusive. The kernel passes `OFFSET_MAX` for a lock up to EOF.
    pub end: u64,
    /// `None` unlocks.
    pub kind: Option<Kind>,
    pub wait: bool,
    /// The FUSE file handle through which the request was made.
    pub handle: u64,
}

impl LockRequest {
    fn validate(&self) -> Option<Request> {
        let Self { space, owner, pid, start, end, kind, wait, .. } = *self;
        Some(Request { space, owner, pid, range: Range::try_from((start, end)).ok()?, kind, wait })
    }
}

/// The lock service of one incarnation of a node.
///
/// Each `done` callback is called exactly once, on any thread, possibly before the method returns.
#[derive(Debug)]
pub struct Locks {
    driver: Arc<Driver<LockProtocol>>,
}

impl Locks {
    pub fn new(me: MemberNo, view: View, transport: Arc<dyn Transport<Message>>) -> Arc<Self> {
        Arc::new(Self { driver: Driver::new(me, view, transport) })
    }

    /// Locks or unlocks a range. `unique` is the FUSE request ID, used to interrupt a blocking request.
    pub fn set(
        &self,
        inode: u64,
        request: LockRequest,
        unique: u64,
        done: impl FnOnce(Result<(), Errno>) + Send + 'static,
    ) {
        self.set_unless(|| false, inode, request, unique, done);
    }

    /// Works like `set`, but fails with `EIO` if `is_fenced`. The test is atomic with respect to the
    /// revocation in [`Self::on_view`], so a request cannot slip in after it.
    pub fn set_unless(
        &self,
        is_fenced: impl FnOnce() -> bool,
        inode: u64,
        request: LockRequest,
        unique: u64,
        done: impl FnOnce(Result<(), Errno>) + Send + 'static,
    ) {
        let handle = request.handle;
        let Some(request) = request.validate() else { return done(Err(Errno::INVAL)) };
        let done = Box::new(move |result: Result<_, _>| done(result.map(|_| ())));
        let call = common::Request { done, unique: Some(unique), data: () };
        self.driver.with_lock(|locked| {
            if is_fenced() {
                return locked.refuse(call);
            }
            locked.start(call, |handles, token| {
                if request.space == LockSpace::Posix && request.kind.is_some() {
                    handles.insert(inode, request.owner, handle);
                }
                Input::Set { inode, request, token }
            });
        });
    }

    /// Returns whether `request` is an unlock, or may weaken a lock that its owner holds.
    pub fn may_unlock(&self, inode: u64, request: &LockRequest) -> bool {
        let Some(Request { space, owner, range, kind, .. }) = request.validate() else { return false };
        // Converting a `flock` releases it first.
        let kept = if space == LockSpace::Posix { kind } else { None };
        let owner = LocalOwner { space, id: owner };
        kind.is_none() || self.driver.state().protocol().client().locks().exceeds(inode, owner, range, kept)
    }

    /// Looks for a lock that conflicts with `request` (`F_GETLK`).
    pub fn test(
        &self,
        inode: u64,
        request: &LockRequest,
        unique: u64,
        done: impl FnOnce(Result<Option<Conflict>, Errno>) + Send + 'static,
    ) {
        let Some(request) = request.validate() else { return done(Err(Errno::INVAL)) };
        self.start(Some(unique), done, |_, token| Input::Test { inode, request, token });
    }

    /// Fails a blocking request with `EINTR`, unless its grant wins the race. Returns whether it was pending.
    pub fn interrupt(&self, unique: u64) -> bool {
        self.driver.interrupt(unique, |token| Input::Interrupt { token })
    }

    /// Fails an interrupted request with `EIO` instead of waiting for a node that may be unreachable.
    pub fn abandon(&self, unique: u64) {
        self.driver.abandon(unique);
    }

    /// Releases all locks of an owner on a file: on any close for POSIX locks, on the last one for `flock`.
    pub fn release_owner(
        &self,
        inode: u64,
        space: LockSpace,
        owner: u64,
        done: impl FnOnce() + Send + 'static,
    ) {
        self.start(
            None,
            move |_| done(),
            |handles, token| {
                if space == LockSpace::Posix {
                    handles.remove_owner(inode, owner);
                }
                Input::ReleaseOwner { inode, owner: LocalOwner { space, id: owner }, token }
            },
        );
    }

    /// Releases the record locks of all owners for which `handle` was the last open handle. The kernel
    /// neither releases the OFD locks of a closed FUSE file nor distinguishes them from POSIX locks.
    pub fn release_handle(&self, inode: u64, handle: u64) {
        // Use a single critical section: a newly opened file may already be reusing one of the owner IDs, and
        // must not lose a lock that it takes in between.
        self.driver.with_lock(|locked| {
            for id in locked.state.extra.remove_handle(inode, handle) {
                let owner = LocalOwner { space: LockSpace::Posix, id };
                let request = common::Request { done: Box::new(|_| ()), unique: None, data: () };
                locked.start(request, |_, token| Input::ReleaseOwner { inode, owner, token });
            }
        });
    }

    /// Lists up to `max` locks of local processes on some inodes, starting with the blocked requests.
    pub fn local(&self, inodes: &RangeInclusive<u64>, max: usize) -> Vec<LocalLock> {
        inspect::local(self.driver.state().protocol().client(), inodes).take(max).collect()
    }

    /// Evicts the cached lock table of a deleted file.
    pub fn forget(&self, inode: u64) {
        self.driver.handle(Event::Local(Input::Recall { inode }));
    }

    /// Applies a view. If it starts an epoch, `revoke` gets the locks of local processes, and returns the
    /// inodes on which they lose them. No node can lock those until [`Self::resume`]. It must not re-enter
    /// this service.
    pub fn on_view(&self, view: View, revoke: impl FnOnce(&[LocalLock]) -> Vec<u64>) {
        self.driver.with_lock(|locked| {
            if view.epoch != locked.state.epoch() {
                for inode in revoke(&inspect::held(locked.state.protocol().client())) {
                    locked.handle(Event::Local(Input::Revoke { inode }));
                }
            }
            locked.handle(Event::View(view));
        });
    }

    /// Lets other processes have the locks that one view has revoked.
    pub fn resume(&self, inode: u64) {
        self.driver.handle(Event::Local(Input::Resume { inode }));
    }

    pub fn on_message(&self, from: MemberNo, message: Message) {
        self.driver.handle(Event::Message { from, message });
    }

    /// Fails all pending and future requests with `EIO`.
    pub fn shutdown(&self) {
        self.driver.shutdown();
    }

    /// Lists the locks of local processes. After a shutdown, other nodes may have acquired them.
    pub fn held(&self) -> Vec<LocalLock> {
        inspect::held(self.driver.state().protocol().client())
    }

    fn start(
        &self,
        unique: Option<u64>,
        done: impl FnOnce(Result<Option<Conflict>, Errno>) + Send + 'static,
        input: impl FnOnce(&mut Handles, Token) -> Input,
    ) {
        let request = common::Request { done: Box::new(done), unique, data: () };
        self.driver.with_lock(|locked| locked.start(request, input));
    }
}

impl Recipient for Locks {
    type Message = Message;
    const NAME: &'static str = "locks";

    fn epoch(message: &Message) -> Epoch {
        message.epoch
    }

    fn receive(&self, from: MemberNo, message: Message) {
        self.on_message(from, message);
    }
}

impl Frontend for LockProtocol {
    type Extra = Handles;
    type RequestData = ();

    fn errno(error: LockError) -> Errno {
        match error {
            LockError::WouldBlock => Errno::AGAIN,
            LockError::Deadlock => Errno::DEADLK,
            LockError::Interrupted => Errno::INTR,
            LockError::TooManyWaiters => Errno::NOLCK,
            LockError::Revoked => Errno::IO,
        }
    }

    fn lease_change(&self, transport: &dyn Transport<Message>) -> Option<Input> {
        let is_valid = transport.has_lease();
        (is_valid == self.client().lease().has_lapsed()).then_some(Input::Lease { is_valid })
    }

    fn upcall(driver: &Arc<Driver<Self>>, token: Token, (): (), AwaitLease: AwaitLease) {
        driver.await_lease(token);
    }
}

#[cfg(test)]
mod tests;
