//! Performs a large read or write without a second copy of all of its data.
//!
//! A program may read or write most of its memory with one call. Such a read is made in steps. A write to a
//! file must not be mixed with those of others, so the kernel gets the program's own memory if it can use
//! that, and steps are the last resort.

use std::mem::offset_of;
use std::path::Path;

use rustix::io::{Errno, Result};
use zerocopy::IntoBytes;

use super::copies::Invocation;
use super::{Buffer, table, transfer};
use crate::cpu::{self, Call};
use crate::memory::paging::{self, STEP_BYTES};
use crate::memory::{self, PROGRAM_END, Stage, budget, image};
use crate::report;

/// The kernel's limit for one read or write.
const TRANSFER_BYTES_MAX: usize = 0x7fff_f000;
/// The major number of /dev/zero and its relatives.
const MEMORY_DEVICES: u32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    ReadFile,
    WriteFile,
    /// The kernel mixes large writes to a pipe or a stream socket anyway. A read returns only what it
    /// buffers.
    WriteStream,
    /// A read with `MSG_WAITALL` returns more.
    ReadStream,
}

impl Kind {
    fn is_of_file(self) -> bool {
        matches!(self, Self::ReadFile | Self::WriteFile)
    }
}

#[derive(Debug)]
pub(crate) struct Bulk {
    call: Call,
    kind: Kind,
    /// The address and the length of each buffer.
    buffers: Vec<[usize; 2]>,
    bytes: usize,
    /// The position in the file, unless the call uses that of the descriptor.
    offset: Option<usize>,
    /// The flags of a call for sockets.
    message_flags: Option<usize>,
}

impl Bulk {
    /// Returns `None` for a transfer that is small or unusual.
    pub(crate) fn of(call: Call) -> Option<Self> {
        let [file, mut address, mut count, fourth, fifth, sixth] = call.arguments;
        let mut message_flags = None;
        let is_write = !matches!(
            call.number,
            libc::SYS_read
                | libc::SYS_pread64
                | libc::SYS_readv
                | libc::SYS_preadv
                | libc::SYS_preadv2
                | libc::SYS_recvfrom
        );
        let (is_vector, offset) = match call.number {
            libc::SYS_read | libc::SYS_write => (false, None),
            libc::SYS_sendto | libc::SYS_recvfrom if fifth == 0 => {
                message_flags = Some(fourth);
                (false, None)
            }
            libc::SYS_sendmsg => {
                message_flags = Some(count);
                let [0, _, vector, pieces, _, 0] = memory::read::<[usize; 6]>(address).ok()? else {
                    return None;
                };
                (address, count) = (vector, pieces);
                (true, None)
            }
            libc::SYS_pread64 | libc::SYS_pwrite64 => (false, Some(fourth)),
            libc::SYS_readv | libc::SYS_writev => (true, None),
            libc::SYS_preadv | libc::SYS_pwritev => (true, Some(fourth)),
            libc::SYS_preadv2 | libc::SYS_pwritev2 if sixth as i32 == 0 => {
                (true, Some(fourth).filter(|it| *it != usize::MAX))
            }
            _ => return None,
        };
        if (is_vector && count > libc::UIO_MAXIOV as usize) || (!is_vector && count <= STEP_BYTES) {
            return None;
        }
        let mut buffers = vec![[address, count]; if is_vector { count } else { 1 }];
        if is_vector {
            memory::read_bytes(address, buffers.as_mut_bytes()).ok()?;
        }
        if buffers.iter().any(|[address, bytes]| address.saturating_add(*bytes) > PROGRAM_END) {
            return None;
        }
        let bytes = buffers.iter().map(|[_, bytes]| bytes).sum::<usize>().min(TRANSFER_BYTES_MAX);
        if bytes <= STEP_BYTES || offset.is_some_and(|offset| offset > isize::MAX as usize - bytes) {
            return None;
        }
        let kind = kind_of(file, is_write)?;
        // Other flags concern the call as a whole.
        let other_flags = message_flags.map(|flags| flags as i32 & !(libc::MSG_NOSIGNAL | libc::MSG_MORE));
        let is_suitable = match (kind, other_flags) {
            (Kind::ReadStream, flags) => flags == Some(libc::MSG_WAITALL),
            (Kind::WriteStream, Some(flags)) => flags == 0,
            (_, flags) => flags.is_none(),
        };
        is_suitable.then_some(Self { call, kind, buffers, bytes, offset, message_flags })
    }

    /// Returns whether the process must not move during the call.
    pub(crate) fn wants_memory_in_place(&self) -> bool {
        self.kind == Kind::WriteFile
    }

