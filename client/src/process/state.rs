//! All state of the process that needs a lock.

use std::sync::Arc;

use super::anchors::Anchors;
use super::barrier_files::BarrierFiles;
use super::enrolments::Enrolments;
use super::range_locks::RangeLocks;
use super::thread::THREAD;
use crate::error::Error;
use crate::mapping::control;
use crate::mapping::fast_path::Sessions;
use crate::mapping::open::{Mapping, OpenMappings};
use crate::mapping::table::{self, File};
use crate::sys::Lock;

/// The fields are in lock order. The fork handler takes them all, so holding any of them delays fork(2).
#[derive(Debug)]
pub(crate) struct Process {
    /// Held across requests to a daemon, which time out.
    pub(crate) sessions: Sessions,
    /// Never held while waiting for another process.
    pub(crate) files: Lock<Files>,
    /// Held while a claim is taken.
    pub(crate) enrolments: Lock<Enrolments>,
    /// Held with all signals blocked.
    pub(crate) anchors: Lock<Anchors>,
}

/// The files that the library keeps open. A forked child keeps only those of the mappings.
#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) mappings: OpenMappings,
    pub(crate) range_locks: RangeLocks,
    pub(crate) barriers: BarrierFiles,
}

pub(super) static PROCESS: Process = Process {
    sessions: Lock::new(Vec::new()),
    files: Lock::new(Files {
        mappings: OpenMappings::new(),
        range_locks: RangeLocks::new(),
        barriers: BarrierFiles::new(),
    }),
    enrolments: Lock::new(Enrolments::new()),
    anchors: Lock::new(Anchors::new()),
};

/// A place in one of the library's own mappings.
#[derive(Debug)]
pub(crate) struct Resolved {
    pub(crate) mapping: Arc<Mapping>,
    /// The offset in the file.
    pub(crate) offset: u64,
}

impl Process {
    /// Returns the mapping that a table entry belongs to, if this library created it.
    pub(crate) fn mapping_of(&self, file: &File) -> Option<Arc<Mapping>> {
        let handle = file.handle?;
        self.files.lock().mappings.get(handle)
    }

    /// Translates an address range that must lie within one of the library's own mappings.
    pub(crate) fn resolve(&self, address: usize, length: usize) -> Result<Resolved, Error> {
        if let Some(range) = table::find(address)
            && length <= range.end - address
            && let Some(mapping) = self.mapping_of(&range.file)
        {
            return Ok(Resolved { mapping, offset: range.offset_of(address) });
        }
        Err(Error::NotMapped { address })
    }

    /// Implements [`crate::threads::release_unmapped`].
    pub(crate) fn release_unmapped(&self) {
        self.enrolments.lock().retain(|secret| {
            THREAD.with(|thread| thread.holds_lock_in(secret))
                || table::search(|range| range.file.key.secret == secret).is_some()
        });
        control::close_unused();
    }
}
