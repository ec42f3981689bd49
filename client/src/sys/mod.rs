//! System call wrappers, and descriptors that survive in an arbitrary program.

mod cancel;
mod descriptor;
mod exit;
mod fork;
mod helper;
pub(crate) mod ioctl;
mod lock;
mod memory;
mod mountinfo;
mod record_lock;
mod signals;
mod userfault;

pub use cancel::without_cancellation;
pub use descriptor::duplicate_at_high_number;
pub(crate) use descriptor::{Descriptor, Identity, move_to_high_number};
pub(crate) use exit::on_successful_exit;
pub use fork::is_vfork_child;
pub(crate) use fork::{at_fork, close_inherited, record_pid};
pub(crate) use helper::{has_lease, with_own_descriptors};
pub(crate) use lock::Lock;
pub(crate) use memory::{Range, dont_fork, page_bytes, protect, unmap};
pub use memory::{Request, map, relocate};
pub(crate) use mountinfo::find_mount;
pub use record_lock::{Kind, set_lock};
pub(crate) use signals::without_signals;
pub(crate) use userfault::userfault;
pub use userfault::{USER_MODE_ONLY_VARIABLE, allow_user_mode_only, allows_user_mode_only};

/// The environment variable that only the [runtime](crate::runtime) of `scifs exec` has.
pub(crate) const TARGET_VARIABLE: &str = "SCIFS_RUNTIME_TARGET";

fn from_nix(errno: nix::errno::Errno) -> rustix::io::Errno {
    match errno {
        nix::errno::Errno::UnknownErrno => rustix::io::Errno::IO,
        errno => rustix::io::Errno::from_raw_os_error(errno as i32),
    }
}
