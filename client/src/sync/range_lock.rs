//! Cluster-wide locks on ranges of mapped memory, implemented as OFD record locks on the file.
//!
//! Each lock has its own open file description, so threads of one process exclude each other and any thread
//! can release any lock.

use std::os::fd::AsRawFd;
use std::sync::atomic::{Ordering, fence};

use rustix::fs::{Mode as FileMode, OFlags};
use rustix::io::Errno;

use crate::error::Error;
use crate::mapping::open::Mapping;
use crate::process;
use crate::process::range_locks::{HeldLock, Mode};
use crate::sys::{self, Descriptor, Kind};

/// Acquires a lock, blocking if `wait` is set.
pub fn lock(address: usize, length: usize, mode: Mode, wait: bool) -> Result<(), Error> {
    if length == 0 {
        return Err(Error::NoLength);
    }
    let process = process::current();
    let place = process.resolve(address, length)?;
    if mode == Mode::Write && !place.mapping.is_writable() {
        return Err(Error::LockReadOnly);
    }
    let mapping = place.mapping.handle;
    let spare = process.files.lock().range_locks.take_spare(mapping);
    let file = match spare {
        Some(file) if file.get().is_ok() => file,
        _ => reopen(&place.mapping).map_err(|errno| Error::Lock { errno })?,
    };
    let kind = match mode {
        Mode::Read => Kind::Read,
        Mode::Write => Kind::Write,
    };

    process.files.lock().range_locks.mark_busy(&file);
    let locked = file.get().and_then(|file| sys::set_lock(file, kind, place.offset, length, wait));
    // A fork must find the descriptor either busy or held, so both change under one guard.
    let mut files = process.files.lock();
    files.range_locks.unmark_busy(&file);
    match locked {
        Ok(()) => {}
        Err(Errno::AGAIN | Errno::ACCESS) if !wait => return Err(Error::Locked),
        Err(Errno::INTR) => return Err(Error::Interrupted),
        Err(errno) => return Err(Error::Lock { errno }),
    }
    files.range_locks.add_held(HeldLock { address, length, mode, offset: place.offset, mapping, file });
    drop(files);
    fence(Ordering::SeqCst);
    Ok(())
}

/// Releases the lock with exactly this range and mode.
pub fn unlock(address: usize, length: usize, mode: Mode) -> Result<(), Error> {
    fence(Ordering::SeqCst);
    let process = process::current();
    let mut files = process.files.lock();
    let held = files.range_locks.take_held(address, length, mode).ok_or(Error::NotLocked)?;
    files.range_locks.mark_busy(&held.file);
    drop(files);

    // Unlock explicitly: closing is not enough if a child holds a duplicate of the descriptor.
    let unlocked =
        held.file.get().and_then(|file| sys::set_lock(file, Kind::Unlock, held.offset, held.length, false));
    let mut files = process.files.lock();
    files.range_locks.unmark_busy(&held.file);
    unlocked.map_err(|errno| Error::Lock { errno })?;
    // Another thread may have removed the mapping meanwhile. A descriptor that is not cached is closed after
    // the guard is dropped, because close(2) waits for the daemon.
    if files.mappings.get(held.mapping).is_some() && files.range_locks.has_room_for_spare() {
        files.range_locks.add_spare(held.mapping, held.file);
    }
    Ok(())
}

/// Creates a new open file description for the mapped file, even if it was renamed or unlinked.
fn reopen(mapping: &Mapping) -> Result<Descriptor, Errno> {
    let access = if mapping.is_writable() { OFlags::RDWR } else { OFlags::RDONLY };
    let path = format!("/proc/self/fd/{}", mapping.descriptor()?.as_raw_fd());
    Descriptor::new(rustix::fs::open(path, access | OFlags::CLOEXEC, FileMode::empty())?)
}
