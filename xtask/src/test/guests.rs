//! Tests in a QEMU guest, for what the host may lack: soft-RoCE, block devices and Debian's kernels.

use std::path::PathBuf;
use std::process::Command;

use super::jvm;
use super::mounts::{scifs_program, with_timeout};
use super::runner::Runner;
use super::rust::{self, Tests};
use crate::error::{Context, Error, output_of};
use crate::setup::{self, Capability};
use crate::{guest, java, paths};

/// A Debian release whose kernel needs the writeback barrier.
const BARRIER_RELEASE: &str = "trixie";

/// Prepares `cargo xtask guest OPTIONS --`, with a timeout that suits emulation on a busy host.
fn in_guest(options: &[&str]) -> Command {
    let mut command = crate::command(&["guest", "--timeout", "1500"]);
    command.args(options).arg("--");
    command
}

/// The script starts its own guest, because one that has mounted the host's root cannot migrate.
pub(super) fn nbd(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Nbd])?;
    let image = guest::prepare(None)?;
    let mut script = with_timeout(&paths::workspace().join("tests/guest/nbd.py"));
    script.args([scifs_program(), image.vmlinux, image.initramfs]);
    runner.count(script.args(image.accelerator.arguments()))
}

/// Tests `cargo xtask guest`. Most of these guests use one CPU, so two tests run at a time.
pub(super) fn command(runner: &Runner, tests: Tests) -> Result<(), Error> {
    tests.run(runner, 2)
}

pub(super) fn rxe(runner: &Runner) -> Result<(), Error> {
    runner.count(in_guest(&["--wire", "none"]).arg("rxe-setup/test.sh"))
}

/// Runs unit tests of `scios` that need RDMA devices.
pub(super) fn units(runner: &Runner, tests: Tests) -> Result<(), Error> {
    // Soft-RoCE has one completion vector for each CPU.
    let mut guest = in_guest(&["--wire", "veth", "--cpus", "2"]);
    guest.arg(rust::unit_test_binary("scios")?).args(["--ignored", "--exact", "--test-threads=1"]);
    runner.count(guest.args(tests.list()?.iter().map(|test| &test.function)))
}

pub(super) fn conformance(runner: &Runner) -> Result<(), Error> {
    runner.count(in_guest(&[]).arg(paths::debug().join("conformance")).arg("rdma"))
}

pub(super) fn lossy_conformance(runner: &Runner) -> Result<(), Error> {
    let mut guest = in_guest(&["--wire", "veth"]);
    runner.count(guest.arg(paths::debug().join("conformance")).args(["rdma", "--loss", "5"]))
}

/// Compiles the program that races stores with revocations from huge folios, which differ between kernels.
fn compile_huge_folio_race() -> Result<PathBuf, Error> {
    let program = paths::debug().join("huge_folios");
    let source = paths::workspace().join("tests/integration/cli/huge_folios.c");
    output_of(Command::new("cc").args(["-O2", "-pthread", "-o"]).args([&program, &source]))?;
    Ok(program)
}

pub(super) fn mounts(runner: &Runner) -> Result<(), Error> {
    let mut guest = in_guest(&["--cpus", "2"]);
    runner.count(guest.arg("tests/guest/programs.sh").args([scifs_program(), paths::debug()]))
}

pub(super) fn data(runner: &Runner) -> Result<(), Error> {
    let race = compile_huge_folio_race()?;
    let mut guest = in_guest(&["--cpus", "2"]);
    runner.count(guest.arg("tests/guest/programs.sh").args([scifs_program(), paths::debug(), race]))
}

pub(super) fn paging(runner: &Runner) -> Result<(), Error> {
    let program = paths::debug().join("paging");
    let source = paths::workspace().join("spread/tests/paging.c");
    output_of(Command::new("cc").args(["-O1", "-o"]).args([&program, &source]))?;
    runner.count(in_guest(&["--cpus", "2"]).arg("tests/guest/paging.sh").args([scifs_program(), program]))
}

pub(super) fn hosts(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Hosts])?;
    let source = paths::workspace().join("tests/hosts/team.c");
    output_of(
        Command::new("cc").args(["-O1", "-fopenmp", "-o"]).args([paths::debug().join("team"), source]),
    )?;
    runner.count(
        in_guest(&["--env=CARGO_TARGET_DIR", "--cpus=2", "--memory=2048"])
            .arg("tests/guest/hosts.sh")
            .arg(scifs_program()),
    )
}

pub(super) fn processors(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Processors])?;
    let models = ["--processor=Haswell-v4", "--processor=Icelake-Server-v2,mpx=on"];
    // On Debian 12's kernel, the guests would also take the pages of the code away from each other.
    let mut guests = in_guest(&[&["--nodes=2", "--debian", BARRIER_RELEASE], &models[..]].concat());
    guests.arg("tests/guest/processors.sh").arg(scifs_program());
    for (name, libraries) in
        [("processors", [].as_slice()), ("dispatch", &["-l:libopenblas64.so.0", "-lx264", "-lm"])]
    {
        let program = paths::debug().join(name);
        let source = paths::workspace().join(format!("spread/tests/{name}.c"));
        output_of(Command::new("cc").args(["-O1", "-o"]).args([&program, &source]).args(libraries))?;
        guests.arg(program);
    }
    runner.count(&guests)
}

pub(super) fn old_kernel(runner: &Runner) -> Result<(), Error> {
    let race = compile_huge_folio_race()?;
    let mut guest = in_guest(&["--cpus", "2", "--debian", BARRIER_RELEASE, "--wire", "none"]);
    runner.count(guest.arg("tests/guest/mounts.sh").args([scifs_program(), paths::debug(), race]))
}

fn compile_apps() -> Result<PathBuf, Error> {
    let apps = paths::debug().join("apps");
    std::fs::create_dir_all(&apps).context(|| format!("create {}", apps.display()))?;
    for name in ["matmul", "sor", "radix", "lu", "roundtrip", "nbody", "tsp", "jacobi", "kmeans", "broadcast"]
    {
        let source = paths::workspace().join(format!("bench/src/apps/{name}.c"));
        output_of(
            Command::new("cc").args(["-O2", "-pthread", "-o"]).args([apps.join(name), source]).arg("-lm"),
        )?;
    }
    Ok(apps)
}

pub(super) fn apps(runner: &Runner) -> Result<(), Error> {
    let apps = compile_apps()?;
    jvm::prepare(runner)?;
    let classes = java::compile("tests/integration/cli/Job.java", "guest")?;
    // These variables select the JDK and its instrumented class library.
    let mut guest = in_guest(&["--env=JAVA_HOME", "--env=XDG_CACHE_HOME", "--cpus=2", "--memory=2048"]);
    runner.count(guest.arg("tests/guest/apps.sh").args([scifs_program(), apps, classes]))
}
