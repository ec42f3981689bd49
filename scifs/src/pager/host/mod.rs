//! The traits that the pager needs from the rest of the daemon.

mod kernel_cache;
mod membership;
mod processes;

pub use kernel_cache::{KernelCache, PrefillPages};
pub use membership::{Membership, NodeMember, NodeView};
pub(super) use processes::NoProcesses;
pub use processes::ProcessMappings;
