//! Reads files into shared mappings through a private *bounce buffer*.
//!
//! For direct I/O, which includes every read from a SciFS file, the kernel pins the pages of the destination
//! and fills them later, without the page tables. If another node takes such a page meanwhile, the data lands
//! in a frame that no longer belongs to the file. Its readahead can do that even if it never touches the
//! page. The daemon cannot wait for the pin, because nothing reports it. An ordinary store faults the page in
//! again.
//!
//! glibc's own calls of read(2) cannot be interposed, so fread(3) is replaced too. libstdc++ and libgfortran
//! call the functions of this module.

use std::ffi::{c_int, c_void};
use std::os::fd::BorrowedFd;
use std::{ptr, slice};

use libc::{FILE, iovec, off_t};
use rustix::fs::{AtFlags, FileType, StatxFlags, statx};
use rustix::io::Errno;
use scifs_client::ranges;
use scifs_client::sys::without_cancellation;

use crate::interpose::interpose;
use crate::pthread::pthread_testcancel;
use crate::{check, keeping_errno, setting_errno};

/// The size of a bounce buffer. A longer read takes several system calls.
const BOUNCE_BYTES_MAX: usize = 16 << 20;

/// `_IO_ERR_SEEN`, which ferror(3) tests in the first field of a `FILE`. Macros have made it part of the ABI.
const STREAM_ERROR: c_int = 0x20;

unsafe extern "C" {
    fn __fbufsize(stream: *mut FILE) -> usize;
    fn flockfile(stream: *mut FILE);
    fn funlockfile(stream: *mut FILE);
}

interpose! {
    fn read(fd: c_int, buffer: *mut c_void, bytes: usize) -> isize {
        let read_piece = |piece: &iovec, _| read::glibc(fd, piece.iov_base, piece.iov_len);
        // SAFETY: the caller provides the buffer.
        unsafe { bounce(fd, &[span(buffer, bytes)], read_piece) }
            .unwrap_or_else(|| read::glibc(fd, buffer, bytes))
    }

    fn pread(fd: c_int, buffer: *mut c_void, bytes: usize, offset: off_t) -> isize {
        let read_piece =
            |piece: &iovec, done| pread::glibc(fd, piece.iov_base, piece.iov_len, advance(offset, done));
        // SAFETY: the caller provides the buffer.
        unsafe { bounce(fd, &[span(buffer, bytes)], read_piece) }
            .unwrap_or_else(|| pread::glibc(fd, buffer, bytes, offset))
    }

    fn readv(fd: c_int, vector: *const iovec, count: c_int) -> isize {
        // SAFETY: the caller provides the vector and its buffers.
        unsafe { bounce(fd, buffers_of(vector, count), |piece, _| readv::glibc(fd, piece, 1)) }
            .unwrap_or_else(|| readv::glibc(fd, vector, count))
    }

    fn preadv(fd: c_int, vector: *const iovec, count: c_int, offset: off_t) -> isize {
        let read_piece = |piece: &iovec, done| preadv::glibc(fd, piece, 1, advance(offset, done));
        // SAFETY: the caller provides the vector and its buffers.
        unsafe { bounce(fd, buffers_of(vector, count), read_piece) }
            .unwrap_or_else(|| preadv::glibc(fd, vector, count, offset))
    }

    fn preadv2(fd: c_int, vector: *const iovec, count: c_int, offset: off_t, flags: c_int) -> isize {
        let read_piece = |piece: &iovec, done| preadv2::glibc(fd, piece, 1, advance(offset, done), flags);
        // SAFETY: the caller provides the vector and its buffers.
        unsafe { bounce(fd, buffers_of(vector, count), read_piece) }
            .unwrap_or_else(|| preadv2::glibc(fd, vector, count, offset, flags))
    }

    fn fread_unlocked(buffer: *mut c_void, size: usize, count: usize, stream: *mut FILE) -> usize {
        // SAFETY: the caller provides the buffer and the stream, which no other thread is using.
        unsafe {
            match pinnable_items(buffer, size, count, stream) {
                Some(items) => read_stream(items, stream) / size,
                None => fread_unlocked::glibc(buffer, size, count, stream),
            }
        }
    }

    fn fread(buffer: *mut c_void, size: usize, count: usize, stream: *mut FILE) -> usize {
        // SAFETY: the caller provides the buffer and the stream, which is locked while it is read.
        unsafe {
            let Some(items) = pinnable_items(buffer, size, count, stream) else {
                return fread::glibc(buffer, size, count, stream);
            };
            flockfile(stream);
            let bytes = read_stream(items, stream);
            funlockfile(stream);
            bytes / size
        }
    }
}

