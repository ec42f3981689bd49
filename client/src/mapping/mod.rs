//! Creates mappings of SciFS files, and finds the file behind an address.
//!
//! This layer owns no mutex. Callers pass in the state that [`crate::process`] protects across fork(2). Each
//! module uses only those that are listed before it:
//!
//! - [`pinned`], [`table`]: the lock-free table of all mappings.
//! - [`control`]: requests that name a mapped file by its key.
//! - [`permit`], [`session`], [`inherit`], [`reentry`], [`fast_path`]: the attach protocol.
//! - [`report`]: the messages about the path that a mapping takes.
//! - [`open`]: the mappings that the library creates itself, and for which it keeps the file open.

pub(crate) mod control;
pub(crate) mod fast_path;
pub(crate) mod inherit;
pub(crate) mod open;
pub(crate) mod permit;
pub(crate) mod pinned;
pub(crate) mod reentry;
pub(crate) mod report;
pub(crate) mod session;
pub(crate) mod table;
