//! Maps and unmaps SciFS files by path.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::attach::{self, FastMapping, Forks, page_bytes};
use crate::barriers;
use crate::descriptor::Descriptor;
use crate::error::Error;
use crate::ranges::{self, Range};
use crate::registry::{Backend, Mapping, registry};
use crate::sys::{self, Request};
use crate::{lazy, threads};

const ADDRESS_XATTR: &str = "user.scifs.address";
/// Large enough for "0x" and sixteen hex digits.
const ADDRESS_BYTES: usize = 32;

/// The file range to map and its placement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    /// `None` lets the kernel choose.
    pub(crate) address: Option<usize>,
    pub(crate) offset: u64,
    /// `None` maps to the end of the file.
    pub(crate) length: Option<usize>,
}

/// Maps the whole file at its cluster-wide address.
pub(crate) fn map(path: &Path, protection: i32) -> Result<Arc<Mapping>, Error> {
    map_file(path, open(path, protection)?, protection)
}

/// Works like [`map`] on a file that is open already. `path` only names it in errors.
pub(crate) fn map_file(path: &Path, file: OwnedFd, protection: i32) -> Result<Arc<Mapping>, Error> {
    let address = address_of(path, &file)?;
    let part = Part { address: Some(address), offset: 0, length: None };
    map_part(path, file, protection, part)
}

pub(crate) fn map_at(path: &Path, protection: i32, part: Part) -> Result<Arc<Mapping>, Error> {
    let file = open(path, protection)?;
    // Reject other file systems, which lack the address attribute.
    address_of(path, &file)?;
    map_part(path, file, protection, part)
}

fn open(path: &Path, protection: i32) -> Result<OwnedFd, Error> {
    let access = match protection {
        libc::PROT_READ => OFlags::RDONLY,
        both if both == libc::PROT_READ | libc::PROT_WRITE => OFlags::RDWR,
        _ => return Err(Error::Protection),
    };
    // Without O_NONBLOCK, opening a FIFO would block.
    let open = |access| rustix::fs::open(path, access | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty());
    // The fast path needs O_RDWR even for loads. On the FUSE path it would stop nodes from sharing pages.
    if access == OFlags::RDONLY
        && sys::userfault().is_ok()
        && let Ok(file) = open(OFlags::RDWR)
    {
        return Ok(file);
    }
    open(access).map_err(|errno| match errno {
        Errno::ISDIR => Error::Folder { path: path.into() },
        errno => Error::Open { path: path.into(), errno },
    })
}

/// Returns whether the file is on a SciFS mount, with or without fast-path support.
pub fn is_scifs_file(file: BorrowedFd<'_>) -> bool {
    rustix::fs::fgetxattr(file, ADDRESS_XATTR, &mut [0; ADDRESS_BYTES]).is_ok()
}

fn address_of(path: &Path, file: &OwnedFd) -> Result<usize, Error> {
    let mut text = [0; ADDRESS_BYTES];
    let stat = rustix::fs::fstat(file).map_err(|errno| Error::Open { path: path.into(), errno })?;
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::RegularFile => {}
        FileType::Directory => return Err(Error::Folder { path: path.into() }),
        _ => return Err(Error::NotOurs { path: path.into() }),
    }
    let length = rustix::fs::fgetxattr(file, ADDRESS_XATTR, &mut text).map_err(|errno| match errno {
        Errno::NODATA | Errno::OPNOTSUPP => Error::NotOurs { path: path.into() },
        errno => Error::Address { path: path.into(), errno },
    })?;
    let digits = text.get(..length).and_then(|text| std::str::from_utf8(text).ok());
    let digits = digits.and_then(|text| text.trim_end_matches(['\0', '\n']).strip_prefix("0x"));
    let address = digits.and_then(|digits| usize::from_str_radix(digits, 16).ok());
    address.ok_or(Error::Address { path: path.into(), errno: Errno::INVAL })
}

