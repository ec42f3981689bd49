//! The file system operations.
//!
//! A public function that takes a reply runs on a FUSE worker and must not block. One that returns a `Result`
//! may block, and is called on a pool thread.

pub(super) mod attr;
pub(super) mod control;
pub(super) mod dir;
pub(super) mod fill;
mod futex;
mod gateway;
pub(super) mod io;
pub(super) mod ioctl;
pub(super) mod lazy;
mod locate;
pub(super) mod lock;
pub(super) mod lookup;
pub(super) mod messages;
pub(super) mod open;
pub(super) mod own;
mod prefetch;
pub(super) mod setgid;
pub(super) mod sparse;
mod watch;
pub(super) mod xattr;
