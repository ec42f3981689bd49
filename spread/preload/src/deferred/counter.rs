//! Counts unfinished tasks.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

/// Only the tasks of one thread add to a counter, so its page moves only when another thread ends one of them.
#[derive(Debug)]
pub(crate) struct Counter {
    /// The number of the thread that waits for zero, unless there is an outer counter.
    thread: usize,
    count: AtomicUsize,
    outer: Option<Arc<Self>>,
}

impl Counter {
    pub(crate) fn new(thread: usize) -> Arc<Self> {
        Arc::new(Self { thread, count: 0.into(), outer: None })
    }

    /// Returns a counter for one of this one's tasks and for its descendants, which together count as one here.
    pub(crate) fn branch(self: Arc<Self>) -> Arc<Self> {
        Arc::new(Self { thread: self.thread, count: 1.into(), outer: Some(self) })
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.count.load(SeqCst) == 0
    }

    /// Adds a task, and returns the reference through which it is to be subtracted.
    pub(crate) fn add(self: &Arc<Self>) -> Arc<Self> {
        self.count.fetch_add(1, SeqCst);
        Arc::clone(self)
    }

    /// Subtracts a task. If that was the last, it returns the thread that may be waiting.
    pub(crate) fn subtract(&self) -> Option<usize> {
        let mut counter = self;
        while counter.count.fetch_sub(1, SeqCst) == 1 {
            let Some(outer) = &counter.outer else { return Some(counter.thread) };
            counter = outer;
        }
        None
    }
}

impl Drop for Counter {
    /// A list of tasks can branch at each link, so recursion could overflow the stack.
    fn drop(&mut self) {
        while let Some(mut outer) = self.outer.take().and_then(Arc::into_inner) {
            self.outer = outer.outer.take();
        }
    }
}
