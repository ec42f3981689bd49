//! Checkpoints: consistent cuts of the whole file system.

pub mod image;
pub mod source;
