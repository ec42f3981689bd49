//! Transactions over manually allocated memory; see "Transactions" in `DESIGN.md`.
//!
//! - This module runs and restarts a body, nests transactions, and performs the actions after a commit.
//! - `attempt`: the snapshot of one execution, and its validation.
//! - `writes`: the stores that wait for the commit.
//! - `log`: the commit lock, the sequence number and the redo log, which all processes share.

mod attempt;
mod log;
mod writes;

use std::cell::RefCell;
use std::fmt;
use std::mem::ManuallyDrop;

use scifs_client::messages::{Audience, Promise};
use scifs_client::threads::fork_generation;

use self::attempt::Attempt;
#[cfg(test)]
pub(crate) use self::attempt::SETBACKS_MAX;
use self::log::Log;
use self::writes::Mark;
use crate::region::Region;
use crate::{Error, Heap, fault, threading};

/// A thread keeps buffers of up to this many entries for its next transaction.
const RETAINED_MAX: usize = 4096;

/// The mistakes that tests seed into the protocol, to show that they would notice them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    UncheckedLoads,
    UncheckedCommit,
    CommitBeforeLogging,
    EvenBeforeStores,
    NoReplay,
    StoresAfterFrees,
    RepeatedFrees,
    NoWakeup,
    NoPriority,
}

#[inline]
fn has_bug(region: &Region, bug: Bug) -> bool {
    cfg!(test) && region.platform.seeded_bug() == Some(bug)
}

#[inline]
fn reset<T>(buffer: &mut Vec<T>) {
    if buffer.capacity() > RETAINED_MAX { *buffer = Vec::new() } else { buffer.clear() }
}

/// How [`Heap::transaction_with`] runs a transaction.
#[derive(Clone, Copy, Default)]
pub struct TransactionOptions<'a> {
    /// The transaction, and all that it has read, is on the file's replicas when the call returns.
    pub is_durable: bool,
    /// Called after each signal, and at intervals, during the sleep of [`Transaction::retry`]. If it returns
    /// true, the transaction fails with `EINTR`. It cannot run transactions.
    pub is_interrupted: Option<&'a dyn Fn() -> bool>,
}

impl TransactionOptions<'_> {
    pub const DURABLE: Self = Self { is_durable: true, is_interrupted: None };
}

impl fmt::Debug for TransactionOptions<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionOptions").field("is_durable", &self.is_durable).finish_non_exhaustive()
    }
}

/// Why an attempt cannot continue.
enum Stop {
    Conflict,
    Retry,
    Failure(Error),
}

impl Stop {
    fn error(&self) -> Error {
        match self {
            Self::Conflict | Self::Retry => Error::Restart,
            Self::Failure(error) => error.clone(),
        }
    }
}

type Action = Box<dyn FnOnce()>;

/// A thread's transaction.
struct State {
    /// The address of its heap, while there is a transaction.
    heap: Option<usize>,
    attempt: Attempt,
    /// Remembered, so that a body which ignores an error can neither continue nor commit.
    stop: Option<Stop>,
    actions: Vec<Action>,
    is_durable: bool,
    has_cleanup: bool,
    /// The process in which the transaction can commit, or `None` once the thread is exiting within it.
    fork_generation: Option<u64>,
}

/// Frees the buffers of an exiting thread.
struct Cleanup;

impl Drop for Cleanup {
    fn drop(&mut self) {
        STATE.with(|state| {
            if let Ok(mut state) = state.try_borrow_mut() {
                state.fork_generation = None;
                if state.heap.is_none() {
                    state.attempt = Attempt::new();
                }
            }
        });
    }
}

thread_local! {
    /// It has no destructor, because those of the main thread run before atexit handlers, which may need it.
    static STATE: ManuallyDrop<RefCell<State>> = const {
        ManuallyDrop::new(RefCell::new(State {
            heap: None,
            attempt: Attempt::new(),
            stop: None,
            actions: Vec::new(),
            is_durable: false,
            has_cleanup: false,
            fork_generation: None,
        }))
    };
    static CLEANUP: Cleanup = const { Cleanup };
}

