//! Jobs under Debian's Slurm and Open MPI, on hosts with separate namespaces.
//!
//! The packages are only unpacked, and the script lays them over its own view of `/usr` and `/etc`. Installing
//! them would enable three services, and make Open MPI the machine's default `mpirun`.

use super::mounts::with_timeout;
use super::runner::Runner;
use crate::error::Error;
use crate::setup::{self, Capability};
use crate::{apt, java, paths};

const PACKAGES: [&str; 5] = ["slurmctld", "slurmd", "slurm-client", "munge", "openmpi-bin"];

pub(super) fn slurm(runner: &Runner) -> Result<(), Error> {
    setup::require_debian("downloading Slurm")?;
    setup::ensure(&[Capability::Namespaces])?;
    let packages = apt::unpack("slurm", &PACKAGES)?;
    java::build_adapter()?;
    let classes = java::compile("tests/integration/cli/Job.java", "slurm")?;
    let mut script = with_timeout(&paths::workspace().join("tests/slurm.sh"));
    runner.count(script.args([packages, paths::debug(), classes]))
}