/// Defines the names that programs get with `_FILE_OFFSET_BITS=64`. `off_t` has 64 bits in any case.
macro_rules! aliases {
    ($(fn $alias:ident($($argument:ident: $type:ty),*) = $name:ident;)*) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C-unwind" fn $alias($($argument: $type),*) -> isize {
            // SAFETY: both functions have the same contract.
            unsafe { $name($($argument),*) }
        }
    )*};
}

aliases! {
    fn pread64(fd: c_int, buffer: *mut c_void, bytes: usize, offset: off_t) = pread;
    fn preadv64(fd: c_int, vector: *const iovec, count: c_int, offset: off_t) = preadv;
    fn preadv64v2(fd: c_int, vector: *const iovec, count: c_int, offset: off_t, flags: c_int) = preadv2;
    fn __pread64_chk(fd: c_int, buffer: *mut c_void, bytes: usize, offset: off_t, room: usize) = __pread_chk;
}

// Programs get these with `_FORTIFY_SOURCE`. If the buffer lacks room, glibc's version ends the process.
interpose! {
    fn __read_chk(fd: c_int, buffer: *mut c_void, bytes: usize, room: usize) -> isize {
        if bytes > room {
            return __read_chk::glibc(fd, buffer, bytes, room);
        }
        // SAFETY: the caller provides the buffer.
        unsafe { read(fd, buffer, bytes) }
    }

    fn __pread_chk(fd: c_int, buffer: *mut c_void, bytes: usize, offset: off_t, room: usize) -> isize {
        if bytes > room {
            return __pread_chk::glibc(fd, buffer, bytes, offset, room);
        }
        // SAFETY: the caller provides the buffer.
        unsafe { pread(fd, buffer, bytes, offset) }
    }

    fn __fread_chk(buffer: *mut c_void, room: usize, size: usize, count: usize, stream: *mut FILE) -> usize {
        if size.checked_mul(count).is_none_or(|bytes| bytes > room) {
            return __fread_chk::glibc(buffer, room, size, count, stream);
        }
        // SAFETY: the caller provides the buffer and the stream.
        unsafe { fread(buffer, size, count, stream) }
    }

    fn __fread_unlocked_chk(
        buffer: *mut c_void, room: usize, size: usize, count: usize, stream: *mut FILE
    ) -> usize {
        if size.checked_mul(count).is_none_or(|bytes| bytes > room) {
            return __fread_unlocked_chk::glibc(buffer, room, size, count, stream);
        }
        // SAFETY: the caller provides the buffer and the stream.
        unsafe { fread_unlocked(buffer, size, count, stream) }
    }
}

fn span(start: *mut c_void, bytes: usize) -> iovec {
    iovec { iov_base: start, iov_len: bytes }
}

/// Adds to a file offset. A negative one is an error, or stands for the descriptor's own offset.
fn advance(offset: off_t, bytes: usize) -> off_t {
    if offset < 0 { offset } else { offset.saturating_add_unsigned(bytes as u64) }
}

/// Returns the buffers of a vector, or none if they cannot matter. The kernel reports an invalid vector.
///
/// # Safety
/// Same as readv(2).
unsafe fn buffers_of<'a>(vector: *const iovec, count: c_int) -> &'a [iovec] {
    let has_mappings = ranges::overlapping(0, usize::MAX).is_some();
    if !has_mappings || vector.is_null() || !(1..=libc::UIO_MAXIOV).contains(&count) {
        return &[];
    }
    // SAFETY: the vector has this many entries.
    unsafe { slice::from_raw_parts(vector, count as usize) }
}

fn is_shared(buffer: &iovec) -> bool {
    let start = buffer.iov_base as usize;
    buffer.iov_len > 0 && ranges::overlapping(start, start.saturating_add(buffer.iov_len)).is_some()
}

/// Returns whether a read from a descriptor may pin its destination. Pipes, sockets and terminals store
/// through the page tables.
fn may_pin(fd: c_int) -> bool {
    if fd < 0 {
        return false;
    }
    // SAFETY: the descriptor is only inspected, which fails if it is not open.
    let file = unsafe { BorrowedFd::borrow_raw(fd) };
    // The type never changes, so a FUSE file system need not be asked.
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    keeping_errno(|| statx(file, c"", flags, StatxFlags::TYPE)).ok().is_none_or(|status| {
        matches!(
            FileType::from_raw_mode(status.stx_mode.into()),
            FileType::RegularFile | FileType::BlockDevice
        )
    })
}

