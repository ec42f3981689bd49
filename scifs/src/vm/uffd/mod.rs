//! userfaultfd(2) bindings for serving the page faults of another process.
//!
//! The `userfaultfd` crate (0.9) lacks UFFDIO_POISON and write-protected UFFDIO_CONTINUE, and cannot
//! initialize a descriptor created by another process.
#![allow(unsafe_code)]

mod arrivals;
mod message;
pub(super) mod proc_maps;
pub(super) mod sigbus;

use std::io::IoSliceMut;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::sync::OnceLock;

use linux_raw_sys::general::{
    self as uapi, uffdio_api, uffdio_continue, uffdio_copy, uffdio_poison, uffdio_range, uffdio_register,
    uffdio_writeprotect,
};
use linux_raw_sys::ioctl::{
    UFFDIO_API, UFFDIO_CONTINUE, UFFDIO_COPY, UFFDIO_REGISTER, UFFDIO_WAKE, UFFDIO_WRITEPROTECT,
};
use rustix::fs::OFlags;
use rustix::io::{Errno, ReadWriteFlags};
use rustix::ioctl::{Opcode, Setter, Updater, ioctl, opcode};

use arrivals::Arrivals;
use message::{MESSAGE_BYTES, RawEvent, parse};

/// An address range in the target process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(super) start: u64,
    pub(super) bytes: u64,
}

impl From<Span> for uffdio_range {
    fn from(span: Span) -> Self {
        Self { start: span.start, len: span.bytes }
    }
}

/// The features reported by the first UFFDIO_API call.
static KERNEL_FEATURES: OnceLock<u64> = OnceLock::new();

const FEATURES: u32 = uapi::UFFD_FEATURE_PAGEFAULT_FLAG_WP
    | uapi::UFFD_FEATURE_EVENT_REMAP
    | uapi::UFFD_FEATURE_MISSING_SHMEM
    | uapi::UFFD_FEATURE_EVENT_UNMAP
    | uapi::UFFD_FEATURE_THREAD_ID
    | uapi::UFFD_FEATURE_MINOR_SHMEM
    | uapi::UFFD_FEATURE_WP_HUGETLBFS_SHMEM;

const REGISTER_MODES: u32 =
    uapi::UFFDIO_REGISTER_MODE_MISSING | uapi::UFFDIO_REGISTER_MODE_WP | uapi::UFFDIO_REGISTER_MODE_MINOR;

// linux-raw-sys lacks these.
const UFFDIO_POISON: Opcode =
    opcode::read_write::<uffdio_poison>(uapi::UFFDIO as u8, uapi::_UFFDIO_POISON as u8);
const UFFDIO_WRITEPROTECT_MODE_WP: u64 = 1;
const UFFDIO_CONTINUE_MODE_WP: u64 = 2;

// The user address space: from the default `vm.mmap_min_addr` up to 47 bits.
const ADDRESSES_START: u64 = 1 << 16;
const ADDRESSES_END: u64 = (1 << 47) - 4096;

/// Messages per read(2).
const MESSAGES: usize = 16;

/// Returns whether pages can be mapped write-protected. If not, every fault must be treated as a write.
pub(super) fn can_map_write_protected() -> bool {
    // UFFDIO_CONTINUE_MODE_WP has no feature bit, but it arrived in Linux 6.4 together with this feature.
    KERNEL_FEATURES.get().is_none_or(|features| features & u64::from(uapi::UFFD_FEATURE_WP_UNPOPULATED) != 0)
}

/// A userfaultfd for another process's address space.
#[derive(Debug)]
pub(crate) struct Userfault {
    file: OwnedFd,
    /// Set if the process has asked for it.
    arrivals: OnceLock<Arrivals>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PageFault {
    pub(super) address: u64,
    /// The access was a store.
    pub(super) write: bool,
    /// The page is mapped but write-protected.
    pub(super) protected: bool,
    /// The TID. The kernel reports it in the process's own PID namespace.
    pub(super) thread: u32,
}

#[derive(Debug)]
pub(crate) enum Event {
    Fault(PageFault),
    /// Carries the userfaultfd of the child, which inherits the parent's mappings.
    Fork(Userfault),
    Remap {
        from: u64,
        to: u64,
        bytes: u64,
    },
    Unmap {
        start: u64,
        end: u64,
    },
}

impl Userfault {
    /// Performs the UFFDIO_API handshake on a new descriptor. Also returns whether fork events are enabled,
    /// which requires CAP_SYS_PTRACE.
    pub(super) fn initialize(file: OwnedFd) -> Result<(Self, bool), Errno> {
        rustix::fs::fcntl_setfl(&file, OFlags::NONBLOCK)?;
        let this = Self::from_initialized(file);
        match this.api(FEATURES | uapi::UFFD_FEATURE_EVENT_FORK) {
            Ok(()) => Ok((this, true)),
            Err(Errno::PERM) => this.api(FEATURES).map(|()| (this, false)),
            Err(errno) => Err(errno),
        }
    }

