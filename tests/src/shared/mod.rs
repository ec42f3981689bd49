//! Utilities for multi-process tests of mounts: shared mappings, worker processes, timing and reporting.

pub mod clock;
pub mod map_mode;
pub mod mapped;
pub mod subprocess;
pub mod summary;
pub mod syscalls;
pub mod watchdog;