impl Heap {
    /// Runs `body` as one atomic step, which commits if it returns `Ok` and has no effect otherwise.
    ///
    /// The body always sees a consistent state. It runs again after a conflict, so it must leave other
    /// effects to [`Transaction::on_commit`], and must not wait for other threads. A call within a body is a
    /// nested transaction: its failure undoes only its own changes, and it commits with the outermost one.
    ///
    /// ```no_run
    /// # let heap = scifs_heap::Heap::open("/dsm/bank", 1 << 30)?;
    /// # let (from, to) = (0, 0);
    /// heap.transaction(|tx| {
    ///     let balance = tx.load(from)?;
    ///     if balance < 10 {
    ///         return tx.retry();
    ///     }
    ///     tx.store(from, balance - 10)?;
    ///     tx.store(to, tx.load(to)? + 10)?;
    ///     tx.on_commit(move || println!("{} left", balance - 10));
    ///     Ok(())
    /// })?;
    /// # Ok::<(), scifs_heap::Error>(())
    /// ```
    #[inline]
    pub fn transaction<T>(&self, body: impl FnMut(&Transaction<'_>) -> Result<T, Error>) -> Result<T, Error> {
        self.transaction_with(TransactionOptions::default(), body)
    }

    /// Works like [`Self::transaction`], with options and with the caller's own type of error.
    #[inline]
    pub fn transaction_with<T, E: From<Error>>(
        &self,
        options: TransactionOptions<'_>,
        body: impl FnMut(&Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        STATE.with(|state| {
            let running = state.borrow().heap;
            // A nested transaction would report a success that never takes effect.
            if running.is_some() && state.borrow().is_abandoned() {
                return Err(Error::Abandoned.into());
            }
            if running.is_some_and(|heap| heap != self.address()) {
                return Err(Error::OtherHeap.into());
            }
            if options.is_durable && self.catch(|| self.replicas())? < 2 {
                return Err(Error::NoReplicas.into());
            }
            let transaction = Transaction { heap: self, state, is_nested: running.is_some() };
            if transaction.is_nested {
                transaction.nest(options, body)
            } else {
                transaction.run(options, body)
            }
        })
    }

    /// Finishes the commit of a process that has died, so that plain loads see all of it.
    pub(crate) fn finish_commit(&self) -> Result<(), Error> {
        let log = Log(self.region());
        if log.await_even().is_some() {
            return Ok(());
        }
        let me = self.region().platform.thread()?;
        let result = log.lock(me);
        log.unlock(me);
        result.map(drop)
    }
}

/// A body's access to the heap. Addresses are those of manually allocated memory.
///
/// After an error from any method, the attempt is over, and the body should return. [`Error::Restart`] then
/// makes it run again, and any other error is the result of the transaction.
pub struct Transaction<'t> {
    heap: &'t Heap,
    state: &'t RefCell<State>,
    is_nested: bool,
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("is_nested", &self.is_nested).finish_non_exhaustive()
    }
}