/// Performs a read through a bounce buffer and returns its result, or returns `None` if it needs none.
/// `read_piece` gets the memory to fill, and the number of bytes that have been read before.
///
/// # Safety
/// The buffers must be writable.
unsafe fn bounce(fd: c_int, buffers: &[iovec], read_piece: impl Fn(&iovec, usize) -> isize) -> Option<isize> {
    if !buffers.iter().any(is_shared) || !may_pin(fd) {
        return None;
    }
    pthread_testcancel();
    let read_piece = |piece: &iovec, done| check(read_piece(piece, done) as _);
    // SAFETY: the caller provides the buffers.
    Some(setting_errno(-1, || unsafe { read_in_pieces(buffers, read_piece) }.map(usize::cast_signed)))
}

/// Returns the destination of an fread(3) that needs a bounce buffer.
///
/// # Safety
/// The stream must be open.
unsafe fn pinnable_items(buffer: *mut c_void, size: usize, count: usize, stream: *mut FILE) -> Option<iovec> {
    let items = span(buffer, size.checked_mul(count)?);
    // glibc serves a request that is shorter than the stream's own buffer from there.
    // SAFETY: the stream is open. One without a descriptor sets `errno`.
    let needs_bounce = is_shared(&items)
        && unsafe { items.iov_len >= __fbufsize(stream) && may_pin(keeping_errno(|| libc::fileno(stream))) };
    needs_bounce.then_some(items)
}

/// Performs an fread(3) through a bounce buffer, and returns the number of bytes.
///
/// # Safety
/// The buffer must be writable, and no other thread may use the stream.
unsafe fn read_stream(buffer: iovec, stream: *mut FILE) -> usize {
    let read_piece = |piece: &iovec, _| Ok(fread_unlocked::glibc(piece.iov_base, 1, piece.iov_len, stream));
    // SAFETY: the caller provides the buffer.
    unsafe { read_in_pieces(&[buffer], read_piece) }.unwrap_or_else(|errno| {
        // SAFETY: a stream begins with its flags.
        unsafe { *stream.cast::<c_int>() |= STREAM_ERROR };
        nix::errno::Errno::set_raw(errno.raw_os_error());
        0
    })
}

/// Fills the buffers up to the first piece that is short or fails. Like read(2), it reports an error only if
/// it has read nothing.
///
/// # Safety
/// The buffers must be writable.
unsafe fn read_in_pieces(
    buffers: &[iovec],
    read_piece: impl Fn(&iovec, usize) -> Result<usize, Errno>,
) -> Result<usize, Errno> {
    let total = buffers.iter().fold(0_usize, |sum, buffer| sum.saturating_add(buffer.iov_len));
    // Cancellation would leak the bounce buffer. Unlike a pipe, a file does not block indefinitely.
    without_cancellation(|| {
        let private = BounceBuffer::new(total.min(BOUNCE_BYTES_MAX))?;
        let mut done = 0;
        while done < total {
            let wanted = private.bytes.min(total - done);
            let bytes = match read_piece(&span(private.start, wanted), done) {
                Ok(bytes) => bytes,
                Err(errno) if done == 0 => return Err(errno),
                Err(_) => break,
            };
            // SAFETY: the caller provides the buffers, and the piece is no longer than the bounce buffer.
            unsafe { scatter(slice::from_raw_parts(private.start.cast(), bytes), buffers, done) };
            done += bytes;
            if bytes < wanted {
                break;
            }
        }
        Ok(done)
    })
}

/// Copies data to an offset in the concatenation of some buffers.
///
/// # Safety
/// The buffers must be writable.
unsafe fn scatter(mut data: &[u8], buffers: &[iovec], mut offset: usize) {
    for buffer in buffers {
        let skipped = offset.min(buffer.iov_len);
        offset -= skipped;
        let (part, rest) = data.split_at(data.len().min(buffer.iov_len - skipped));
        // SAFETY: the part ends within the buffer, which is not the private memory of `data`.
        unsafe {
            ptr::copy_nonoverlapping(part.as_ptr(), buffer.iov_base.cast::<u8>().add(skipped), part.len())
        };
        data = rest;
    }
}

/// Private memory that is aligned for `O_DIRECT`. It is mapped, because a signal handler may not call malloc.
struct BounceBuffer {
    start: *mut c_void,
    bytes: usize,
}

impl BounceBuffer {
    fn new(bytes: usize) -> Result<Self, Errno> {
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: the new mapping replaces no other.
        let start =
            check(unsafe { libc::syscall(libc::SYS_mmap, 0_usize, bytes, protection, flags, -1, 0_usize) })?;
        Ok(Self { start: start as *mut c_void, bytes })
    }
}

impl Drop for BounceBuffer {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping.
        unsafe { libc::syscall(libc::SYS_munmap, self.start, self.bytes) };
    }
}
