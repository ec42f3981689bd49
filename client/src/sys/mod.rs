//! System call wrappers.

mod cancel;
mod exit;
mod fork;
pub(crate) mod ioctl;
mod memory;
mod record_lock;
mod userfault;

pub use cancel::without_cancellation;
pub(crate) use exit::on_successful_exit;
pub(crate) use fork::{AtFork, close_inherited, set_handlers};
pub use fork::{init, is_vfork_child};
pub(crate) use memory::{Range, dont_fork, protect, unmap};
pub use memory::{Request, map};
pub(crate) use record_lock::{Kind, set_lock};
pub use userfault::{USER_MODE_ONLY_VARIABLE, allow_user_mode_only};
pub(crate) use userfault::{allows_user_mode_only, userfault};

fn from_nix(errno: nix::errno::Errno) -> rustix::io::Errno {
    match errno {
        nix::errno::Errno::UnknownErrno => rustix::io::Errno::IO,
        errno => rustix::io::Errno::from_raw_os_error(errno as i32),
    }
}
