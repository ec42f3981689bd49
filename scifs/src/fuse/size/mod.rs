//! Changes of file size.
//!
//! A cluster-wide lock per file serializes them (`resize`), so each starts from the size that the previous
//! one left. The data always changes before the size, so no reader sees zeros where data is about to appear.
//! A node that is the only user of a file can get a size delegation, append without the lock, and publish
//! the size later (`state/publisher.rs`).

mod eof;
pub(super) mod extend;
mod resize;
pub(super) mod truncate;
