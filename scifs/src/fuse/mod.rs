//! The FUSE file system: serves kernel requests from the namespace, the pager and the lock manager.
//!
//! Files are opened with direct I/O, so read(2) and write(2) bypass the page cache, which backs only
//! mappings. The kernel caches no names or attributes. FUSE workers never wait for another node: a handler
//! either passes its reply to a completion callback or continues on a thread pool.
//!
//! Each module depends only on those listed after it:
//!
//! - `service`: startup, shutdown and changes of incarnation.
//! - `filesystem`, `events`, `vm_host`: entry points for the kernel, the namespace and the fast path.
//! - `revocation`: what processes lose together with a fenced file or a lock.
//! - `ops`: the file system operations.
//! - `size`: truncation and extension, serialized across the cluster.
//! - `state`: the state shared by all requests.
//! - `workarounds`: code that compensates for limitations of the kernel or of `fuser`.
//! - `reply`, `convert`, `session`, `mount`: adapters for `fuser` and mount(2).
//! - `inode_pool`: threads for kernel notifications that may block.
//! - `transfers`: shares the memory for reads and writes among users.
//! - `limits`: the bounds of those two.

mod convert;
mod events;
mod filesystem;
mod inode_pool;
mod limits;
mod mount;
mod ops;
mod reply;
mod revocation;
mod service;
mod session;
mod size;
mod state;
mod transfers;
mod vm_host;
mod workarounds;

pub use mount::{KernelMountOptions, MountError};
pub use service::{FuseConfig, FuseService, FuseStatus};
pub use session::{Session, negotiate};
