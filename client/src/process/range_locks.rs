//! The descriptors behind this process's locks on ranges of mapped memory.

use std::os::fd::RawFd;

use crate::mapping::table::Handle;
use crate::sys::{self, Descriptor};

/// Maximum number of idle descriptors cached for later locks.
const SPARE_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Shared access.
    Read,
    /// Exclusive access.
    Write,
}

/// A lock held by this process. It owns its open file description, so closing that affects no other lock.
#[derive(Debug)]
pub(crate) struct HeldLock {
    pub(crate) address: usize,
    pub(crate) length: usize,
    pub(crate) mode: Mode,
    /// File offset of `address`.
    pub(crate) offset: u64,
    pub(crate) mapping: Handle,
    pub(crate) file: Descriptor,
}

#[derive(Debug)]
struct Spare {
    mapping: Handle,
    file: Descriptor,
}

#[derive(Debug)]
pub(crate) struct RangeLocks {
    held: Vec<HeldLock>,
    /// Idle descriptors. They are cached because an open costs as much as a lock.
    spare: Vec<Spare>,
    /// Descriptors that a thread owns during a lock or unlock call. A forked child must close its duplicates,
    /// which would otherwise keep those locks alive.
    busy: Vec<RawFd>,
}

impl RangeLocks {
    pub(super) const fn new() -> Self {
        Self { held: Vec::new(), spare: Vec::new(), busy: Vec::new() }
    }

    pub(crate) fn add_held(&mut self, lock: HeldLock) {
        self.held.push(lock);
    }

    /// Removes a lock with exactly this range and mode.
    pub(crate) fn take_held(&mut self, address: usize, length: usize, mode: Mode) -> Option<HeldLock> {
        let is_same = |held: &HeldLock| held.address == address && held.length == length && held.mode == mode;
        let index = self.held.iter().position(is_same)?;
        Some(self.held.swap_remove(index))
    }

    pub(crate) fn has_room_for_spare(&self) -> bool {
        self.spare.len() < SPARE_MAX
    }

    pub(crate) fn add_spare(&mut self, mapping: Handle, file: Descriptor) {
        self.spare.push(Spare { mapping, file });
    }

    pub(crate) fn take_spare(&mut self, mapping: Handle) -> Option<Descriptor> {
        let index = self.spare.iter().position(|spare| spare.mapping == mapping)?;
        Some(self.spare.swap_remove(index).file)
    }

    pub(crate) fn mark_busy(&mut self, file: &Descriptor) {
        self.busy.extend(file.number());
    }

    pub(crate) fn unmark_busy(&mut self, file: &Descriptor) {
        self.busy.retain(|number| Some(*number) != file.number());
    }

    /// Closes the descriptors of a mapping, which releases its locks.
    pub(crate) fn close_all_of(&mut self, mapping: Handle) {
        self.held.retain(|held| held.mapping != mapping);
        self.spare.retain(|spare| spare.mapping != mapping);
    }

    /// Closes the child's duplicates, which does not release the parent's locks.
    pub(super) fn close_in_child(&mut self) {
        self.held.clear();
        self.spare.clear();
        for number in self.busy.drain(..) {
            sys::close_inherited(number);
        }
    }
}
