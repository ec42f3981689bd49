//! The state of the process and its threads, and what fork(2) does to it.
//!
//! [`state`] lists the locks in their order, and [`fork`] has the handler that takes them. Higher layers
//! reach the locks only through [`current`], so the handler is installed before any of them is held.

mod anchors;
mod barrier_files;
pub(crate) mod default_mount;
mod enrolments;
mod fork;
pub(crate) mod range_locks;
mod state;
pub(crate) mod thread;

use std::sync::Once;

pub use fork::{ForkHooks, fork_generation};
use state::{PROCESS, Process};

use crate::error::Error;
use crate::mapping::table::{self, Range};

/// Returns the process's state, and initializes the library on first use.
pub(crate) fn current() -> &'static Process {
    static INIT: Once = Once::new();
    INIT.call_once(|| {
        table::share_with_preload();
        fork::install_handler();
    });
    &PROCESS
}

/// Makes the fork handler also protect the state of the library that embeds this crate. There is one set of
/// hooks, so a later call replaces an earlier one. It waits for a fork in progress.
pub fn set_fork_hooks(hooks: ForkHooks) {
    current();
    fork::set_hooks(hooks);
}

/// Returns the range that must contain the address.
#[inline]
pub(crate) fn require_range(address: usize) -> Result<Range, Error> {
    if let Some(range) = table::find(address) {
        return Ok(range);
    }
    // A process that has mapped nothing through libscifs has not switched to the preload library's table.
    current();
    table::find(address).ok_or(Error::NotMapped { address })
}
