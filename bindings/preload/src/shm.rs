//! Implements `scifs exec --shm`: keeps shared memory objects and named semaphores in a directory on a mount.
//! File names and errors are those that glibc uses for `/dev/shm`. Without the option, glibc gets the calls.

use std::ffi::{CStr, OsStr, c_char, c_int, c_uint};
use std::os::fd::{AsRawFd, IntoRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use libc::{SEM_FAILED, mode_t, sem_t};
use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, retry_on_intr};
use rustix::rand::{GetRandomFlags, getrandom};
use scifs_client::primitives::Semaphore;
use scifs_client::sys::without_cancellation;

use crate::interpose::interpose;
use crate::{mman, setting_errno};

/// Set by `scifs exec --shm`.
const VARIABLE: &str = "SCIFS_SHM";
const SEMAPHORE_PREFIX: &str = "sem.";

/// A semaphore that this process has opened. Opening it again must return the same address.
struct Opened {
    inode: u64,
    address: usize,
    references: usize,
}

/// Locks the open semaphores. No system call is made meanwhile, except to allocate.
fn opened() -> MutexGuard<'static, Vec<Opened>> {
    static OPENED: Mutex<Vec<Opened>> = Mutex::new(Vec::new());
    OPENED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the directory that was set when the process started.
pub(crate) fn directory() -> Option<&'static Path> {
    static DIRECTORY: OnceLock<Option<PathBuf>> = OnceLock::new();
    DIRECTORY
        .get_or_init(|| std::env::var_os(VARIABLE).filter(|path| !path.is_empty()).map(Into::into))
        .as_deref()
}

/// A NUL-terminated name that is valid during the current call.
#[derive(Clone, Copy)]
#[repr(transparent)]
struct Name(*const c_char);

impl Name {
    /// Returns the object's path, unless the name is invalid.
    fn path(self, directory: &Path, prefix: &str) -> Option<PathBuf> {
        // SAFETY: the application passed a C string.
        let name = unsafe { CStr::from_ptr(self.0) }.to_bytes();
        let name = &name[name.iter().position(|byte| *byte != b'/')?..];
        let file = [prefix.as_bytes(), name].concat();
        (!name.contains(&b'/')).then(|| directory.join(OsStr::from_bytes(&file)))
    }
}

fn open(path: &Path, flags: OFlags, mode: mode_t) -> Result<OwnedFd, Errno> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    retry_on_intr(|| rustix::fs::open(path, flags, Mode::from_bits_truncate(mode)))
}

fn unlink(path: Option<PathBuf>) -> Result<c_int, Errno> {
    let unlinked = rustix::fs::unlink(path.ok_or(Errno::NOENT)?);
    unlinked.map(|()| 0).map_err(|errno| if errno == Errno::PERM { Errno::ACCESS } else { errno })
}

/// Opens a semaphore's file, or creates it as the flags ask.
fn open_semaphore(path: &Path, flags: OFlags, mode: mode_t, value: c_uint) -> Result<OwnedFd, Errno> {
    let is_exclusive = flags.contains(OFlags::CREATE | OFlags::EXCL);
    loop {
        if !is_exclusive {
            match open(path, OFlags::RDWR, 0) {
                Err(Errno::NOENT) if flags.contains(OFlags::CREATE) => {}
                result => return result,
            }
        }
        match create_semaphore(path, mode, value) {
            Err(Errno::EXIST) if !is_exclusive => {}
            result => return result,
        }
    }
}

/// Initializes a semaphore under a temporary name, so that no process can open it incomplete.
fn create_semaphore(path: &Path, mode: mode_t, value: c_uint) -> Result<OwnedFd, Errno> {
    if value > Semaphore::VALUE_MAX {
        return Err(Errno::INVAL);
    }
    let mut random = [0; 8];
    getrandom(&mut random, GetRandomFlags::empty())?;
    let temporary = path.with_file_name(format!(".sem.{:016x}", u64::from_ne_bytes(random)));
    let file = open(&temporary, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL, mode)?;
    let linked = rustix::fs::ftruncate(&file, size_of::<sem_t>() as u64).and_then(|()| {
        // A semaphore without waiters is its value, as a 64-bit integer.
        rustix::io::pwrite(&file, &u64::from(value).to_ne_bytes(), 0)?;
        rustix::fs::link(&temporary, path)
    });
    let _ = rustix::fs::unlink(&temporary);
    linked.map(|()| file)
}

