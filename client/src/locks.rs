//! Cluster-wide locks on ranges of mapped memory, implemented as OFD record locks on the file.
//!
//! Each lock has its own open file description, so threads of one process exclude each other and any thread
//! can release any lock.

use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::atomic::{Ordering, fence};

use rustix::fs::{Mode as FileMode, OFlags};
use rustix::io::Errno;

use crate::descriptor::Descriptor;
use crate::error::Error;
use crate::registry::{HeldLock, Mapping, registry};
use crate::sys::{self, Kind};

/// Maximum number of idle descriptors cached for later locks.
const SPARE_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Shared access.
    Read,
    /// Exclusive access.
    Write,
}

impl From<Mode> for Kind {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::Read => Self::Read,
            Mode::Write => Self::Write,
        }
    }
}

/// Acquires a lock, blocking if `wait` is set.
pub(crate) fn lock(address: usize, length: usize, mode: Mode, wait: bool) -> Result<(), Error> {
    if length == 0 {
        return Err(Error::NoLength);
    }
    let (mapping, spare) = {
        let mut registry = registry();
        let mapping = registry.containing(address, length)?;
        let spare = registry.spare.iter().position(|(owner, _)| *owner == mapping.address);
        (mapping, spare.map(|at| registry.spare.swap_remove(at).1))
    };
    if mode == Mode::Write && !mapping.writable() {
        return Err(Error::LockReadOnly);
    }
    let spare = spare.filter(|file| file.get().is_ok());
    let file = spare.map_or_else(|| reopen(&mapping), Ok)?;
    let offset = mapping.offset + (address - mapping.address) as u64;
    registry().busy.extend(file.number());
    let locked = file.get().and_then(|file| sys::set_lock(file, mode.into(), offset, length, wait));
    let mut registry = registry();
    registry.busy.retain(|number| Some(*number) != file.number());
    locked.map_err(|errno| match errno {
        Errno::AGAIN | Errno::ACCESS if !wait => Error::Locked,
        Errno::INTR => Error::Interrupted,
        errno => Error::Lock { errno },
    })?;
    registry.held.push(HeldLock { address, length, mode, offset, mapping: mapping.address, file });
    drop(registry);
    fence(Ordering::SeqCst);
    Ok(())
}

/// Releases the lock with exactly this range and mode.
pub(crate) fn unlock(address: usize, length: usize, mode: Mode) -> Result<(), Error> {
    fence(Ordering::SeqCst);
    let held = {
        let mut registry = registry();
        let same = |held: &HeldLock| (held.address, held.length, held.mode) == (address, length, mode);
        let at = registry.held.iter().position(same).ok_or(Error::NotLocked)?;
        let held = registry.held.swap_remove(at);
        registry.busy.extend(held.file.number());
        held
    };
    // Unlock explicitly: closing is not enough if a child holds a duplicate of the descriptor.
    let unlocked =
        held.file.get().and_then(|file| sys::set_lock(file, Kind::Unlock, held.offset, held.length, false));
    let mut registry = registry();
    registry.busy.retain(|number| Some(*number) != held.file.number());
    unlocked.map_err(|errno| Error::Lock { errno })?;
    if registry.spare.len() < SPARE_MAX && registry.mappings.contains_key(&held.mapping) {
        registry.spare.push((held.mapping, held.file));
    }
    Ok(())
}

/// Creates a new open file description for the mapped file, even if it was renamed or unlinked.
fn reopen(mapping: &Mapping) -> Result<Descriptor, Error> {
    let access = if mapping.writable() { OFlags::RDWR } else { OFlags::RDONLY };
    let open = |file: BorrowedFd<'_>| {
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        rustix::fs::open(path, access | OFlags::CLOEXEC, FileMode::empty())
    };
    mapping.file.get().and_then(open).and_then(Descriptor::new).map_err(|errno| Error::Lock { errno })
}
