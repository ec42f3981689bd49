//! Jobs under Debian's Slurm and Open MPI, on hosts with separate namespaces.
//!
//! The packages are only unpacked, and the script lays them over its own view of `/usr` and `/etc`. Installing
//! them would enable three services, and make Open MPI the machine's default `mpirun`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::mounts::with_timeout;
use super::runner::Runner;
use crate::apt::Apt;
use crate::error::{Context, Error, output_of};
use crate::setup::{self, Capability};
use crate::{java, paths};

const PACKAGES: [&str; 5] = ["slurmctld", "slurmd", "slurm-client", "munge", "openmpi-bin"];

pub(super) fn slurm(runner: &Runner) -> Result<(), Error> {
    setup::require_debian("downloading Slurm")?;
    setup::ensure(&[Capability::Namespaces])?;
    let packages = unpack_packages()?;
    java::build_adapter()?;
    let classes = java::compile("tests/integration/cli/Job.java", "slurm")?;
    let mut script = with_timeout(&paths::workspace().join("tests/slurm.sh"));
    runner.count(script.args([packages, paths::debug(), classes]))
}

/// Returns a directory with the files of the packages and of their dependencies, unless they are installed.
fn unpack_packages() -> Result<PathBuf, Error> {
    let unpacked = paths::target().join("tools/slurm");
    let _lock = paths::lock("apt")?;
    if unpacked.exists() {
        return Ok(unpacked);
    }
    let work = paths::target().join("tools/slurm.partial");
    paths::remove_dir(&work)?;
    let tree = work.join("tree");
    for dir in [work.join("partial"), tree.join("usr"), tree.join("etc")] {
        fs::create_dir_all(&dir).context(|| format!("create {}", dir.display()))?;
    }
    if download(&work).is_err() {
        // The package lists may be missing, as in container images, or stale.
        Apt::default().update()?;
        download(&work)?;
    }
    for entry in fs::read_dir(&work).context(|| format!("list {}", work.display()))?.flatten() {
        if entry.path().extension().is_some_and(|extension| extension == "deb") {
            output_of(Command::new("dpkg-deb").arg("--extract").arg(entry.path()).arg(&tree))?;
        }
    }
    fs::rename(&tree, &unpacked).context(|| format!("create {}", unpacked.display()))?;
    paths::remove_dir(&work)?;
    Ok(unpacked)
}

fn download(dir: &Path) -> Result<(), Error> {
    let mut apt = Apt::default().get();
    apt.args(["install", "--download-only", "--yes", "--quiet=2", "--no-install-recommends"]);
    // Nothing outside `dir` changes, so there is no need to wait for another apt.
    apt.args(["-o", "Debug::NoLocking=1", "-o"]).arg(format!("Dir::Cache::archives={}", dir.display()));
    output_of(apt.args(PACKAGES)).map(drop)
}
