//! The SciFS client library: fast-path mappings, and cluster-wide locks, futexes and barriers.
//!
//! A fast-path mapping shares frames with the local daemon, which serves its faults through userfaultfd. This
//! avoids copies through the page cache and lets several nodes read a page of a writable file at once. If the
//! fast path is unavailable, mappings fall back to the slower but equally coherent FUSE path.
//!
//! - Rust applications use [`Segment`].
//! - C applications use `scifs.h`, which the `scifs-c` package implements on top of [`raw`].
//! - Unmodified applications run under `scifs exec`, whose `scifs-preload` library uses [`attach`].
//!   The programs that [`program`] finds to bypass that library reach it through a [`runtime`].
//! - [`primitives`] has the mutexes and other objects that can be stored in a mapping.
//! - [`lazy`] publishes stores to lazily consistent files, and pins their pages.
//! - [`messages`] tells other processes about changes, and finds the nodes that hold data.
//! - [`watch`] reports the changes to files and directories from all nodes.
//! - [`abi`] defines the interface to the daemon.
//!
//! # Layers
//!
//! Each layer uses only those below it.
//!
//! | Layer | Contents |
//! |---|---|
//! | `api` | [`Segment`] and the other entry points |
//! | `sync` | Futexes, barriers, range locks and lazy releases; binds the primitives to threads |
//! | `process` | The state that needs locks, their order, and the one fork handler |
//! | `mapping` | The table of mappings, the control file and the attach protocol |
//! | [`primitives`] | Algorithms on atomic words, which know nothing of files or the daemon |
//! | [`sys`], `error` | System calls and error types |
//!
//! The preload library runs this code inside arbitrary programs: from malloc, in signal handlers and after
//! fork. Looking up an address and waking a sleeper therefore neither lock nor allocate, and mappings are
//! made with raw system calls, because libc's mmap is interposed.

mod api;
mod error;
mod mapping;
pub mod primitives;
mod process;
mod sync;
pub mod sys;

pub use api::checkpoint::{JOB_VARIABLE, checkpoint};
pub use api::map::is_scifs_file;
pub use api::node::{info, is_on_mount, node_of};
pub use api::segment::{Access, Guard, Segment};
pub use api::{attach, gateway, messages, program, ranges, raw, runtime, threads, watch};
pub use error::{Error, Why, advice};
pub use mapping::inherit::recreates_mappings;
pub use primitives::Woken;
pub use process::range_locks::Mode;
pub use process::{ForkHooks, set_fork_hooks};
pub use rustix::io::Errno;
pub use scifs_abi as abi;
pub use sync::barrier::{JOB_NAME_VARIABLE, barrier};
pub use sync::lazy;

/// Installs the handlers for fork and thread exit. Idempotent, and implied by the first mapping.
pub fn init() {
    threads::init();
}
