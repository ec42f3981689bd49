//! The system calls that change the program's mappings.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_void};
use std::io;

use rustix::io::{Errno, Result};
use scifs_spread_abi::PAGE_BYTES;

use crate::cpu::Call;
use crate::memory::WRITABLE;
use crate::space::Mapping;

/// The program's heap begins this far above that of this executable, whose address is random.
const BREAK_DISTANCE: usize = 1 << 40;

unsafe extern "C" {
    fn pkey_mprotect(address: *mut c_void, bytes: usize, protection: c_int, key: c_int) -> c_int;
}

/// The dynamic loader goes on without a library that it cannot preload.
pub(super) fn is_library_loaded() -> bool {
    // SAFETY: the name ends with a NUL.
    !unsafe { libc::dlsym(libc::RTLD_DEFAULT, c"scifs_preload_ranges_v3".as_ptr()) }.is_null()
}

/// Performs a system call through its function in libc, if the preload library interposes that for the sake of
/// the fast path.
pub(super) fn perform(call: Call) -> Option<Result<usize>> {
    let start = call.arguments[0] as *mut c_void;
    // SAFETY: the program has asked for these calls, and could make them itself. It answers for their arguments.
    let result = unsafe {
        match (call.number, call.arguments) {
            (libc::SYS_mmap, [_, bytes, protection, flags, file, offset]) => {
                libc::mmap(start, bytes, protection as i32, flags as i32, file as i32, offset as i64) as isize
            }
            (libc::SYS_munmap, [_, bytes, ..]) => libc::munmap(start, bytes) as isize,
            (libc::SYS_mremap, [_, bytes, new_bytes, flags, target, _]) => {
                libc::mremap(start, bytes, new_bytes, flags as i32, target) as isize
            }
            (libc::SYS_msync, [_, bytes, flags, ..]) => libc::msync(start, bytes, flags as i32) as isize,
            (libc::SYS_madvise, [_, bytes, advice, ..]) => {
                libc::madvise(start, bytes, advice as i32) as isize
            }
            (libc::SYS_mprotect, [_, bytes, protection, ..]) => {
                libc::mprotect(start, bytes, protection as i32) as isize
            }
            (libc::SYS_pkey_mprotect, [_, bytes, protection, key, ..]) => {
                pkey_mprotect(start, bytes, protection as i32, key as i32) as isize
            }
            (libc::SYS_remap_file_pages, [_, bytes, protection, page, flags, _]) => {
                libc::remap_file_pages(start, bytes, protection as i32, page, flags as i32) as isize
            }
            _ => return None,
        }
    };
    let errno = || Errno::from_io_error(&io::Error::last_os_error()).unwrap_or(Errno::IO);
    Some(usize::try_from(result).map_err(|_| errno()))
}

/// The program's brk(2). The kernel's belongs to this executable's malloc.
#[derive(Debug)]
pub(super) struct Break {
    start: usize,
    current: usize,
}

impl Break {
    pub(super) fn new() -> Self {
        let own = Call::new(libc::SYS_brk, &[]).make().unwrap_or(0);
        let start = own.next_multiple_of(PAGE_BYTES) + BREAK_DISTANCE;
        Self { start, current: start }
    }

    /// Returns the new break, or the old one after a failure.
    pub(super) fn set(&mut self, wanted: usize) -> usize {
        let old_end = self.current.next_multiple_of(PAGE_BYTES);
        let Some(new_end) = wanted.checked_next_multiple_of(PAGE_BYTES).filter(|_| wanted >= self.start)
        else {
            return self.current;
        };
        let result = match new_end.cmp(&old_end) {
            std::cmp::Ordering::Equal => Ok(0),
            std::cmp::Ordering::Less => Call::new(libc::SYS_munmap, &[new_end, old_end - new_end]).make(),
            std::cmp::Ordering::Greater => {
                let added = Mapping::anonymous(new_end - old_end, WRITABLE);
                Mapping { address: old_end, flags: added.flags | libc::MAP_FIXED_NOREPLACE, ..added }
                    .call()
                    .make()
            }
        };
        if result.is_ok() {
            self.current = wanted;
        }
        self.current
    }
}
