//! Maps and unmaps SciFS files by path.

use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;

use super::threads;
use crate::error::Error;
use crate::mapping::open::Mapping;
use crate::mapping::table;
use crate::sync::{barrier, lazy};
use crate::{process, sys};

const ADDRESS_XATTR: &str = "user.scifs.address";
/// Large enough for "0x" and sixteen hex digits.
const ADDRESS_BYTES: usize = 32;

/// The file range to map and its placement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    /// `None` lets the kernel choose.
    pub(super) address: Option<usize>,
    pub(super) offset: u64,
    /// `None` maps to the end of the file.
    pub(super) length: Option<usize>,
}

/// Maps the whole file at its cluster-wide address.
pub(super) fn map(path: &Path, protection: i32) -> Result<Arc<Mapping>, Error> {
    map_file(path, open(path, protection)?, protection)
}

/// Works like [`map`] on a file that is open already. `path` only names it in errors.
pub(super) fn map_file(path: &Path, file: OwnedFd, protection: i32) -> Result<Arc<Mapping>, Error> {
    let address = address_of(path, &file)?;
    let part = Part { address: Some(address), offset: 0, length: None };
    map_part(path, file, protection, part)
}

pub(super) fn map_at(path: &Path, protection: i32, part: Part) -> Result<Arc<Mapping>, Error> {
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
    rustix::fs::open(path, access | OFlags::CLOEXEC | OFlags::NONBLOCK, Mode::empty()).map_err(|errno| {
        match errno {
            Errno::ISDIR => Error::Folder { path: path.into() },
            errno => Error::Open { path: path.into(), errno },
        }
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
    parse_address(&text[..length]).ok_or(Error::Address { path: path.into(), errno: Errno::INVAL })
}

fn parse_address(text: &[u8]) -> Option<usize> {
    let text = std::str::from_utf8(text).ok()?;
    let digits = text.trim_end_matches(['\0', '\n']).strip_prefix("0x")?;
    usize::from_str_radix(digits, 16).ok()
}

pub(super) fn map_part(
    path: &Path,
    file: OwnedFd,
    protection: i32,
    part: Part,
) -> Result<Arc<Mapping>, Error> {
    let page = sys::page_bytes();
    let stat = rustix::fs::fstat(&file).map_err(|errno| Error::Open { path: path.into(), errno })?;
    let size = stat.st_size as u64;
    if !part.offset.is_multiple_of(page as u64) {
        return Err(Error::Unaligned { what: "the offset" });
    }
    if part.address.is_some_and(|address| !address.is_multiple_of(page)) {
        return Err(Error::Unaligned { what: "the address" });
    }
    let length = match part.length {
        Some(length) => length,
        None if size == 0 => return Err(Error::Empty { path: path.into() }),
        None if size <= part.offset => return Err(Error::BehindEnd { offset: part.offset, size }),
        None => usize::try_from(size - part.offset)
            .map_err(|_| Error::Map { path: path.into(), errno: Errno::NOMEM })?,
    };
    // Register the thread exit handler now, rather than while threads contend for their first lock.
    threads::init();
    let process = process::current();
    let mapping =
        Mapping::create(&process.sessions, path, file, protection, part.address, part.offset, length)?;
    let mapping = Arc::new(mapping);
    process.files.lock().mappings.insert(Arc::clone(&mapping));
    Ok(mapping)
}

/// Removes the mapping that starts at `address`, even if publishing its lazy stores fails.
///
/// # Safety
/// The mapping must no longer be in use.
#[allow(unsafe_code)]
pub unsafe fn unmap(address: usize) -> Result<(), Error> {
    let process = process::current();
    let mut files = process.files.lock();
    let mapping = files.mappings.created_at(address)?;
    files.mappings.remove(mapping.handle);
    files.range_locks.close_all_of(mapping.handle);
    drop(files);

    let released = if mapping.file.is_lazy {
        lazy::release_through(mapping.file, mapping.descriptor().ok())
    } else {
        Ok(())
    };
    let mut unmapped = table::remove(address, address + mapping.length());
    if unmapped.is_ok() {
        // SAFETY: guaranteed by the caller.
        unmapped = unsafe { sys::unmap(address, mapping.length()) };
    }
    process.release_unmapped();
    barrier::leave_if_unmapped(mapping.file.device);
    unmapped.map_err(|errno| Error::Map { path: mapping.path.clone(), errno })?;
    released
}
