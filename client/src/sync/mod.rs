//! Synchronization through mapped files.
//!
//! - [`lazy`]: releases and pins, which all of the following need in a lazily consistent file.
//! - [`futex`], [`barrier`], [`range_lock`]: services of the daemon.
//! - [`context`], [`objects`]: the [`primitives`](crate::primitives), bound to the daemon and to the calling
//!   thread.

pub(crate) mod barrier;
pub(crate) mod context;
pub(crate) mod futex;
pub mod lazy;
mod objects;
pub(crate) mod range_lock;
