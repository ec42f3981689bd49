//! The identities under which this process locks mutexes.
//!
//! Before a process first locks something in a file, it *enrols*: it picks a random [`ProcessId`] and holds a
//! claim on that number, which tells other processes that it is alive.

use std::collections::BTreeMap;

use rustix::io::Errno;
use rustix::rand::{GetRandomFlags, getrandom};
use scifs_abi as abi;

use crate::mapping::control;
use crate::mapping::table::File;
use crate::primitives::ProcessId;
use crate::sys;

#[derive(Debug)]
struct Enrolment {
    process: ProcessId,
    /// The version of the mapping table at which the claim was known to exist.
    version: u64,
    _claim: sys::Range,
}

/// Keyed by the secret of the file's key, which differs between files and between mounts.
#[derive(Debug)]
pub(crate) struct Enrolments(BTreeMap<u64, Enrolment>);

impl Enrolments {
    pub(super) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Returns the process's identity in a file that was mapped at this version of the table.
    pub(crate) fn enrol(&mut self, file: File, version: u64) -> Result<ProcessId, Errno> {
        // An expulsion ends the claim and fences the existing mappings. A later mapping needs a new identity.
        if let Some(enrolment) = self.0.get_mut(&file.key.secret)
            && (enrolment.version >= version || control::is_claimed(file, enrolment.process.get())?)
        {
            enrolment.version = enrolment.version.max(version);
            return Ok(enrolment.process);
        }
        loop {
            let mut random = [0; 8];
            getrandom(&mut random, GetRandomFlags::empty())?;
            let Some(process) = ProcessId::new(u64::from_ne_bytes(random)) else { continue };
            match control::claim(file, process.get(), abi::claim::EXCLUSIVE) {
                Ok(claim) => {
                    self.0.insert(file.key.secret, Enrolment { process, version, _claim: claim });
                    return Ok(process);
                }
                // Another process has picked the same number.
                Err(Errno::AGAIN) => {}
                Err(errno) => return Err(errno),
            }
        }
    }

    /// Ends the claims in the files whose secret `keep` rejects.
    pub(super) fn retain(&mut self, keep: impl Fn(u64) -> bool) {
        self.0.retain(|secret, _| keep(*secret));
    }

    pub(super) fn forget_in_child(&mut self) {
        for enrolment in std::mem::take(&mut self.0).into_values() {
            // The claim is not mapped in the child, so unmapping it could hit something else.
            std::mem::forget(enrolment);
        }
    }
}
