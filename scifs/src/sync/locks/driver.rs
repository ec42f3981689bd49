//! The thread-safe lock API that the FUSE layer calls.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::sync::Arc;

use rustix::io::Errno;

use super::handles::Handles;
use super::ids::{Kind, LocalOwner, LockSpace, Range, Token};
use super::input::{Conflict, Input, LockError, Request};
use super::inspect::LocalLock;
use super::message::Message;
use super::protocol::LockProtocol;
use crate::coherence::{MemberNo, View};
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
        let handle = request.handle;
        let Some(request) = request.validate() else { return done(Err(Errno::INVAL)) };
        self.start(
            Some(unique),
            move |result| done(result.map(|_| ())),
            |handles, token| {
                if request.space == LockSpace::Posix && request.kind.is_some() {
                    handles.insert(inode, request.owner, handle);
                }
                Input::Set { inode, request, token }
            },
        );
    }

    /// Returns whether `request` is an unlock, or may weaken a lock that its owner holds.
    pub fn may_unlock(&self, inode: u64, request: &LockRequest) -> bool {
        let Some(Request { space, owner, range, kind, .. }) = request.validate() else { return false };
        // Converting a `flock` releases it first.
        let (owner, kept) = (LocalOwner { space, id: owner }, kind.filter(|_| space == LockSpace::Posix));
        kind.is_none() || self.driver.state().protocol().local_locks.exceeds(inode, owner, range, kept)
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
        self.driver.state().protocol().local(inodes).take(max).collect()
    }

    /// Evicts the cached lock table of a deleted file.
    pub fn forget(&self, inode: u64) {
        self.driver.handle(Event::Local(Input::Recall { inode }));
    }

    pub fn on_view(&self, view: View) {
        self.driver.handle(Event::View(view));
    }

    pub fn on_message(&self, from: MemberNo, message: Message) {
        self.driver.handle(Event::Message { from, message });
    }

    /// Fails all pending and future requests with `EIO`. Returns the inodes on which local processes held
    /// locks, which other nodes may now acquire.
    pub fn shutdown(&self) -> BTreeSet<u64> {
        self.driver.shutdown();
        self.driver.state().protocol().locked_files()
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

impl Frontend for LockProtocol {
    type Extra = Handles;
    type RequestData = ();

    fn errno(error: LockError) -> Errno {
        match error {
            LockError::WouldBlock => Errno::AGAIN,
            LockError::Deadlock => Errno::DEADLK,
            LockError::Interrupted => Errno::INTR,
            LockError::TooManyWaiters => Errno::NOLCK,
        }
    }

    fn upcall(_: &Arc<Driver<Self>>, _: Token, (): (), upcall: Infallible) {
        match upcall {}
    }
}

#[cfg(test)]
mod tests;
