//! The file through which a restartable job tells an enclosing `scifs with-cluster` that it handles failures.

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
        let file = File::options().write(true).open(&path);
        file.and_then(|file| file.write_all_at(&[1], survivor as u64))
            .context("reach scifs with-cluster through", &path)?;
        Ok(Some(survivor))
    }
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
        let length = self.0.metadata().ok()?.len();
        [Survivor::Supervisor, Survivor::WithLauncher].into_iter().find(|survivor| length > *survivor as u64)
    }
}
