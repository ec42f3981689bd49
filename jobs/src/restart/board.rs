//! The control directory, through which the launchers of a job agree on its [`Record`].
//!
//! Each record is an extended attribute that is named after its step and created exclusively, so a step has
//! one successor even if several launchers believe that they lead. The highest one counts.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, fgetxattr, flistxattr, fremovexattr, fsetxattr};
use rustix::io::Errno;

use super::error::RunError;
use super::record::Record;
use crate::error::{IoContext, JobError};
use crate::rendezvous::{RankFile, check_private, unless_gone};

/// The entry of a state directory that marks it as a job's, and is not rolled back.
pub(crate) const CONTROL_DIR: &str = ".scifs-job";
const RECORD_PREFIX: &str = "user.step.";
const RECORD_BYTES_MAX: usize = 32 << 10;
const NAMES_BYTES_MAX: usize = 4 << 10;
const LEADER_FILE: &str = "leader";

#[derive(Debug)]
pub(super) struct Board {
    path: PathBuf,
    dir: File,
}

impl Board {
    /// Enters a state directory, and marks it unless it has a mark or other files already.
    pub(super) fn create(state: &Path) -> Result<Self, RunError> {
        fs::DirBuilder::new().recursive(true).mode(0o775).create(state).context("create", state)?;
        enter(state)?;
        let path = Path::new(CONTROL_DIR);
        // The mark precedes all files of a job, so it must be looked up after them.
        if fs::read_dir(".").context("list", state)?.next().is_some() && !path.exists() {
            return Err(RunError::NotEmpty(state.into()));
        }
        match fs::DirBuilder::new().mode(0o700).create(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => result.context("create", state.join(path))?,
        }
        Self::open_entered(state)
    }

    /// Enters a state directory that has been marked.
    pub(super) fn open(state: &Path) -> Result<Self, RunError> {
        enter(state)?;
        Self::open_entered(state)
    }

    fn open_entered(state: &Path) -> Result<Self, RunError> {
        let shown = state.join(CONTROL_DIR);
        let opened =
            File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(CONTROL_DIR);
        let dir = unless_gone(opened).context("open", &shown)?.ok_or(RunError::Gone)?;
        check_private(&shown, &dir.metadata().context("look up", &shown)?)?;
        Ok(Self { path: CONTROL_DIR.into(), dir })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    fn steps(&self) -> Result<Vec<u64>, JobError> {
        let mut names = [0; NAMES_BYTES_MAX];
        let length = flistxattr(&self.dir, &mut names).context("read", &self.path)?;
        let step_of = |name| str::from_utf8(name).ok()?.strip_prefix(RECORD_PREFIX)?.parse().ok();
        Ok(names[..length].split(|byte| *byte == 0).filter_map(step_of).collect())
    }

    /// Returns the current step, or 0 before the first.
    pub(super) fn step(&self) -> Result<u64, JobError> {
        Ok(self.steps()?.into_iter().max().unwrap_or(0))
    }

    pub(super) fn record(&self) -> Result<Option<Record>, JobError> {
        let mut value = vec![0; RECORD_BYTES_MAX];
        loop {
            let Some(step) = self.steps()?.into_iter().max() else { return Ok(None) };
            match fgetxattr(&self.dir, format!("{RECORD_PREFIX}{step}"), &mut value[..]) {
                Ok(length) => {
                    return serde_json::from_slice(&value[..length]).map(Some).context("parse", &self.path);
                }
                // The job has advanced in the meantime.
                Err(Errno::NODATA) => {}
                Err(errno) => return Err(errno).context("read", &self.path),
            }
        }
    }

    /// Makes a record the current one, unless its step has been taken. Only [`Self::record`] tells for certain
    /// whether it has counted, because the attribute of an old step can be created again.
    pub(super) fn propose(&self, record: &Record) -> Result<bool, JobError> {
        let value = serde_json::to_vec(record).context("write", &self.path)?;
        match fsetxattr(&self.dir, format!("{RECORD_PREFIX}{}", record.step), &value, XattrFlags::CREATE) {
            Err(Errno::EXIST) => return Ok(false),
            result => result.context("write", &self.path)?,
        }
        for step in self.steps()?.into_iter().filter(|step| *step < record.step) {
            match fremovexattr(&self.dir, format!("{RECORD_PREFIX}{step}")) {
                Err(Errno::NODATA) => {}
                result => result.context("write", &self.path)?,
            }
        }
        Ok(true)
    }

    /// Opens the file whose lock makes a launcher the one that proposes the steps.
    pub(super) fn leader_file(&self) -> Result<RankFile, RunError> {
        let path = self.path.join(LEADER_FILE);
        File::options().append(true).create(true).mode(0o600).open(&path).context("create", &path)?;
        RankFile::open(&path)?.ok_or(RunError::Gone)
    }
}

/// Makes a state directory the working directory. The agent uses only relative paths from then on, so that
/// renaming the directory or its ancestors cannot lead it to other files.
fn enter(state: &Path) -> Result<(), RunError> {
    let dir = File::open(state).context("open", state)?;
    if !scifs_client::is_on_mount(dir.as_fd()) {
        return Err(JobError::NotMounted { path: state.into() }.into());
    }
    let metadata = dir.metadata().context("look up", state)?;
    // Its owner has chosen to trust the group.
    if metadata.uid() != rustix::process::getuid().as_raw() || metadata.mode() & 0o002 != 0 {
        return Err(RunError::Shared(state.into()));
    }
    Ok(rustix::process::fchdir(&dir).context("enter", state)?)
}