fn map_part(path: &Path, file: OwnedFd, protection: i32, part: Part) -> Result<Arc<Mapping>, Error> {
    let (path, page) = (PathBuf::from(path), page_bytes());
    let failed = |errno| Error::Open { path: path.clone(), errno };
    // Do not duplicate the descriptor: closing the duplicate would drop the process's POSIX locks on the
    // file.
    let size = rustix::fs::fstat(&file).map_err(failed)?.st_size as u64;
    if !part.offset.is_multiple_of(page as u64) {
        return Err(Error::Unaligned { what: "the offset" });
    }
    if part.address.is_some_and(|address| !address.is_multiple_of(page)) {
        return Err(Error::Unaligned { what: "the address" });
    }
    let length = match part.length {
        Some(length) => length,
        None if size == 0 => return Err(Error::Empty { path }),
        None if size <= part.offset => return Err(Error::BehindEnd { offset: part.offset, size }),
        None => usize::try_from(size - part.offset)
            .map_err(|_| Error::Map { path: path.clone(), errno: Errno::NOMEM })?,
    };
    let placement = part.address.map_or(0, |_| libc::MAP_FIXED_NOREPLACE);
    let request = Request {
        address: part.address.unwrap_or(0),
        length,
        protection,
        flags: libc::MAP_SHARED | placement,
        offset: part.offset,
    };
    let (address, backend) = map_with_fallback(&path, file.as_fd(), &request)?;
    let range = |file| Range { start: address, end: address + length, offset: part.offset, file };
    let record = |file: ranges::File| ranges::insert(range(file)).map(|()| file.is_lazy);
    let is_lazy = ranges::File::of(file.as_fd()).and_then(record).map_err(|errno| {
        // SAFETY: the mapping has not been published.
        #[allow(unsafe_code)]
        let _ = unsafe { sys::unmap(address, length) };
        if errno == Errno::NOTTY { Error::Version } else { Error::Map { path: path.clone(), errno } }
    })?;
    let file = Arc::new(Descriptor::new(file).map_err(failed)?);
    let mut registry = registry();
    registry.mappings_created += 1;
    let number = registry.mappings_created;
    let mapping =
        Mapping { path, address, length, offset: part.offset, protection, file, backend, is_lazy, number };
    let mapping = Arc::new(mapping);
    registry.mappings.insert(address, Arc::clone(&mapping));
    Ok(mapping)
}

/// Recreates a MADV_DONTFORK mapping in a forked child. On failure the range stays unmapped.
pub(crate) fn remap_in_child(mapping: &Mapping) {
    let request = Request {
        address: mapping.address,
        length: mapping.length,
        protection: mapping.protection,
        flags: libc::MAP_SHARED | libc::MAP_FIXED_NOREPLACE,
        offset: mapping.offset,
    };
    let Ok(file) = mapping.file.get() else { return };
    if let Ok((_, backend)) = map_with_fallback(&mapping.path, file, &request) {
        let (path, file) = (mapping.path.clone(), Arc::clone(&mapping.file));
        let mapping = Mapping { path, file, backend, ..*mapping };
        registry().mappings.insert(mapping.address, Arc::new(mapping));
    }
}

/// Maps through the fast path, falling back to the FUSE path.
#[allow(unsafe_code)]
fn map_with_fallback(
    path: &Path,
    file: BorrowedFd<'_>,
    request: &Request,
) -> Result<(usize, Backend), Error> {
    // SAFETY: callers never set MAP_FIXED, so no existing mapping is replaced.
    let why = match unsafe { attach::map(file, request, Forks::NotNeeded) } {
        Ok(FastMapping { address, is_inherited }) => {
            return Ok((address, Backend::Userfault { is_inherited }));
        }
        Err(why) => why,
    };
    // SAFETY: as above.
    match unsafe { sys::map(request, file) } {
        Ok(address) => Ok((address, Backend::Kernel(why))),
        Err(Errno::EXIST) => Err(Error::Taken { path: path.into(), address: request.address }),
        Err(errno) => Err(Error::Map { path: path.into(), errno }),
    }
}

/// Removes the mapping that starts at `address`, even if publishing its lazy stores fails.
///
/// # Safety
/// The mapping must no longer be in use.
#[allow(unsafe_code)]
pub(crate) unsafe fn unmap(address: usize) -> Result<(), Error> {
    let mapping = {
        let mut registry = registry();
        let mapping = registry.mappings.remove(&address).ok_or(Error::NotBegin { address })?;
        registry.held.retain(|held| held.mapping != address);
        registry.spare.retain(|(owner, _)| *owner != address);
        mapping
    };
    let release = || lazy::release_through(ranges::require(address)?.file, mapping.file.get().ok());
    let released = if mapping.is_lazy { release() } else { Ok(()) };
    let unmapped = ranges::remove(address, address + mapping.length)
        // SAFETY: guaranteed by the caller.
        .and_then(|()| unsafe { sys::unmap(address, mapping.length) });
    threads::release_unmapped();
    barriers::leave_if_unmapped(mapping.file.device());
    unmapped.map_err(|errno| Error::Map { path: mapping.path.clone(), errno }).and(released)
}

/// Returns the mapping that starts at `address`.
pub(crate) fn at(address: usize) -> Result<Arc<Mapping>, Error> {
    registry().mappings.get(&address).cloned().ok_or(Error::NotBegin { address })
}
