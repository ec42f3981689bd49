//! The SciFS client library: fast-path mappings, and cluster-wide locks, futexes and barriers.
//!
//! A fast-path mapping shares frames with the local daemon, which serves its faults through userfaultfd. This
//! avoids copies through the page cache and lets several nodes read a page of a writable file at once. If the
//! fast path is unavailable, mappings fall back to the slower but equally coherent FUSE path.
//!
//! - Rust applications use [`Segment`].
//! - C applications use `include/scifs.h`, which the `scifs-c` package implements on top of [`raw`].
//! - Unmodified applications run under `scifs exec`, whose `scifs-preload` library uses [`attach`].
//! - [`primitives`] has the mutexes and other objects that can be stored in a mapping.
//! - [`lazy`] publishes stores to lazily consistent files, and pins their pages.
//! - [`abi`] defines the interface to the daemon.

pub mod attach;
mod barriers;
mod control;
mod descriptor;
mod error;
mod inherit;
pub mod lazy;
mod locks;
mod mapping;
mod memory;
mod mount;
mod node;
mod pinned;
pub mod primitives;
pub mod ranges;
pub mod raw;
mod registry;
mod segment;
mod session;
mod sync;
pub mod sys;
pub mod threads;

pub use attach::Why;
pub use error::{Error, advice};
pub use inherit::recreates_mappings;
pub use locks::Mode;
pub use mapping::is_scifs_file;
pub use node::{info, is_on_mount};
pub use registry::init;
pub use rustix::io::Errno;
pub use scifs_abi as abi;
pub use scifs_abi::packets;
pub use segment::{Access, Guard, Segment};
pub use sync::{Woken, barrier};