    pub(crate) fn perform(&self, buffer: &mut Buffer) -> Result<usize> {
        let mut done = 0;
        if self.kind == Kind::WriteFile && is_memory_plain() {
            cpu::block_signals()?;
            done = match self.write_in_place() {
                // Another thread has made pages disappear meanwhile.
                Ok(bytes) if !is_memory_plain() => bytes,
                Err(Errno::FAULT) if !is_memory_plain() => 0,
                result => return result,
            };
        }
        if self.kind == Kind::WriteFile && done == 0 && budget::has_room_for_copy(self.bytes) {
            return transfer(self.call, buffer);
        }
        if self.kind.is_of_file() {
            // Signals do not interrupt the transfers of files.
            cpu::block_signals().or_else(|errno| if done == 0 { Err(errno) } else { Ok(()) })?;
        }
        if self.kind == Kind::WriteFile && self.is_appending() {
            report::warn(
                "a large write to a file is made in steps, because memory is short; others may append in between",
            );
        }
        self.make_steps(done, buffer)
    }

    fn write_in_place(&self) -> Result<usize> {
        let [file, ..] = self.call.arguments;
        let offset = self.offset.unwrap_or(usize::MAX);
        Call::new(libc::SYS_pwritev2, &[file, self.buffers.as_ptr() as usize, self.buffers.len(), offset])
            .make()
    }

    fn is_appending(&self) -> bool {
        let flags = Call::new(libc::SYS_fcntl, &[self.call.arguments[0], libc::F_GETFL as usize]).make();
        flags.is_ok_and(|flags| flags as i32 & libc::O_APPEND != 0)
    }

    /// Transfers all but the first bytes, up to a step that is short or fails.
    fn make_steps(&self, mut done: usize, buffer: &mut Buffer) -> Result<usize> {
        let mut start = 0;
        for [address, bytes] in self.buffers.iter().copied() {
            let end = self.bytes.min(start + bytes);
            while done < end {
                let step = STEP_BYTES.min(end - done);
                match self.make_step(address + (done - start), step, done, buffer) {
                    Ok(count) if count == step => done += count,
                    Ok(count) => return Ok(done + count),
                    Err(errno) if done == 0 => return Err(errno),
                    Err(_) => return Ok(done),
                }
                paging::review_now();
            }
            start = end;
        }
        Ok(done)
    }

    fn make_step(&self, address: usize, bytes: usize, done: usize, buffer: &mut Buffer) -> Result<usize> {
        let [file, ..] = self.call.arguments;
        let (number, last) = match (self.kind, self.offset) {
            (Kind::ReadStream, _) => (libc::SYS_recvfrom, self.message_flags.unwrap_or(0)),
            _ if let Some(flags) = self.message_flags => (libc::SYS_sendto, flags),
            (Kind::ReadFile, None) => (libc::SYS_read, 0),
            (Kind::ReadFile, Some(offset)) => (libc::SYS_pread64, offset + done),
            (_, None) => (libc::SYS_write, 0),
            (_, Some(offset)) => (libc::SYS_pwrite64, offset + done),
        };
        let call = Call::new(number, &[file, address, bytes, last]);
        if !self.kind.is_of_file() {
            return transfer(call, buffer);
        }
        let parameters = table::describe(&call).expect("the table has these calls");
        Invocation::new(call, Path::new("")).uninterruptibly().make(&parameters, buffer)
    }
}

/// Returns whether the kernel can access all of the program's memory.
fn is_memory_plain() -> bool {
    image::current().is_none() && !paging::is_watched() && Stage::current() < Stage::Moving
}

fn kind_of(file: usize, is_write: bool) -> Option<Kind> {
    let mut status = [0_u64; size_of::<libc::stat>() / size_of::<u64>()];
    Call::new(libc::SYS_fstat, &[file, status.as_mut_ptr() as usize]).make().ok()?;
    let field = |offset: usize| status[offset / size_of::<u64>()];
    let is_file = match field(offset_of!(libc::stat, st_mode)) as u32 & libc::S_IFMT {
        libc::S_IFREG | libc::S_IFBLK => true,
        libc::S_IFCHR if rustix::fs::major(field(offset_of!(libc::stat, st_rdev))) == MEMORY_DEVICES => true,
        libc::S_IFIFO => false,
        libc::S_IFSOCK if is_stream(file) => false,
        _ => return None,
    };
    match (is_file, is_write) {
        (true, false) => Some(Kind::ReadFile),
        (true, true) => Some(Kind::WriteFile),
        (false, true) => Some(Kind::WriteStream),
        (false, false) => Some(Kind::ReadStream),
    }
}

fn is_stream(socket: usize) -> bool {
    let mut kind = 0_i32;
    let mut length = size_of::<i32>() as u32;
    let arguments = [
        socket,
        libc::SOL_SOCKET as usize,
        libc::SO_TYPE as usize,
        &raw mut kind as usize,
        &raw mut length as usize,
    ];
    Call::new(libc::SYS_getsockopt, &arguments).make().is_ok() && kind == libc::SOCK_STREAM
}
