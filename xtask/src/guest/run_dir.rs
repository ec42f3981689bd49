//! The log directory of one run, `target/guest/run/PID-N`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::error::{Context, Error};
use crate::paths::remove_dir;

/// Removed after a successful run. The logs of a failed run remain until the next run starts.
#[derive(Debug)]
pub(super) struct RunDir {
    pub(super) path: PathBuf,
}

impl RunDir {
    /// Creates the directory and removes those of processes that have exited.
    pub(super) fn create() -> Result<RunDir, Error> {
        static RUNS: AtomicU32 = AtomicU32::new(0);
        let parent = crate::paths::guest().join("run");
        for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let owner = name.split('-').next().unwrap_or_default();
            if !Path::new("/proc").join(owner).exists() {
                remove_dir(&entry.path())?;
            }
        }
        let run = RUNS.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("{}-{run}", std::process::id()));
        remove_dir(&path)?;
        fs::create_dir_all(&path).context(|| format!("create {}", path.display()))?;
        Ok(RunDir { path })
    }

    pub(super) fn remove(self) -> Result<(), Error> {
        remove_dir(&self.path)
    }
}
