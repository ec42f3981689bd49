//! Fast-path mappings of files that the application has opened, for the preload library's mmap(2).

use std::os::fd::BorrowedFd;

pub use crate::error::Why;
use crate::mapping::fast_path;
pub use crate::mapping::fast_path::{FastMapping, Forks};
pub use crate::mapping::report::{Report, VERBOSE_VARIABLE};
use crate::process;
use crate::sys::Request;

/// Creates a fast-path mapping with the semantics of mmap(2) and MAP_SHARED. On failure nothing new is
/// mapped, but a mapping that MAP_FIXED would have replaced may be gone.
///
/// # Safety
/// With `MAP_FIXED`, the target range must not be in use.
#[allow(unsafe_code)]
pub unsafe fn map(file: BorrowedFd<'_>, request: &Request, forks: Forks) -> Result<FastMapping, Why> {
    // SAFETY: guaranteed by the caller.
    unsafe { fast_path::map(&process::current().sessions, file, request, forks) }
}
