//! Checkpoints: consistent cuts of the whole file system.

pub mod cut;
pub mod image;
pub mod restore;
pub mod source;
