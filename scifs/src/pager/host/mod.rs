//! The traits that the pager needs from the rest of the daemon.

mod kernel_cache;
mod processes;

pub use kernel_cache::{KernelCache, PrefillGrant, PrefillPages};
pub(crate) use processes::NoProcesses;
pub use processes::ProcessMappings;
