//! The mappings that the library creates itself, through `scifs_map` or a [`Segment`](crate::Segment).
//!
//! Unlike for an application's mmap(2), the library keeps the file open. The descriptor cannot be stored in
//! the lock-free [`table`], so the entry there carries a [`Handle`] for it.

#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;

use super::fast_path::{self, Forks, Sessions};
use super::report::Report;
use super::table::{self, File, Handle, Range};
use crate::error::{Error, Why};
use crate::sys::{self, Descriptor, Request};

#[derive(Clone, Debug)]
pub(crate) struct Mapping {
    pub(crate) handle: Handle,
    /// Only for error messages.
    pub(crate) path: PathBuf,
    /// The arguments that recreate the mapping, with the address that it actually got.
    request: Request,
    pub(crate) file: File,
    descriptor: Arc<Descriptor>,
    backend: Backend,
}

/// How a mapping's faults are served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Backend {
    Userfault {
        /// Forked children inherit the mapping.
        is_inherited: bool,
    },
    Kernel(Why),
}

impl Mapping {
    /// Maps a file with MAP_SHARED, and enters it in the table. Without an address, the kernel chooses one.
    pub(crate) fn create(
        sessions: &Sessions,
        path: &Path,
        descriptor: OwnedFd,
        protection: i32,
        address: Option<usize>,
        offset: u64,
        length: usize,
    ) -> Result<Self, Error> {
        let placement = if address.is_some() { libc::MAP_FIXED_NOREPLACE } else { 0 };
        let flags = libc::MAP_SHARED | placement;
        let request = Request { address: address.unwrap_or(0), length, protection, flags, offset };
        let Mapped { address, backend } = map_with_fallback(sessions, path, descriptor.as_fd(), &request)?;
        let request = Request { address, flags: libc::MAP_SHARED | libc::MAP_FIXED_NOREPLACE, ..request };
        let handle = Handle::allocate();
        let file = match record(descriptor.as_fd(), handle, &request) {
            Ok(file) => file,
            Err(errno) => {
                // SAFETY: the mapping has not been published.
                let _ = unsafe { sys::unmap(address, length) };
                return Err(if errno == Errno::NOTTY {
                    Error::Version
                } else {
                    Error::Map { path: path.into(), errno }
                });
            }
        };
        // Do not move the descriptor to a high number: closing the original would drop the process's POSIX
        // locks on the file.
        let descriptor =
            Descriptor::new(descriptor).map_err(|errno| Error::Open { path: path.into(), errno })?;
        Ok(Self { handle, path: path.into(), request, file, descriptor: Arc::new(descriptor), backend })
    }

    /// Recreates a MADV_DONTFORK mapping in a forked child. On failure the range stays unmapped.
    pub(crate) fn recreate(&self, sessions: &Sessions) -> Option<Self> {
        let descriptor = self.descriptor().ok()?;
        let mapped = map_with_fallback(sessions, &self.path, descriptor, &self.request).ok()?;
        Some(Self { backend: mapped.backend, ..self.clone() })
    }

    #[inline]
    pub(crate) fn address(&self) -> usize {
        self.request.address
    }

    #[inline]
    pub(crate) fn length(&self) -> usize {
        self.request.length
    }

    #[inline]
    pub(crate) fn is_writable(&self) -> bool {
        self.request.protection & libc::PROT_WRITE != 0
    }

    /// Borrows the open file, or fails with EBADF if the application has closed it.
    pub(crate) fn descriptor(&self) -> Result<BorrowedFd<'_>, Errno> {
        self.descriptor.get()
    }

    /// Returns the reason for falling back to the FUSE path, if any.
    pub(crate) fn by_kernel(&self) -> Option<Why> {
        match self.backend {
            Backend::Userfault { .. } => None,
            Backend::Kernel(why) => Some(why),
        }
    }
}

fn record(descriptor: BorrowedFd<'_>, handle: Handle, request: &Request) -> Result<File, Errno> {
    let file = File { handle: Some(handle), ..File::of(descriptor)? };
    let end = request.address + request.length;
    table::insert(Range { start: request.address, end, offset: request.offset, file })?;
    Ok(file)
}

struct Mapped {
    address: usize,
    backend: Backend,
}

/// Maps through the fast path, falling back to the FUSE path.
fn map_with_fallback(
    sessions: &Sessions,
    path: &Path,
    file: BorrowedFd<'_>,
    request: &Request,
) -> Result<Mapped, Error> {
    // SAFETY: this module never sets MAP_FIXED, so no existing mapping is replaced.
    let why = match unsafe { fast_path::map(sessions, file, request, Forks::NotNeeded) } {
        Ok(fast) => {
            let backend = Backend::Userfault { is_inherited: fast.is_inherited };
            return Ok(Mapped { address: fast.address, backend });
        }
        Err(why) => why,
    };
    // SAFETY: as above.
    match unsafe { sys::map(request, file) } {
        Ok(address) => {
            // The caller may have named the file by a link in /proc.
            let path = &path.canonicalize().unwrap_or_else(|_| path.into());
            Report { pid: std::process::id(), path, bytes: request.length, outcome: Err(why) }.warn_once();
            Ok(Mapped { address, backend: Backend::Kernel(why) })
        }
        Err(Errno::EXIST) => Err(Error::Taken { path: path.into(), address: request.address }),
        Err(errno) => Err(Error::Map { path: path.into(), errno }),
    }
}

/// Owns the library's mappings. It does not translate addresses: the table does, and yields a handle.
#[derive(Debug)]
pub(crate) struct OpenMappings(BTreeMap<Handle, Arc<Mapping>>);

impl OpenMappings {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(crate) fn insert(&mut self, mapping: Arc<Mapping>) {
        // If an older mapping had this address, the application has removed it with munmap(2).
        self.0.retain(|_, older| older.address() != mapping.address());
        self.0.insert(mapping.handle, mapping);
    }

    pub(crate) fn remove(&mut self, handle: Handle) {
        self.0.remove(&handle);
    }

    /// Returns `None` if the mapping has been removed, or belongs to another copy of the library.
    pub(crate) fn get(&self, handle: Handle) -> Option<Arc<Mapping>> {
        self.0.get(&handle).cloned()
    }

    /// Returns the mapping that was created at `address`, even if the application has unmapped its start.
    pub(crate) fn created_at(&self, address: usize) -> Result<Arc<Mapping>, Error> {
        self.iter().find(|mapping| mapping.address() == address).cloned().ok_or(Error::NotBegin { address })
    }

    /// Returns the mappings, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Mapping>> {
        self.0.values()
    }

    /// Returns the mappings that a forked child lacks.
    pub(crate) fn not_inherited(&self) -> Vec<Arc<Mapping>> {
        let lost = Backend::Userfault { is_inherited: false };
        self.iter().filter(|mapping| mapping.backend == lost).cloned().collect()
    }
}
