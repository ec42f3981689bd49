//! Passes the program's system calls to the kernel.
//!
//! An ordinary user's kernel cannot fetch a page from another node, and would fail with `EFAULT`, possibly
//! after the call has had its effect. It therefore gets private copies of all buffers.

mod copies;
mod table;
mod transfer;

use std::path::Path;

pub(crate) use copies::Copies;
use rustix::io::{Errno, Result};
pub(crate) use transfer::{Buffer, is_transfer, transfer};

use crate::cpu::Call;
use crate::{memory, report};

/// This exceeds any datagram.
const SOCKET_BYTES_MAX: usize = 1 << 20;

/// Makes a call that needs nothing but copies. `executable` replaces the path `/proc/self/exe`.
pub(crate) fn pass_on(mut original: Call, mask: u64, executable: &Path) -> Result<usize> {
    // A loop that passes all that remains of a large buffer would otherwise copy it again and again.
    if original.arguments[2] > SOCKET_BYTES_MAX && may_be_short(&original) {
        original.arguments[2] = SOCKET_BYTES_MAX;
    }
    let parameters = table::parameters(&original);
    let mut copies = Copies::default();
    let mut call = original;
    for (argument, parameter) in call.arguments.iter_mut().zip(parameters) {
        *argument = copies.substitute(*argument, *parameter, &original, executable)?;
    }
    let result = call.make_interruptibly(mask);
    let may_have_other_buffers =
        parameters.is_empty() || matches!(call.number, libc::SYS_ioctl | libc::SYS_prctl);
    if copies.have_overflowed() || (result == Err(Errno::FAULT) && may_have_other_buffers) {
        const PROBLEM: &str = "cannot use shared memory; make it in a separate program";
        match call.number {
            libc::SYS_ioctl => {
                report::fail(format_args!("the call of ioctl {:#x} {PROBLEM}", call.arguments[1] as u32))
            }
            number => report::fail(format_args!("system call {number} {PROBLEM}")),
        }
    }
    copies.write_back()?;
    result
}

fn may_be_short(call: &Call) -> bool {
    let [socket, _, _, flags, ..] = call.arguments;
    let status = || Call::new(libc::SYS_fcntl, &[socket, libc::F_GETFL as usize]).make().unwrap_or(0);
    match call.number {
        libc::SYS_recvfrom => flags as i32 & libc::MSG_WAITALL == 0,
        libc::SYS_sendto => flags as i32 & libc::MSG_DONTWAIT != 0 || status() as i32 & libc::O_NONBLOCK != 0,
        _ => false,
    }
}

/// Calls futex(2), which needs the real address. It has no effect if it fails with `EFAULT`.
pub(crate) fn futex(mut call: Call, mask: u64) -> Result<usize> {
    let [word, operation, _, timeout, second_word, _] = call.arguments;
    let command = operation as i32 & libc::FUTEX_CMD_MASK;
    // The kernel identifies other futexes by their page, which comes and goes.
    if memory::is_shared(word) {
        call.arguments[1] |= libc::FUTEX_PRIVATE_FLAG as usize;
    }
    let is_wait = matches!(command, libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET);
    let has_timeout = is_wait
        || matches!(command, libc::FUTEX_LOCK_PI | libc::FUTEX_LOCK_PI2 | libc::FUTEX_WAIT_REQUEUE_PI);
    let timeout: Option<[u64; 2]> = if has_timeout { memory::read_optional(timeout)? } else { None };
    if let Some(timeout) = &timeout {
        call.arguments[3] = timeout.as_ptr() as usize;
    }
    loop {
        match call.make_interruptibly(mask) {
            Err(Errno::FAULT) if memory::is_shared(word) => {}
            result => return result,
        }
        if is_wait {
            memory::read::<u32>(word)?;
        } else {
            memory::claim_word(word)?;
        }
        if matches!(command, libc::FUTEX_WAKE_OP | libc::FUTEX_WAIT_REQUEUE_PI | libc::FUTEX_CMP_REQUEUE_PI) {
            memory::claim_word(second_word)?;
        }
    }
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
