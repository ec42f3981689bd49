//! Passes the program's system calls to the kernel.
//!
//! An ordinary user's kernel cannot fetch a page from another node, and would fail with `EFAULT`, possibly
//! after the call has had its effect. It therefore gets private copies of all buffers. The tables say where
//! those are, and a call that they do not describe is not made.

mod bulk;
mod commands;
mod copies;
mod ioctl;
mod mirror;
mod pace;
mod parameter;
mod rehearsal;
mod table;

use std::path::Path;

pub(crate) use bulk::Bulk;
pub(crate) use copies::Copies;
use copies::Invocation;
pub(crate) use mirror::Buffer;
use parameter::Unsupported;
pub(crate) use rehearsal::rehearse;
use rustix::io::{Errno, Result};

use crate::cpu::Call;
use crate::{memory, report};

/// Makes a call that needs nothing but copies. `executable` replaces the path `/proc/self/exe`.
pub(crate) fn pass_on(call: Call, executable: &Path) -> Result<usize> {
    make(call, executable, &mut Buffer::default())
}

/// Recognizes read(2), write(2), send(2) and their relatives.
pub(crate) fn is_transfer(call: &Call) -> bool {
    const READS: [i64; 5] =
        [libc::SYS_read, libc::SYS_pread64, libc::SYS_readv, libc::SYS_preadv, libc::SYS_preadv2];
    const WRITES: [i64; 5] =
        [libc::SYS_write, libc::SYS_pwrite64, libc::SYS_writev, libc::SYS_pwritev, libc::SYS_pwritev2];
    const OF_SOCKETS: [i64; 3] = [libc::SYS_sendto, libc::SYS_sendmsg, libc::SYS_recvfrom];
    READS.contains(&call.number) || WRITES.contains(&call.number) || OF_SOCKETS.contains(&call.number)
}

/// Makes one of those calls. They are frequent and their data is large, so they reuse a buffer.
pub(crate) fn transfer(call: Call, buffer: &mut Buffer) -> Result<usize> {
    debug_assert!(is_transfer(&call));
    make(call, Path::new(""), buffer)
}

fn make(call: Call, executable: &Path, buffer: &mut Buffer) -> Result<usize> {
    match table::describe(&call) {
        Ok(parameters) => Invocation::new(call, executable).make(&parameters, buffer),
        Err(Unsupported { name, errno }) => {
            report::warn(&format!(
                "{name} is not supported, and fails with \"{errno}\"; if the program needs it, make the call \
                 in a separate program"
            ));
            Err(errno)
        }
    }
}

/// Returns the signal mask that the program wants for the duration of a call, if it has given one.
pub(crate) fn temporary_mask(call: &Call) -> Option<u64> {
    let address = match call.number {
        libc::SYS_rt_sigsuspend => call.arguments[0],
        libc::SYS_ppoll => call.arguments[3],
        libc::SYS_epoll_pwait | libc::SYS_epoll_pwait2 => call.arguments[4],
        libc::SYS_pselect6 => memory::read_optional(call.arguments[5]).ok()??,
        _ => return None,
    };
    memory::read_optional(address).ok()?
}

/// Calls close_range(2) for the parts between this process's own descriptors.
pub(crate) fn close_range(first: u32, last: u32, flags: usize) -> Result<usize> {
    let close = |first: u32, last: u32| {
        Call::new(libc::SYS_close_range, &[first as usize, last as usize, flags]).make()
    };
    if first > last {
        return Err(Errno::INVAL);
    }
    let mut next = first;
    for own in report::own_descriptors()
        .into_iter()
        .map(i32::cast_unsigned)
        .filter(|own| (first..=last).contains(own))
    {
        if next < own {
            close(next, own - 1)?;
        }
        next = own + 1;
    }
    if next <= last { close(next, last) } else { Ok(0) }
}