    /// Wraps a descriptor whose handshake is complete.
    pub(super) fn from_initialized(file: OwnedFd) -> Self {
        Self { file, arrivals: OnceLock::new() }
    }

    /// Starts counting the calls that can show the process new data, and returns the counter's memfd.
    pub(super) fn count_arrivals(&self) -> Result<OwnedFd, Errno> {
        let (arrivals, file) = Arrivals::new()?;
        self.arrivals.set(arrivals).map_err(|_| Errno::ALREADY)?;
        Ok(file)
    }

    /// This must precede the call, because the process can read a page as soon as that has mapped it.
    fn announce_arrival(&self) {
        if let Some(arrivals) = self.arrivals.get() {
            arrivals.count();
        }
    }

    fn api(&self, features: u32) -> Result<(), Errno> {
        let mut api = uffdio_api { api: uapi::UFFD_API.into(), features: features.into(), ioctls: 0 };
        // SAFETY: The ioctl takes a `uffdio_api`.
        unsafe { ioctl(&self.file, Updater::<UFFDIO_API, _>::new(&mut api)) }?;
        KERNEL_FEATURES.get_or_init(|| api.features);
        Ok(())
    }

    /// Registers a range for missing, minor and write-protect faults.
    pub(super) fn register(&self, span: Span) -> Result<(), Errno> {
        let mut register = uffdio_register { range: span.into(), mode: REGISTER_MODES.into(), ioctls: 0 };
        // SAFETY: The ioctl takes a `uffdio_register`. Only the target process is affected.
        unsafe { ioctl(&self.file, Updater::<UFFDIO_REGISTER, _>::new(&mut register)) }
    }

    /// Maps existing frames, replacing any poison, and wakes the waiters. Stops at the first page that fails,
    /// and succeeds if at least one was mapped.
    ///
    /// # Errors
    ///
    /// - EEXIST: the first page is already mapped.
    /// - EFAULT: the first page has no frame.
    /// - EAGAIN: a pending event must be read first.
    /// - ENOENT: the range is not registered.
    /// - ESRCH: the process has exited.
    pub(super) fn map(&self, span: Span, writable: bool) -> Result<(), Errno> {
        if span.bytes > 0 {
            self.announce_arrival();
        }
        let mode = if writable { 0 } else { UFFDIO_CONTINUE_MODE_WP };
        let mut request = uffdio_continue { range: span.into(), mode, mapped: 0 };
        // SAFETY: The ioctl takes a `uffdio_continue`. Only the target's page tables change.
        let result = unsafe { ioctl(&self.file, Updater::<UFFDIO_CONTINUE, _>::new(&mut request)) };
        if request.mapped > 0 { Ok(()) } else { result }
    }

    /// Allocates frames containing `bytes`, maps them and wakes the waiters. Fails with EEXIST if a frame
    /// exists, and otherwise like `map`.
    pub(super) fn copy(&self, to: u64, bytes: &[u8], writable: bool) -> Result<(), Errno> {
        self.announce_arrival();
        let mode = if writable { 0 } else { uapi::UFFDIO_COPY_MODE_WP.into() };
        let mut copied =
            uffdio_copy { dst: to, src: bytes.as_ptr() as u64, len: bytes.len() as u64, mode, copy: 0 };
        // SAFETY: The ioctl takes a `uffdio_copy`. The kernel only reads `bytes`, and only the
        // target's page tables change.
        unsafe { ioctl(&self.file, Updater::<UFFDIO_COPY, _>::new(&mut copied)) }
    }

