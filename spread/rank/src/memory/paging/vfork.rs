//! Pages for the child of a vfork.
//!
//! That child has its parent's memory but its own descriptors, and can be killed alone. It therefore must not
//! use the pager, and asks a thread of the parent instead.

use std::cell::RefCell;
use std::sync::mpsc::{self, Sender};

use super::STATE;
use crate::report::OrFail;
use crate::{cpu, lock};

type Task = Box<dyn FnOnce() + Send>;

thread_local! {
    /// The child has the variables of the thread that waits for it.
    static PARENT: RefCell<Option<Sender<Task>>> = const { RefCell::new(None) };
}

/// Runs `clone`, which returns when the child no longer uses the memory.
pub(crate) fn serve_vfork<T>(clone: impl FnOnce() -> T) -> T {
    let is_watched = {
        let mut state = lock(&STATE);
        state.vforks += 1;
        state.pager.is_some()
    };
    let result = if is_watched && !is_child() {
        let (sender, tasks) = mpsc::channel::<Task>();
        let server = cpu::spawn_helper(move || {
            for task in tasks {
                task();
            }
        });
        PARENT.set(Some(sender));
        let result = clone();
        PARENT.set(None);
        server.join().expect("a panic ends the process");
        result
    } else {
        clone()
    };
    lock(&STATE).vforks -= 1;
    result
}

pub(super) fn is_child() -> bool {
    PARENT.with_borrow(Option::is_some)
}

/// Performs an action in this thread, or in the parent if this is such a child.
pub(super) fn in_own_process<T: Send + 'static>(action: impl FnOnce() -> T + Send + 'static) -> T {
    if !is_child() {
        return action();
    }
    let (reply, replies) = mpsc::channel();
    // Nobody receives the reply if the child has been killed.
    let task = Box::new(move || drop(reply.send(action())));
    PARENT
        .with_borrow(|parent| parent.as_ref().expect("this is a child").send(task))
        .or_fail("reach the parent");
    replies.recv().or_fail("reach the parent")
}
