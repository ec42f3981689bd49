//! read(2), write(2) and their relatives. Their buffers may exceed the machine's memory, so they go in steps.

use rustix::io::{Errno, Result};
use scifs_omp_abi::PAGE_BYTES;
use zerocopy::{FromBytes, IntoBytes};

use crate::cpu::Call;
use crate::memory;

const READS: [i64; 5] =
    [libc::SYS_read, libc::SYS_pread64, libc::SYS_readv, libc::SYS_preadv, libc::SYS_preadv2];
const WRITES: [i64; 5] =
    [libc::SYS_write, libc::SYS_pwrite64, libc::SYS_writev, libc::SYS_pwritev, libc::SYS_pwritev2];
/// A write of up to this size remains one system call, and so stays atomic.
const STEP_BYTES: usize = 4 << 20;
/// The kernel's limit for one call.
const TRANSFER_BYTES_MAX: usize = 0x7fff_f000;
/// The offset that stands for the file's position.
const CURRENT: usize = usize::MAX;

/// Private memory that is aligned for `O_DIRECT`.
#[derive(Debug, Default)]
pub(crate) struct Buffer(Vec<u8>);

impl Buffer {
    pub(crate) fn step(&mut self, wanted: usize) -> &mut [u8] {
        let bytes = wanted.min(STEP_BYTES);
        if self.0.len() < bytes + PAGE_BYTES {
            self.0 = vec![0; bytes + PAGE_BYTES];
        }
        let start = self.0.as_ptr().align_offset(PAGE_BYTES);
        &mut self.0[start..start + bytes]
    }
}

/// A `struct iovec`.
#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes)]
#[repr(C)]
struct Piece {
    address: usize,
    bytes: usize,
}

struct Transfer {
    is_write: bool,
    file: usize,
    pieces: Vec<Piece>,
    offset: usize,
    flags: usize,
    mask: u64,
}

pub(crate) fn is_transfer(call: &Call) -> bool {
    READS.contains(&call.number) || WRITES.contains(&call.number)
}

pub(crate) fn transfer(call: Call, mask: u64, buffer: &mut Buffer) -> Result<usize> {
    let transfer = Transfer::decode(call, mask)?;
    let total =
        transfer.pieces.iter().fold(0, |sum, piece| piece.bytes.saturating_add(sum)).min(TRANSFER_BYTES_MAX);
    let mut done = 0;
    loop {
        let step = buffer.step(total - done);
        let moved = match transfer.step(done, step) {
            Err(_) if done > 0 => return Ok(done),
            result => result?,
        };
        done += moved;
        // A further read from a pipe or a socket could block, although the program has data to work on.
        if done == total || moved < step.len() || !(transfer.is_write || transfer.is_seekable()) {
            return Ok(done);
        }
    }
}

impl Transfer {
    fn decode(call: Call, mask: u64) -> Result<Self> {
        let [file, address, count, offset, _, flags] = call.arguments;
        let is_write = WRITES.contains(&call.number);
        let pieces = vec![Piece { address, bytes: count }];
        let mut transfer = Self { is_write, file, pieces, offset, flags: 0, mask };
        match call.number {
            libc::SYS_read | libc::SYS_write | libc::SYS_readv | libc::SYS_writev => {
                transfer.offset = CURRENT
            }
            libc::SYS_preadv2 | libc::SYS_pwritev2 => transfer.flags = flags,
            _ if offset == CURRENT => return Err(Errno::INVAL),
            _ => {}
        }
        if !matches!(call.number, libc::SYS_read | libc::SYS_write | libc::SYS_pread64 | libc::SYS_pwrite64) {
            let count = count as u32;
            if count > libc::UIO_MAXIOV as u32 {
                return Err(Errno::INVAL);
            }
            transfer.pieces = vec![Piece::default(); count as usize];
            memory::read_bytes(address, transfer.pieces.as_mut_bytes())?;
        }
        Ok(transfer)
    }

    fn step(&self, done: usize, bytes: &mut [u8]) -> Result<usize> {
        if self.is_write {
            self.copy(done, bytes)?;
        }
        let piece = Piece { address: bytes.as_mut_ptr() as usize, bytes: bytes.len() };
        let call = if self.offset == CURRENT && self.flags == 0 {
            let number = if self.is_write { libc::SYS_write } else { libc::SYS_read };
            Call::new(number, &[self.file, piece.address, piece.bytes])
        } else {
            let number = if self.is_write { libc::SYS_pwritev2 } else { libc::SYS_preadv2 };
            Call::new(
                number,
                &[self.file, &raw const piece as usize, 1, self.offset.saturating_add(done), 0, self.flags],
            )
        };
        // A signal does not shorten a transfer with a regular file.
        let moved =
            if done > 0 && self.is_seekable() { call.make()? } else { call.make_interruptibly(self.mask)? };
        if !self.is_write {
            self.copy(done, &mut bytes[..moved])?;
        }
        Ok(moved)
    }

    /// Copies between the buffer and the pieces, whose first `skipped` bytes are done.
    fn copy(&self, mut skipped: usize, mut bytes: &mut [u8]) -> Result<()> {
        for piece in &self.pieces {
            let start = skipped.min(piece.bytes);
            skipped -= start;
            let (part, rest) = bytes.split_at_mut(bytes.len().min(piece.bytes - start));
            if self.is_write {
                memory::read_bytes(piece.address + start, part)?;
            } else {
                memory::write(piece.address + start, part)?;
            }
            bytes = rest;
        }
        Ok(())
    }

    fn is_seekable(&self) -> bool {
        Call::new(libc::SYS_lseek, &[self.file, 0, libc::SEEK_CUR as usize]).make().is_ok()
    }
}