/// Maps a semaphore, or adds a reference to its existing mapping.
fn map_semaphore(file: &OwnedFd) -> Result<*mut sem_t, Errno> {
    let inode = rustix::fs::fstat(file)?.st_ino;
    let protection = libc::PROT_READ | libc::PROT_WRITE;
    // SAFETY: the request replaces no mapping.
    let mapped =
        unsafe { mman::mmap(0, size_of::<sem_t>(), protection, libc::MAP_SHARED, file.as_raw_fd(), 0) };
    if mapped == libc::MAP_FAILED {
        return Err(Errno::from_raw_os_error(nix::errno::Errno::last_raw()));
    }
    let mut opened = opened();
    let Some(existing) = opened.iter_mut().find(|semaphore| semaphore.inode == inode) else {
        opened.push(Opened { inode, address: mapped as usize, references: 1 });
        return Ok(mapped.cast());
    };
    existing.references += 1;
    let address = existing.address;
    drop(opened);
    // SAFETY: the second mapping has not been published.
    unsafe { mman::munmap(mapped as usize, size_of::<sem_t>()) };
    Ok(address as *mut sem_t)
}

fn close_semaphore(address: usize) -> Result<c_int, Errno> {
    let mut opened = opened();
    let index = opened.iter().position(|semaphore| semaphore.address == address).ok_or(Errno::INVAL)?;
    opened[index].references -= 1;
    if opened[index].references == 0 {
        opened.swap_remove(index);
        drop(opened);
        // SAFETY: the application has closed its last reference.
        unsafe { mman::munmap(address, size_of::<sem_t>()) };
    }
    Ok(0)
}

interpose! {
    fn shm_open(name: Name, flags: c_int, mode: mode_t) -> c_int {
        let Some(directory) = directory() else { return shm_open::glibc(name, flags, mode) };
        setting_errno(-1, || {
            let path = name.path(directory, "").ok_or(Errno::INVAL)?;
            match open(&path, OFlags::from_bits_retain(flags.cast_unsigned()), mode) {
                Err(Errno::ISDIR) => Err(Errno::INVAL),
                file => file.map(IntoRawFd::into_raw_fd),
            }
        })
    }

    fn shm_unlink(name: Name) -> c_int {
        let Some(directory) = directory() else { return shm_unlink::glibc(name) };
        setting_errno(-1, || unlink(name.path(directory, "")))
    }

    // The last two arguments are variadic, which on Linux are passed like fixed ones. They are meaningful
    // only with O_CREAT.
    fn sem_open(name: Name, flags: c_int, mode: mode_t, value: c_uint) -> *mut sem_t {
        let Some(directory) = directory() else { return sem_open::glibc(name, flags, mode, value) };
        setting_errno(SEM_FAILED, || {
            let path = name.path(directory, SEMAPHORE_PREFIX).ok_or(Errno::INVAL)?;
            let flags = OFlags::from_bits_retain(flags.cast_unsigned());
            without_cancellation(|| map_semaphore(&open_semaphore(&path, flags, mode, value)?))
        })
    }

    fn sem_close(semaphore: *mut sem_t) -> c_int {
        if directory().is_none() {
            return sem_close::glibc(semaphore);
        }
        setting_errno(-1, || close_semaphore(semaphore as usize))
    }

    fn sem_unlink(name: Name) -> c_int {
        let Some(directory) = directory() else { return sem_unlink::glibc(name) };
        setting_errno(-1, || unlink(name.path(directory, SEMAPHORE_PREFIX)))
    }
}