    /// Write-protects mapped pages, or makes them writable and wakes the waiters. Fails like `map`.
    ///
    /// Takes the process's mmap lock, so it can block behind a page fault that is waiting for a file system.
    pub(super) fn protect(&self, span: Span, writable: bool) -> Result<(), Errno> {
        let mode = if writable { 0 } else { UFFDIO_WRITEPROTECT_MODE_WP };
        let mut protect = uffdio_writeprotect { range: span.into(), mode };
        // SAFETY: The ioctl takes a `uffdio_writeprotect`. Only the target's page tables change.
        unsafe { ioctl(&self.file, Updater::<UFFDIO_WRITEPROTECT, _>::new(&mut protect)) }
    }

    /// Returns whether an unread event blocks page-table changes. Does not take the mmap lock.
    pub(super) fn has_pending_events(&self) -> bool {
        // The kernel checks for pending events before it rejects the empty range.
        self.map(Span { start: 0, bytes: 0 }, true) == Err(Errno::AGAIN)
    }

    /// Makes accesses to these unmapped pages fail with SIGBUS or EFAULT. Fails with EINVAL before Linux 6.6.
    pub(super) fn poison(&self, span: Span) -> Result<(), Errno> {
        let mut request = uffdio_poison { range: span.into(), mode: 0, updated: 0 };
        // SAFETY: The ioctl takes a `uffdio_poison`. Only the target's page tables change.
        unsafe { ioctl(&self.file, Updater::<UFFDIO_POISON, _>::new(&mut request)) }
    }

    /// Wakes the threads waiting on this range, which then retry their access.
    pub(super) fn wake(&self, span: Span) -> Result<(), Errno> {
        // SAFETY: The ioctl takes a `uffdio_range`. The kernel only reads it, although the ioctl is `_IOR`.
        unsafe { ioctl(&self.file, Setter::<UFFDIO_WAKE, _>::new(uffdio_range::from(span))) }
    }

    /// Wakes all waiting threads.
    pub(super) fn wake_all(&self) {
        // An exited process needs no wakeup.
        let _ = self.wake(Span { start: ADDRESSES_START, bytes: ADDRESSES_END - ADDRESSES_START });
    }

    /// Returns false once the address space is gone, after exit or exec. A pending event counts as alive.
    pub(super) fn is_alive(&self) -> bool {
        let probe = Span { start: ADDRESSES_START, bytes: 4096 };
        self.protect(probe, true) != Err(Errno::SRCH)
    }

    /// Appends pending events in order, and returns whether more may follow. Never blocks, even if the client
    /// has cleared O_NONBLOCK on its copy of the descriptor.
    pub(super) fn read(&self, events: &mut Vec<Event>) -> Result<bool, Errno> {
        let mut bytes = [0; MESSAGES * MESSAGE_BYTES];
        let read = match self.read_nonblocking(&mut bytes) {
            Ok(read) => read,
            Err(Errno::AGAIN) => return Ok(false),
            Err(errno) => return Err(errno),
        };
        for message in bytes.get(..read).unwrap_or_default().as_chunks::<MESSAGE_BYTES>().0 {
            events.extend(parse(message).map(into_event));
        }
        Ok(read == bytes.len())
    }

    fn read_nonblocking(&self, bytes: &mut [u8]) -> Result<usize, Errno> {
        // An offset of -1 selects the current file position.
        const CURRENT_POSITION: u64 = u64::MAX;
        match rustix::io::preadv2(
            &self.file,
            &mut [IoSliceMut::new(bytes)],
            CURRENT_POSITION,
            ReadWriteFlags::NOWAIT,
        ) {
            // userfaultfd supports RWF_NOWAIT only since Linux 6.10.
            Err(Errno::OPNOTSUPP) => {
                rustix::fs::fcntl_setfl(&self.file, OFlags::NONBLOCK)?;
                rustix::io::read(&self.file, bytes)
            }
            result => result,
        }
    }
}

fn into_event(event: RawEvent) -> Event {
    match event {
        RawEvent::Fault(fault) => Event::Fault(fault),
        RawEvent::Remap { from, to, bytes } => Event::Remap { from, to, bytes },
        RawEvent::Unmap { start, end } => Event::Unmap { start, end },
        RawEvent::Fork { file } => {
            // SAFETY: reading the fork event installed this descriptor, and nothing else owns it.
            Event::Fork(Userfault::from_initialized(unsafe { OwnedFd::from_raw_fd(file as RawFd) }))
        }
    }
}

impl AsFd for Userfault {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
