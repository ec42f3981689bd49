//! The subset of userfaultfd(2) that the baseline needs. The structs mirror `<linux/userfaultfd.h>`.
#![allow(unsafe_code)]

use std::os::fd::OwnedFd;

use rustix::io::{Errno, read};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use rustix::mm::{UserfaultfdFlags, userfaultfd};

use crate::mapped::Mapping;
use crate::sweep::PAGE_BYTES;

#[repr(C)]
struct Api {
    api: u64,
    features: u64,
    ioctls: u64,
}

#[repr(C)]
struct Span {
    start: u64,
    bytes: u64,
}

#[repr(C)]
struct Register {
    span: Span,
    mode: u64,
    ioctls: u64,
}

#[repr(C)]
struct Copy {
    to: u64,
    from: u64,
    bytes: u64,
    mode: u64,
    copied: i64,
}

#[repr(C)]
struct Continue {
    span: Span,
    mode: u64,
    mapped: i64,
}

#[repr(C)]
struct Protect {
    span: Span,
    mode: u64,
}

const UFFDIO: u8 = 0xAA;
const API: Opcode = opcode::read_write::<Api>(UFFDIO, 0x3F);
const REGISTER: Opcode = opcode::read_write::<Register>(UFFDIO, 0x00);
const COPY: Opcode = opcode::read_write::<Copy>(UFFDIO, 0x03);
const PROTECT: Opcode = opcode::read_write::<Protect>(UFFDIO, 0x06);
const CONTINUE: Opcode = opcode::read_write::<Continue>(UFFDIO, 0x07);

const API_VERSION: u64 = 0xAA;
/// `UFFD_FEATURE_{PAGEFAULT_FLAG_WP, MISSING_SHMEM, MINOR_SHMEM, WP_HUGETLBFS_SHMEM}`.
const FEATURES: u64 = 1 | 1 << 5 | 1 << 10 | 1 << 12;
/// `UFFDIO_REGISTER_MODE_{MISSING, WP, MINOR}`.
const REGISTER_ALL: u64 = 1 | 2 | 4;
const COPY_MODE_WP: u64 = 2;
const WRITEPROTECT_MODE_WP: u64 = 1;

const MESSAGE_BYTES: usize = 32;
const PAGEFAULT: u8 = 0x12;
const FLAG_WRITE: u64 = 1;

/// A userfaultfd registered on one mapping, which it must not outlive.
pub(super) struct Userfault {
    file: OwnedFd,
    start: u64,
    pages: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) page: usize,
    pub(super) write: bool,
}

impl Userfault {
    /// Registers the mapping. From then on, faults on it block until they are resolved.
    pub(super) fn new(mapped: &Mapping, pages: usize, wait: bool) -> Result<Self, Errno> {
        let flags = if wait { UserfaultfdFlags::empty() } else { UserfaultfdFlags::NONBLOCK };
        // SAFETY: only the range registered below is affected, and the caller resolves its faults.
        let file = unsafe { userfaultfd(flags | UserfaultfdFlags::CLOEXEC) }?;
        let start = mapped.address() as u64;
        let this = Self { file, start, pages };
        let mut api = Api { api: API_VERSION, features: FEATURES, ioctls: 0 };
        // SAFETY: the argument has the layout of `struct uffdio_api`.
        unsafe { ioctl(&this.file, Updater::<API, _>::new(&mut api)) }?;
        let span = Span { start, bytes: (pages * PAGE_BYTES) as u64 };
        let mut register = Register { span, mode: REGISTER_ALL, ioctls: 0 };
        // SAFETY: the argument has the layout of `struct uffdio_register`. The range is our own mapping,
        // which is only accessed atomically.
        unsafe { ioctl(&this.file, Updater::<REGISTER, _>::new(&mut register)) }?;
        Ok(this)
    }

    /// Reads the next fault. In non-blocking mode, fails with EAGAIN if none is pending.
    pub(super) fn next(&self) -> Result<Fault, Errno> {
        let mut message = [0; MESSAGE_BYTES];
        loop {
            let received = read(&self.file, &mut message)?;
            let word = |at: usize| message.get(at..)?.first_chunk().map(|bytes| u64::from_ne_bytes(*bytes));
            if let (MESSAGE_BYTES, PAGEFAULT, Some(flags), Some(address)) =
                (received, message[0], word(8), word(16))
            {
                let page = (address - self.start) as usize / PAGE_BYTES;
                return Ok(Fault { page, write: flags & FLAG_WRITE != 0 });
            }
        }
    }

    pub(super) fn file(&self) -> &OwnedFd {
        &self.file
    }

    /// Fills a missing page and wakes the faulting threads.
    pub(super) fn fill(&self, page: usize, bytes: &[u8; PAGE_BYTES], writable: bool) -> Result<(), Errno> {
        let mode = if writable { 0 } else { COPY_MODE_WP };
        let to = self.span(page).start;
        let mut copy =
            Copy { to, from: bytes.as_ptr().addr() as u64, bytes: PAGE_BYTES as u64, mode, copied: 0 };
        // SAFETY: the argument has the layout of `struct uffdio_copy`. The source is one page long, and the
        // destination is a page of the mapping, which is only accessed atomically.
        ignore_eexist(unsafe { ioctl(&self.file, Updater::<COPY, _>::new(&mut copy)) })
    }

    /// Resolves a minor fault by mapping a page that is already in the memfd.
    pub(super) fn map(&self, page: usize) -> Result<(), Errno> {
        let mut mapped = Continue { span: self.span(page), mode: 0, mapped: 0 };
        // SAFETY: the argument has the layout of `struct uffdio_continue`.
        ignore_eexist(unsafe { ioctl(&self.file, Updater::<CONTINUE, _>::new(&mut mapped)) })
    }

    /// Sets or clears write protection on a page.
    pub(super) fn protect(&self, page: usize, writable: bool) -> Result<(), Errno> {
        let mode = if writable { 0 } else { WRITEPROTECT_MODE_WP };
        let mut protect = Protect { span: self.span(page), mode };
        // SAFETY: the argument has the layout of `struct uffdio_writeprotect`.
        unsafe { ioctl(&self.file, Updater::<PROTECT, _>::new(&mut protect)) }
    }

    fn span(&self, page: usize) -> Span {
        assert!(page < self.pages, "page {page} of {}", self.pages);
        Span { start: self.start + (page * PAGE_BYTES) as u64, bytes: PAGE_BYTES as u64 }
    }
}

/// Ignores EEXIST, which means that the page was already mapped for another thread's fault.
fn ignore_eexist(result: Result<(), Errno>) -> Result<(), Errno> {
    if result == Err(Errno::EXIST) { Ok(()) } else { result }
}
