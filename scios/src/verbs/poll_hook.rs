//! A hook that lets receive threads serve another event source in addition to the network.

use std::fmt;
use std::os::fd::AsFd;
use std::sync::{Arc, OnceLock, Weak};

/// An event source whose events lead to network requests, such as a process's userfaultfd.
///
/// Handling these events on the thread that also receives the responses is cheaper than waking a second
/// thread.
pub trait PollHook: Send + Sync + 'static {
    /// Handles pending events without blocking. Returns false if there were none.
    fn poll(&self) -> bool;

    /// Returns a descriptor that is readable when events are pending, or `None` if the source is not assigned
    /// to the calling thread. Once given a descriptor, the thread must serve the source until it calls
    /// `release`.
    fn watch(&self) -> Option<Arc<dyn AsFd + Send + Sync>>;

    /// Ends the calling thread's responsibility for the source. The implementation must hand it to another
    /// thread.
    fn release(&self);
}

/// Holds a fabric's poll hook. Calls are no-ops if no hook is installed or it has been dropped.
#[derive(Default)]
pub(super) struct PollHookSlot(OnceLock<Weak<dyn PollHook>>);

impl PollHookSlot {
    /// Installs the hook. Only the first call has an effect.
    pub(super) fn set(&self, hook: Weak<dyn PollHook>) {
        self.0.get_or_init(|| hook);
    }

    fn get(&self) -> Option<Arc<dyn PollHook>> {
        self.0.get()?.upgrade()
    }

    pub(super) fn poll(&self) -> bool {
        self.get().is_some_and(|hook| hook.poll())
    }

    pub(super) fn watch(&self) -> Option<Arc<dyn AsFd + Send + Sync>> {
        self.get()?.watch()
    }

    pub(super) fn release(&self) {
        if let Some(hook) = self.get() {
            hook.release();
        }
    }
}

impl fmt::Debug for PollHookSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PollHookSlot").field("set", &self.0.get().is_some()).finish()
    }
}