impl Transaction<'_> {
    /// Loads an aligned word.
    #[inline]
    pub fn load(&self, address: usize) -> Result<u64, Error> {
        self.step(|attempt, region| attempt.load(region, address))
    }

    /// Stores an aligned word when the transaction commits.
    #[inline]
    pub fn store(&self, address: usize, value: u64) -> Result<(), Error> {
        self.step(|attempt, region| attempt.store(region, address, value))
    }

    pub fn read(&self, address: usize, to: &mut [u8]) -> Result<(), Error> {
        self.step(|attempt, region| attempt.read(region, address, to))
    }

    pub fn write(&self, address: usize, from: &[u8]) -> Result<(), Error> {
        self.step(|attempt, region| attempt.write(region, address, from))
    }

    /// Allocates zeroed memory, which is freed again unless the transaction commits.
    pub fn alloc(&self, size: usize) -> Result<usize, Error> {
        self.check()?;
        let region = self.heap.region();
        let address =
            self.heap.with_allocator(|allocator| self.heap.catch(|| allocator.allocate(region, size, true)));
        let mut state = self.state.borrow_mut();
        let address = address.map_err(|error| state.stop(error))?;
        state.attempt.allocations.push(address);
        Ok(address)
    }

    /// Frees an object when the transaction commits.
    pub fn free(&self, address: usize) -> Result<(), Error> {
        self.step(|attempt, region| attempt.free(region, address))
    }

    /// Ends the attempt. The body runs again once a commit has changed something that it has read.
    pub fn retry<T>(&self) -> Result<T, Error> {
        Err(self.state.borrow_mut().stop.get_or_insert(Stop::Retry).error())
    }

    /// Calls `action` once the transaction has committed, and is durable if that was requested. Actions run
    /// in order on this thread, outside the transaction.
    pub fn on_commit(&self, action: impl FnOnce() + 'static) {
        self.state.borrow_mut().actions.push(Box::new(action));
    }

    /// Sends a message once the transaction has committed, in order with the other actions. If the process
    /// dies first, or sending fails, the subscribers get a gap. See [`scifs_client::messages::send`].
    pub fn send(&self, address: usize, length: usize, payload: &[u8], to: Audience) -> Result<(), Error> {
        self.check()?;
        let promise = Promise::new(address, length, payload, to).map_err(|error| self.fail(error.into()))?;
        // The commit stands whatever happens, so only the subscribers need to learn of a failure.
        self.on_commit(move || drop(promise.send()));
        Ok(())
    }

    /// Makes the whole transaction fail, unless its attempt has ended already. Returns the error to pass on.
    pub fn fail(&self, error: Error) -> Error {
        self.state.borrow_mut().stop.get_or_insert(Stop::Failure(error)).error()
    }

    /// Returns whether this is part of another transaction.
    pub fn is_nested(&self) -> bool {
        self.is_nested
    }

    /// Returns the error that has ended the attempt, if any.
    #[inline]
    pub fn check(&self) -> Result<(), Error> {
        self.state.borrow().stop.as_ref().map_or(Ok(()), |stop| Err(stop.error()))
    }

    #[inline]
    fn step<T>(&self, step: impl FnOnce(&mut Attempt, &Region) -> Result<T, Error>) -> Result<T, Error> {
        let state = &mut *self.state.borrow_mut();
        if let Some(stop) = &state.stop {
            return Err(stop.error());
        }
        self.heap.catch(|| step(&mut state.attempt, self.heap.region())).map_err(|error| state.stop(error))
    }

    #[inline]
    fn run<T, E: From<Error>>(
        &self,
        options: TransactionOptions<'_>,
        mut body: impl FnMut(&Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let outermost = Outermost::enter(self);
        let value = loop {
            self.begin(options.is_durable)?;
            let result = body(self);
            if self.state.borrow().is_abandoned() {
                return Err(Error::Abandoned.into());
            }
            if result.is_ok() {
                // The reason for a failure is in the state.
                let _ = self.step(Attempt::commit);
            }
            let stop = self.state.borrow_mut().stop.take();
            match stop {
                None => break result?,
                Some(stop) => self.prepare_restart(stop, options)?,
            }
        };
        outermost.complete()?;
        Ok(value)
    }

    #[inline]
    fn begin(&self, is_durable: bool) -> Result<(), Error> {
        self.heap.check_available()?;
        self.state.borrow_mut().is_durable = is_durable;
        self.step(Attempt::begin)
    }

    #[cold]
    fn prepare_restart(&self, stop: Stop, options: TransactionOptions<'_>) -> Result<(), Error> {
        match stop {
            Stop::Conflict => {}
            Stop::Failure(error) => return Err(error),
            Stop::Retry => {
                self.free_allocations(0);
                self.await_change(options)?;
                self.state.borrow_mut().attempt.setbacks = 0;
            }
        }
        self.discard();
        Ok(())
    }

    /// Sleeps until a commit has changed a value that the attempt has loaded.
    fn await_change(&self, options: TransactionOptions<'_>) -> Result<(), Error> {
        while let Some(watch) = self.step(Attempt::watch)? {
            loop {
                let has_committed = self.step(|_, region| Log(region).sleep(watch))?;
                // A transaction that the callback starts would be nested in this attempt, so it must fail.
                self.state.borrow_mut().stop = Some(Stop::Retry);
                if options.is_interrupted.is_some_and(|is_interrupted| is_interrupted()) {
                    return Err(scifs_client::Error::Interrupted.into());
                }
                self.state.borrow_mut().stop = None;
                if has_committed {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Releases the lock, and undoes whatever has not been committed.
    #[inline]
    fn discard(&self) {
        let mut state = self.state.borrow_mut();
        if state.is_abandoned() {
            // The lock and the allocations are the parent's.
            state.attempt = Attempt::new();
        }
        if state.attempt.may_hold_lock() && !threading::is_stopping() {
            // If the lock's page is unavailable, closing the heap releases the lock.
            let _ = self.heap.catch(|| {
                state.attempt.unlock(self.heap.region());
                Ok(())
            });
        }
        if !state.attempt.allocations.is_empty() || !state.actions.is_empty() {
            drop(state);
            self.free_allocations(0);
            self.drop_actions(0);
            state = self.state.borrow_mut();
        }
        state.attempt.clear();
        state.stop = None;
    }

    fn free_allocations(&self, kept: usize) {
        let allocations = self.state.borrow_mut().attempt.allocations.split_off(kept);
        if self.state.borrow().is_abandoned() {
            return;
        }
        let region = self.heap.region();
        for address in allocations {
            if self.heap.check_available().is_ok() && !threading::is_stopping() {
                // A failure leaks the object, like the death of the process.
                let _ =
                    self.heap.with_allocator(|allocator| self.heap.catch(|| allocator.free(region, address)));
            }
        }
    }

    fn drop_actions(&self, kept: usize) {
        // Their destructors are the caller's code, so they run while the state is not borrowed.
        let actions = self.state.borrow_mut().actions.split_off(kept);
        drop(actions);
    }

    fn nest<T, E: From<Error>>(
        &self,
        options: TransactionOptions<'_>,
        mut body: impl FnMut(&Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut savepoint = Savepoint::enter(self);
        let result = body(self);
        self.check()?;
        if result.is_ok() {
            savepoint.is_kept = true;
            self.state.borrow_mut().is_durable |= options.is_durable;
        }
        result
    }
}

impl State {
    /// Returns whether the body has called exit, or fork and this is the child.
    #[inline]
    fn is_abandoned(&self) -> bool {
        self.fork_generation != Some(fork_generation())
    }

    #[cold]
    fn stop(&mut self, error: Error) -> Error {
        self.stop = Some(if error == Error::Restart { Stop::Conflict } else { Stop::Failure(error.clone()) });
        error
    }
}

/// Ends the thread's transaction when it is dropped, even by a panic.
struct Outermost<'a>(&'a Transaction<'a>);

impl<'a> Outermost<'a> {
    #[inline]
    fn enter(transaction: &'a Transaction<'a>) -> Self {
        fault::install_handler();
        let mut state = transaction.state.borrow_mut();
        state.heap = Some(transaction.heap.address());
        state.attempt.setbacks = 0;
        state.fork_generation = Some(fork_generation());
        if !state.has_cleanup {
            state.has_cleanup = true;
            // This fails while the thread is exiting, which leaks the buffers.
            let _ = CLEANUP.try_with(|_| ());
        }
        Self(transaction)
    }

    /// Ends a transaction that has committed.
    #[inline]
    fn complete(self) -> Result<(), Error> {
        let Transaction { heap, state, .. } = *self.0;
        let is_durable = state.borrow().is_durable;
        let actions = std::mem::take(&mut state.borrow_mut().actions);
        drop(self);
        if is_durable {
            heap.catch(|| heap.sync().map_err(|error| Error::NotDurable(error.errno())))?;
        }
        for action in actions {
            action();
        }
        Ok(())
    }
}

impl Drop for Outermost<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.discard();
        self.0.state.borrow_mut().heap = None;
    }
}

/// Undoes a nested transaction when it is dropped, unless it is kept. Its loads remain, because the enclosing
/// transaction learns the outcome that they have caused.
struct Savepoint<'a> {
    transaction: &'a Transaction<'a>,
    writes: Mark,
    allocations: usize,
    frees: usize,
    actions: usize,
    was_durable: bool,
    is_kept: bool,
}

impl<'a> Savepoint<'a> {
    fn enter(transaction: &'a Transaction<'a>) -> Self {
        let mut state = transaction.state.borrow_mut();
        Self {
            transaction,
            writes: state.attempt.writes.mark(),
            allocations: state.attempt.allocations.len(),
            frees: state.attempt.frees.len(),
            actions: state.actions.len(),
            was_durable: state.is_durable,
            is_kept: false,
        }
    }
}

impl Drop for Savepoint<'_> {
    fn drop(&mut self) {
        let mut state = self.transaction.state.borrow_mut();
        if self.is_kept {
            return state.attempt.writes.keep(self.writes);
        }
        state.attempt.writes.undo(self.writes);
        state.attempt.frees.truncate(self.frees);
        state.is_durable = self.was_durable;
        drop(state);
        self.transaction.free_allocations(self.allocations);
        self.transaction.drop_actions(self.actions);
    }
}
