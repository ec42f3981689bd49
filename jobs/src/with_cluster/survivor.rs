//! The file through which a restartable job tells an enclosing `scifs with-cluster` that it handles failures.

use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::os::unix::process::parent_id;
use std::path::Path;
use std::process::Command;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Signal, parent_process_death_signal};

use crate::children;
use crate::error::{IoContext, JobError};

/// Names the file.
const VARIABLE: &str = "SCIFS_SURVIVOR_FILE";

/// The offset of the byte that says whether the latest restartable job has succeeded.
const SUCCESS: u64 = 2;

/// A declaration that the command survives the loss of ranks and nodes. Each has a byte of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Survivor {
    /// The job has its own launcher, because the command does other things too.
    WithLauncher,
    /// The command is the job's supervisor. If it is killed, its descendants must be killed at once.
    Supervisor,
}

impl Survivor {
    pub(crate) fn is_enclosed() -> bool {
        std::env::var_os(VARIABLE).is_some()
    }

    /// Makes the declaration for this process, if it runs under `scifs with-cluster`.
    pub(crate) fn declare(can_supervise: bool) -> Result<Option<Self>, JobError> {
        let Some(path) = std::env::var_os(VARIABLE) else { return Ok(None) };
        // An adopted orphan has the same parent as the command, but fork(2) has cleared its signal.
        let is_command = Path::new(&path).starts_with(format!("/proc/{}", parent_id()))
            && parent_process_death_signal() == Ok(Some(Signal::KILL));
        // A supervisor would pause and kill the children that a shell has started before its exec.
        let is_supervisor = can_supervise && is_command && children::list(&[]).is_empty();
        let survivor = if is_supervisor { Self::Supervisor } else { Self::WithLauncher };
        set_flag(&path, SUCCESS, false)?;
        set_flag(&path, survivor as u64, true)?;
        Ok(Some(survivor))
    }

    /// Says that whatever the command does next is no part of the restartable job.
    pub(crate) fn report_success() -> Result<(), JobError> {
        match std::env::var_os(VARIABLE) {
            Some(path) => set_flag(&path, SUCCESS, true),
            None => Ok(()),
        }
    }
}

fn set_flag(path: &OsStr, offset: u64, value: bool) -> Result<(), JobError> {
    let file = File::options().write(true).open(path);
    file.and_then(|file| file.write_all_at(&[value.into()], offset))
        .context("reach scifs with-cluster through", path)
}

pub(super) struct SurvivorFile(File);

impl SurvivorFile {
    pub(super) fn new() -> Result<Self, JobError> {
        Ok(Self(memfd_create("scifs-survivor", MemfdFlags::CLOEXEC).context("call", "memfd_create")?.into()))
    }

    pub(super) fn export(&self, command: &mut Command) {
        command.env(VARIABLE, format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd()));
    }

    /// Returns the declaration that asks for the most, if there is any.
    pub(super) fn read(&self) -> Option<Survivor> {
        [Survivor::Supervisor, Survivor::WithLauncher]
            .into_iter()
            .find(|survivor| self.is_set(*survivor as u64))
    }

    /// Returns whether a restartable job accounts for a failure of the command.
    pub(super) fn covers_failure(&self) -> bool {
        self.read().is_some() && !self.is_set(SUCCESS)
    }

    fn is_set(&self, offset: u64) -> bool {
        let mut flag = [0];
        self.0.read_exact_at(&mut flag, offset).is_ok() && flag != [0]
    }
}
