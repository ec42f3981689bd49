//! The FUSE file system: serves the kernel's requests with the services of a node that has a mount.
//!
//! The page cache backs only mappings; read(2) and write(2) use direct I/O. The node answers for names
//! and attributes itself while it has leases on them. FUSE workers never wait for another node: a handler
//! either passes its reply to a completion callback or continues on a thread pool.
//!
//! Each module depends only on those listed after it:
//!
//! - `service`: [`FuseService`], the front end that the node's [`crate::services`] report their events to.
//! - `filesystem`: the entry point for the kernel's requests.
//! - `kernel_updates`: tells the kernel about changes of the namespace.
//! - `revocation`: what processes lose together with a fenced file or a lock.
//! - `ops`: the file system operations.
//! - `size`: truncation and extension, serialized across the cluster.
//! - `state`: the state shared by all requests.
//! - [`inodes`]: what the kernel believes about the size and the permissions of each inode.
//! - [`cache`]: leases names and attributes, and keeps the attributes in the kernel coherent.
//! - `watch`: reports changes of the namespace to the processes that have asked for them.
//! - `processes`: the credentials, the ancestors and the descriptors of a process.
//! - `workarounds`: code that compensates for limitations of the kernel or of `fuser`.
//! - `reply`, `convert`, `session`, `mount`: adapters for `fuser` and mount(2).
//! - `inode_pool`: threads for kernel notifications that may block.
//! - `transfers`: shares the memory for reads and writes among users.
//! - `limits`: the bounds of the pools and the transfers.

/// Returns whether the simulator has injected this bug into an engine.
macro_rules! mutated {
    ($engine:expr, $mutation:ident) => {{
        #[cfg(feature = "mutations")]
        let is_mutated = $engine.mutation == Some(super::Mutation::$mutation);
        #[cfg(not(feature = "mutations"))]
        let is_mutated = false;
        is_mutated
    }};
}

pub mod cache;
mod convert;
mod filesystem;
mod inode_pool;
pub mod inodes;
mod kernel_updates;
mod limits;
mod mount;
mod ops;
mod processes;
mod reply;
mod revocation;
mod service;
mod session;
mod size;
mod state;
mod transfers;
mod watch;
mod workarounds;

pub use mount::{KernelMountOptions, MountError};
pub(crate) use processes::state_of;
pub use service::FuseService;
pub use session::{Session, negotiate};
pub use state::{FuseConfig, FuseError};
