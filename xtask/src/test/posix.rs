//! File system test suites on a mount: pjdfstest, fsx, fio, and our own multi-node exercisers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::mounts::{Mounts, with_timeout};
use super::runner::Runner;
use super::rust::Tests;
use crate::error::{Context, Error};
use crate::paths;
use crate::setup::{self, Capability};
use crate::tools::{FSX, PJDFSTEST};

/// Concurrent fsx processes. Some races appear only when the daemon has to wait for a CPU.
const FSX_PROCESSES: u64 = 5;

const OPTIONS: &str = "memory=512M,allow_other,allow_dev,allow_suid";

pub(super) fn data(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::FileTests])?;
    let mounts = Mounts::up(3, OPTIONS)?;
    for batch in 0..runner.scale.pick(1, 4) {
        fsx(runner, mounts.dir(1), batch)?;
    }
    mounts.run(runner, "fsxr", &["--ops=1000", "--seeds", runner.scale.pick("3", "10")])?;
    for [seed, mode] in [["--seed=1000", "--no-mmap"], ["--seed=2000", "--processes=false"]] {
        mounts.run(runner, "fsxr", &["--ops=1000", "--seeds", runner.scale.pick("1", "5"), seed, mode])?;
    }
    fio(runner, &mounts)
}

pub(super) fn medley(runner: &Runner) -> Result<(), Error> {
    let mounts = Mounts::up(2, OPTIONS)?;
    mounts.run(runner, "medley", &["--seconds", runner.scale.pick("30", "1200")])?;
    // Directories that the user has named may be on another file system, which has no fast path.
    if mounts.is_temporary() {
        let seconds = runner.scale.pick("15", "300");
        mounts.run(runner, "medley", &["--seconds", seconds, "--seed=10000", "--surfaces=file,vm"])?;
    }
    Ok(())
}

pub(super) fn clients(runner: &Runner, tests: Tests) -> Result<(), Error> {
    FSX.ensure()?;
    tests.run(runner, 1)
}

fn config(name: &str) -> PathBuf {
    paths::workspace().join("tests/config").join(name)
}

pub(super) fn pjdfstest(runner: &Runner) -> Result<(), Error> {
    let mounts = Mounts::up(3, OPTIONS)?;
    let dir = mounts.dir(0).join("pjdfstest");
    fs::create_dir(&dir).context(|| format!("create {}", dir.display()))?;
    let mut command = with_timeout(&PJDFSTEST.ensure()?);
    command.arg("-c").arg(config("pjdfstest.toml")).arg("-p").arg(&dir);
    // The EXDEV tests need a second file system.
    runner.count(command.arg("-s").arg(std::env::temp_dir()))
}

/// What one run of fsx does.
#[derive(Clone, Copy)]
pub(super) struct FsxLoad {
    config: &'static str,
    operations: &'static str,
}

impl FsxLoad {
    pub(super) const SMALL: Self = Self { config: "fsx.toml", operations: "3000" };
    pub(super) const HUGE_FOLIOS: Self = Self { config: "fsx-large.toml", operations: "100" };
}

/// Appends the arguments for one fsx run in `dir`.
pub(super) fn fsx_arguments(
    command: &mut Command,
    dir: &Path,
    load: FsxLoad,
    seed: u64,
) -> Result<(), Error> {
    let artifacts = paths::target().join("fsx");
    fs::create_dir_all(&artifacts).context(|| format!("create {}", artifacts.display()))?;
    command.args(["-q", "-N", load.operations, "-S", &seed.to_string(), "-f"]).arg(config(load.config));
    command.arg("-P").arg(artifacts).arg(dir.join(format!("fsx-{seed}")));
    Ok(())
}

/// Runs one batch of seeds concurrently.
fn fsx(runner: &Runner, dir: &Path, batch: u64) -> Result<(), Error> {
    let program = FSX.ensure()?;
    let mut commands = Vec::new();
    for index in 1..=FSX_PROCESSES {
        fsx_arguments(
            commands.push_mut(with_timeout(&program)),
            dir,
            FsxLoad::SMALL,
            batch * FSX_PROCESSES + index,
        )?;
    }
    runner.check_concurrently(&commands)
}

/// Runs mixed I/O on single nodes, then writes on one node and verifies on another with each engine pair.
fn fio(runner: &Runner, mounts: &Mounts) -> Result<(), Error> {
    for (engine, node) in [("psync", 0), ("psync", 1), ("mmap", 0), ("mmap", 1)] {
        let mixed = ["--rw=randrw", "--bs=512-16k", "--do_verify=1"];
        runner.check(&fio_job(mounts.dir(node), "mixed", engine, &mixed))?;
    }
    for (writer, reader) in [("psync", "psync"), ("mmap", "mmap"), ("psync", "mmap"), ("mmap", "psync")] {
        let file = format!("{writer}-{reader}");
        for (node, engine, phase) in [(0, writer, "--do_verify=0"), (1, reader, "--verify_only")] {
            runner.check(&fio_job(mounts.dir(node), &file, engine, &["--rw=randwrite", "--bs=4k", phase]))?;
        }
    }
    Ok(())
}

fn fio_job(dir: &Path, file: &str, engine: &str, more: &[&str]) -> Command {
    let mut command = with_timeout(Path::new("fio"));
    command.args([
        "--name=job",
        "--size=16m",
        "--verify=crc32c",
        "--verify_fatal=1",
        // Do not leave a state file in the working directory.
        "--verify_state_save=0",
        "--randseed=7",
        "--minimal",
        "--output=/dev/null",
    ]);
    command.arg(format!("--ioengine={engine}")).arg(format!("--filename={}", dir.join(file).display()));
    command.args(more);
    command
}
