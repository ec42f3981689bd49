//! Runs the ranks on real machines, through `mpirun` or `srun`, on a mount that exists on all of them.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::{Platform, Run, Site, Task, create_directories};
use crate::apps::Consistency;
use crate::apps::job::Job;
use crate::error::{BenchError, io_error};
use crate::testbed::{Testbed, output_of};

pub(super) struct Launcher<'a> {
    command: &'a str,
    testbed: &'a Testbed,
    /// A directory in the mount. It also holds the executables, so the machines need share nothing else.
    dir: TempDir,
}

impl<'a> Launcher<'a> {
    pub(super) fn new(
        command: &'a str,
        mount: &Path,
        models: &[Consistency],
        testbed: &'a Testbed,
    ) -> Result<Self, BenchError> {
        let mount = std::path::absolute(mount)?;
        // The programs would also run on any other file system, which must not be reported as SciFS.
        output_of(Command::new(testbed.scifs()).arg("status").arg(&mount))?;
        let dir = TempDir::with_prefix_in("scifs-bench-", mount).map_err(io_error("create a directory"))?;
        create_directories(dir.path(), models)?;
        Ok(Self { command, testbed, dir })
    }

    fn file(&self, task: Task<'_>) -> PathBuf {
        match task.platform {
            // The machine of rank 0 may be another one, on which no directory has been created.
            Platform::Tmpfs => Path::new("/dev/shm").join(self.dir.path().file_name().unwrap_or_default()),
            Platform::Scifs(consistency) => self.dir.path().join(consistency.name()).join(task.program.name),
        }
    }
}

impl Site for Launcher<'_> {
    fn run(&self, task: Task<'_>) -> Result<Run, BenchError> {
        let binary = self.dir.path().join(task.program.name);
        if !binary.exists() {
            std::fs::copy(task.binary, &binary).map_err(io_error("copy a program to the mount"))?;
        }
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec {} \"$@\"", self.command), "sh", "-n", &task.ranks.to_string()]);
        // Not every launcher forwards the environment.
        command.args(["env", "APP_SUPERVISED=1"]);
        if let Platform::Scifs(_) = task.platform {
            command.arg(self.testbed.scifs()).args(["exec", "--"]);
        }
        command.arg(binary).args(task.arguments(&self.file(task), "auto"));

        let mut job = Job::start(task.label(), [command], &self.testbed.interrupts)?;
        let outcome = job.supervise(|| Ok(()))?;
        job.finish()?;
        Ok(Run { milliseconds: outcome.nanos / 1e6, checksum: outcome.checksum, usage: Vec::new() })
    }
}
