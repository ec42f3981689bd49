//! Changes of file size.
//!
//! A cluster-wide lock per file serializes them (`resize`), so each starts from the size that the previous
//! one left. Data is written before the size grows, and zeroed after it has shrunk, so that readers do not
//! see zeros in its place.
//!
//! A node that is the only user of a file can get a size delegation, append without the lock, and publish
//! the size later (`state/publisher.rs`).

mod eof;
pub(super) mod extend;
mod resize;
pub(super) mod truncate;
