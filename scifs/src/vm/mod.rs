//! The fast path: processes map a file's memfd directly, and the daemon serves their page faults through
//! userfaultfd. The coherence engine sees all of them as one mapper, `MapperId::VM`. See `docs/internals/fast-path.md`.
//!
//! Each module depends only on those listed after it:
//!
//! - `service`: [`Vm`], which resolves faults through the pager, and its event thread.
//! - `attach`: the socket on which processes hand over a userfaultfd and obtain memfds.
//! - [`crash_guard`]: a separate process that delivers SIGBUS after the daemon exits.
//! - `process`: the mappings of each attached process.
//! - `uffd`: userfaultfd(2) bindings.
//! - `host`: the interface to the file system layer above.

mod attach;
pub mod crash_guard;
mod host;
mod limits;
mod process;
mod service;
mod uffd;

pub use host::{AttachRequest, ConnectRequest, Host, OpenGuard, SizeCallback};
pub(crate) use process::{Ancestry, process_of};
pub use service::{Vm, VmError};
