//! Lets a worker answer a process's most frequent system calls without a round trip.
//!
//! A process with a single thread learns about the world only when rank 0 sends that thread back. Rank 0 then
//! adds a [`Foresight`], which is true at that moment. The worker answers from it until the thread next returns,
//! or reads a clock. To all observers, the process has made those calls at once, and has then been slow.

mod lookups;
mod reads;

use std::path::Path;

pub(crate) use lookups::share_facts_of_rank;
use rustix::io::Result;
use serde::{Deserialize, Serialize};

use crate::clocks;
use crate::cpu::Call;

/// What travels to the worker with a thread.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Foresight {
    directories: lookups::Confirmation,
    window: Option<reads::Window>,
}

/// What returns with the thread.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Feedback {
    /// The directories that the next foresight should cover.
    directories: Vec<lookups::DirectoryPath>,
    /// How much of the window the program has read.
    consumed_bytes: usize,
}

/// The part of a thread of rank 0.
#[derive(Debug, Default)]
pub(crate) struct Scout {
    lookups: lookups::Scout,
    reads: reads::Scout,
}

impl Scout {
    /// Takes the descriptors that the previous program has opened, and has shared with nobody.
    pub(crate) fn new(private_files: &[i32]) -> Self {
        Self { reads: reads::Scout::new(private_files), ..Self::default() }
    }

    /// Returns those for the next program.
    pub(crate) fn private_files_after_exec(&self) -> Vec<i32> {
        self.reads.private_files_after_exec()
    }

    /// Learns from a call that rank 0 has made. Returns whether a worker would usually have answered it.
    pub(crate) fn observe(
        &mut self,
        call: Call,
        result: Result<usize>,
        is_alone: bool,
        is_away: bool,
    ) -> bool {
        if !is_alone {
            *self = Self::default();
            return false;
        }
        let is_repeated_read = self.reads.observe(call, result);
        let is_failed_lookup = self.lookups.observe(call, result, is_away);
        is_repeated_read || is_failed_lookup
    }

    /// This must be the last thing that rank 0 does for the thread before it leaves.
    pub(crate) fn look_ahead(&mut self) -> Foresight {
        let window = self.reads.read_ahead();
        Foresight { directories: self.lookups.confirm(), window }
    }

    /// This must be the first thing that rank 0 does for the thread when it is back.
    pub(crate) fn settle(&mut self, feedback: Feedback) {
        self.reads.advance(feedback.consumed_bytes);
        self.lookups.want(feedback.directories);
    }
}

/// The part of a carrier.
#[derive(Debug, Default)]
pub(crate) struct Oracle {
    lookups: lookups::Cache,
    reads: reads::Buffer,
}

impl Oracle {
    pub(crate) fn receive(&mut self, foresight: Foresight) {
        self.lookups.receive(foresight.directories);
        self.reads = reads::Buffer::new(foresight.window);
        clocks::forget_readings();
    }

    /// Returns `None` if the call needs rank 0.
    pub(crate) fn answer(&mut self, call: Call) -> Option<Result<usize>> {
        if clocks::has_been_read() {
            return None;
        }
        self.reads.answer(call).map(Ok).or_else(|| self.lookups.answer(call).map(Err))
    }

    pub(crate) fn feedback(&mut self) -> Feedback {
        Feedback { directories: self.lookups.wanted(), consumed_bytes: self.reads.consumed_bytes() }
    }
}

/// Returns whether a file system is on this machine, and has only ordinary files with accurate times.
fn is_plain_file_system(file: impl std::os::fd::AsFd) -> bool {
    const ZFS_SUPER_MAGIC: i64 = 0x2fc1_2fc1;
    rustix::fs::fstatfs(file).is_ok_and(|status| {
        crate::procfs::LOCAL_FILE_SYSTEMS.contains(&status.f_type)
            || [libc::OVERLAYFS_SUPER_MAGIC, ZFS_SUPER_MAGIC].contains(&status.f_type)
    })
}

fn as_path(bytes: &[u8]) -> &Path {
    use std::os::unix::ffi::OsStrExt;
    Path::new(std::ffi::OsStr::from_bytes(bytes))
}
