//! The exported C functions, documented in `scifs.h`.

#![allow(unsafe_code)]
// The safety contracts are in scifs.h.
#![allow(clippy::missing_safety_doc)]

use std::ffi::{c_char, c_int, c_void};
use std::ptr::null_mut;

use scifs_client::{Error, Mode, lazy, raw};

use crate::arguments::{path, timeout};
use crate::errors::{ffi_call, message, return_string};

const WRITE: c_int = 1;
const NOWAIT: c_int = 2;

/// `struct scifs_stats`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct Stats {
    pub node: u32,
    pub nodes: u32,
    pub attached: u32,
    pub reserved: u32,
    pub faults: u64,
    pub faults_remote: u64,
    pub pages_received: u64,
    pub pages_sent: u64,
    pub pages_revoked: u64,
    pub memory_used: u64,
    pub memory_budget: u64,
}

/// `struct scifs_range`.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct Range {
    pub address: *const c_void,
    pub length: usize,
    pub mode: c_int,
}

fn mode(mode: c_int, flags: c_int) -> Result<Mode, Error> {
    match mode & !flags {
        0 => Ok(Mode::Read),
        WRITE => Ok(Mode::Write),
        _ => Err(Error::Mode),
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_map(name: *const c_char, protection: c_int) -> *mut c_void {
    ffi_call(null_mut(), || {
        // SAFETY: the C API requires a NUL-terminated string.
        raw::map(unsafe { path(name) }?, protection).map(|address| address as *mut c_void)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_map_at(
    name: *const c_char,
    protection: c_int,
    address: *mut c_void,
    offset: u64,
    length: usize,
) -> *mut c_void {
    let address = (!address.is_null()).then_some(address as usize);
    let length = (length != 0).then_some(length);
    ffi_call(null_mut(), || {
        // SAFETY: the C API requires a NUL-terminated string.
        let path = unsafe { path(name) }?;
        raw::map_at(path, protection, address, offset, length).map(|address| address as *mut c_void)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_unmap(address: *mut c_void) -> c_int {
    ffi_call(-1, || {
        if crate::heap::is_heap(address) {
            return Err(Error::Argument { what: "this is a heap, which only scifs_heap_close can unmap" });
        }
        // SAFETY: the C API forbids using the mapping after this call.
        unsafe { raw::unmap(address as usize) }.map(|()| 0)
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_size(address: *const c_void) -> usize {
    ffi_call(0, || raw::size(address as usize))
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_how(address: *const c_void) -> *const c_char {
    ffi_call(std::ptr::null(), || {
        Ok(match raw::by_kernel(address as usize)? {
            None => return_string("userfaultfd"),
            Some(why) => return_string(&format!("the kernel, since {why}")),
        })
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_lock(address: *const c_void, length: usize, how: c_int) -> c_int {
    ffi_call(-1, || raw::lock(address as usize, length, mode(how, NOWAIT)?, how & NOWAIT == 0).map(|()| 0))
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_unlock(address: *const c_void, length: usize, how: c_int) -> c_int {
    ffi_call(-1, || raw::unlock(address as usize, length, mode(how, NOWAIT)?).map(|()| 0))
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_acquire() {
    raw::acquire();
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_release() -> c_int {
    ffi_call(-1, || lazy::release().map(|()| 0))
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_make_strict(address: *const c_void, length: usize) -> c_int {
    ffi_call(-1, || raw::make_strict(address as usize, length).map(|()| 0))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_barrier(name: *const c_char, parties: u32) -> c_int {
    // SAFETY: both functions have the same contract.
    unsafe { scifs_barrier_timed(name, parties, -1) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_barrier_timed(name: *const c_char, parties: u32, timeout_ns: i64) -> c_int {
    ffi_call(-1, || {
        // SAFETY: the C API requires a NUL-terminated string.
        let name = unsafe { path(name) }?.to_str().ok_or(Error::BarrierName)?;
        scifs_client::barrier(name, parties, timeout(timeout_ns)).map(c_int::from)
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_wait(address: *const c_void, expected: u64, width: usize, timeout_ns: i64) -> c_int {
    ffi_call(-1, || raw::wait(address as usize, expected, width, timeout(timeout_ns)).map(|()| 0))
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_notify(address: *const c_void, count: u32) -> c_int {
    ffi_call(-1, || {
        raw::notify(address as usize, count).map(|woken| c_int::try_from(woken).unwrap_or(c_int::MAX))
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_prefetch(address: *const c_void, length: usize, how: c_int) -> c_int {
    ffi_call(-1, || raw::prefetch(address as usize, length, mode(how, 0)?).map(|()| 0))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_prefetchv(ranges: *const Range, count: usize) -> c_int {
    ffi_call(-1, || {
        if ranges.is_null() && count > 0 {
            return Err(Error::Argument { what: "ranges is a null pointer" });
        }
        let decode = |index| {
            // SAFETY: the C API requires an array of `count` ranges.
            let range = unsafe { ranges.add(index).read() };
            Ok((range.address as usize, range.length, mode(range.mode, 0)?))
        };
        raw::prefetch_vectored(&(0..count).map(decode).collect::<Result<Vec<_>, Error>>()?).map(|()| 0)
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn scifs_stats(stats: *mut Stats) -> c_int {
    ffi_call(-1, || {
        if stats.is_null() {
            return Err(Error::Argument { what: "stats is a null pointer" });
        }
        let info = scifs_client::info()?;
        let snapshot = Stats {
            node: info.node,
            nodes: info.nodes,
            attached: info.attached,
            reserved: 0,
            faults: info.faults,
            faults_remote: info.faults_remote,
            pages_received: info.pages_received,
            pages_sent: info.pages_sent,
            pages_revoked: info.pages_revoked,
            memory_used: info.memory_used,
            memory_budget: info.memory_budget,
        };
        // SAFETY: the C API requires a pointer to a writable `struct scifs_stats`.
        unsafe { stats.write(snapshot) };
        Ok(0)
    })
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_node_id() -> c_int {
    ffi_call(-1, || Ok(c_int::try_from(scifs_client::info()?.node).unwrap_or(c_int::MAX)))
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_node_count() -> c_int {
    ffi_call(-1, || Ok(c_int::try_from(scifs_client::info()?.nodes).unwrap_or(c_int::MAX)))
}

#[unsafe(no_mangle)]
pub extern "C" fn scifs_strerror(error: c_int) -> *const c_char {
    message(error)
}

/// Interposes msync(2). On the fast path the kernel sees only a memfd and would do nothing.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn msync(address: *mut c_void, length: usize, flags: c_int) -> c_int {
    // SAFETY: the kernel validates the range, and does not change its contents.
    if unsafe { nix::libc::syscall(nix::libc::SYS_msync, address, length, flags) } != 0 {
        return -1;
    }
    let start = address as usize;
    let released = lazy::msync(start, start.saturating_add(length), flags);
    released.inspect_err(|errno| nix::errno::Errno::set_raw(errno.raw_os_error())).map_or(-1, |()| 0)
}
