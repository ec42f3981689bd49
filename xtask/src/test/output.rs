//! The output of test steps. That of a background step is queued, so that steps never interleave in the log.

use std::cell::RefCell;

use crossbeam_channel::Sender;
use indicatif::ProgressBar;

use crate::progress;

thread_local! {
    static QUEUE: RefCell<Option<Sender<String>>> = const { RefCell::new(None) };
}

/// Returns the queue of this thread, or `None` if it prints directly.
pub(super) fn queue() -> Option<Sender<String>> {
    QUEUE.with_borrow(Clone::clone)
}

/// Runs `work` with this thread's output sent to `queue`.
pub(super) fn redirect<T>(queue: Option<Sender<String>>, work: impl FnOnce() -> T) -> T {
    let previous = QUEUE.replace(queue);
    let result = work();
    QUEUE.set(previous);
    result
}

pub(super) fn print(line: String) {
    match queue() {
        // Sending fails only if the main thread has given up.
        Some(queue) => drop(queue.send(line)),
        None => println!("{line}"),
    }
}

/// Shows a spinner, unless this thread runs in the background.
pub(super) fn spinner(message: String) -> ProgressBar {
    if queue().is_some() { ProgressBar::hidden() } else { progress::spinner(message) }
}
