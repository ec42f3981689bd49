//! Tests of `scifs java` and the JVM adapter.

use std::path::Path;
use std::process::Command;

use super::framework::Framework;
use super::mounts::{scifs_program, with_timeout};
use super::runner::Runner;
use super::rust::Tests;
use crate::error::{Context, Error, output_of};
use crate::manual::page::read_text;
use crate::once::Once;
use crate::setup::{self, Capability};
use crate::{bench, java, paths};

/// The JUnit classes that have suites of their own. [`acceptance`] runs all others.
const DIFFERENTIAL: &str = "DifferentialTest";
const APPLICATIONS: &str = "ApplicationTest";
const SERVERS: &str = "ServerTest";
const MEMORY_MODEL: &str = "MemoryModelTest";

/// The tag of the annotation `@Rotating`. Only [`features`] and [`programs`] run the tests that have it.
const ROTATING: &str = "rotating";

/// Builds the adapter and lets it instrument the JDK, which would be slow in a guest and delay a test.
pub(super) fn prepare(runner: &Runner) -> Result<(), Error> {
    static PREPARED: Once = Once::new();
    PREPARED.run(|| {
        setup::ensure(&[Capability::Mpi, Capability::Namespaces])?;
        java::build_adapter()?;
        let mut scifs = with_timeout(&scifs_program());
        output_of(&mut runner.confine(scifs.args(["java", "--nodes", "1", "-version"]))).map(drop)
    })
}

pub(super) fn launcher(runner: &Runner, tests: Tests) -> Result<(), Error> {
    prepare(runner)?;
    // Each test starts several JVMs, and some measure how soon a failure ends them.
    tests.run(runner, 2)
}

/// Checks the format of all modules, and tests all except that of the acceptance tests.
pub(super) fn units(runner: &Runner) -> Result<(), Error> {
    java::build_adapter()?;
    runner.lint(maven().arg("spotless:check"))?;
    count_junit(runner, &["--projects=!tests"], None)
}

pub(super) fn differential(runner: &Runner) -> Result<(), Error> {
    run_classes(runner, DIFFERENTIAL)
}

pub(super) fn memory_model(runner: &Runner) -> Result<(), Error> {
    run_classes(runner, MEMORY_MODEL)
}

pub(super) fn applications(runner: &Runner) -> Result<(), Error> {
    run_classes(runner, APPLICATIONS)
}

pub(super) fn servers(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Load])?;
    run_classes(runner, SERVERS)
}

pub(super) fn acceptance(runner: &Runner) -> Result<(), Error> {
    run_classes(runner, &format!("*,!{DIFFERENTIAL},!{APPLICATIONS},!{SERVERS},!{MEMORY_MODEL}"))
}

pub(super) fn features(runner: &Runner) -> Result<(), Error> {
    run_junit(runner, &format!("*,!{DIFFERENTIAL}"), ROTATING)
}

pub(super) fn programs(runner: &Runner) -> Result<(), Error> {
    run_junit(runner, DIFFERENTIAL, ROTATING)
}

/// The benchmark is written in Java, whatever the language of its applications.
pub(super) fn papers(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Fuse])?;
    prepare(runner)?;
    bench::build_jar()?;
    let mut benchmark = bench::papers_command(&paths::debug().join("scifs-bench"))?;
    // MemX is left to the tests of the benchmark `memory`. It compares with swap, and the kernel often kills a
    // program that swaps in a small cgroup.
    runner.check(benchmark.args(["--rounds=1", "--effort=5", "--only=Kaffemik,Khazana,Libra,Plurix"]))
}

pub(super) fn speed_up(runner: &Runner) -> Result<(), Error> {
    setup::ensure(&[Capability::Fuse, Capability::Hosts, Capability::Spread, Capability::Peers])?;
    bench::build_jar()?;
    let out = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    let chart = out.path().join("chart.svg");
    // Each run must keep the bars of the earlier ones. The second covers the three peers.
    for applications in ["xz,muscle", "xargs,make,pool", "quicksort"] {
        let mut benchmark = bench::speed_up_command(&scifs_program());
        benchmark.args(["applications", "--link", "lan", "--rounds", "1", "--only", applications]);
        // So small a program would thrash if its daemon had to fit into the same cgroup. With swap,
        // the kernel might kill it.
        benchmark.args(["--memory", "--size=48M", "--memory", "--limit=node", "--memory", "--no-swap"]);
        runner.check(benchmark.arg("--chart").arg(&chart))?;
    }
    let drawing = std::fs::read_to_string(&chart).context(|| format!("read {}", chart.display()))?;
    for title in ["xz", "MUSCLE", "xargs", "GNU parallel", "distcc", "Dask", "quicksort"] {
        if !drawing.contains(&format!(">{title}<")) {
            runner.fail(&format!("the chart lacks {title}:\n{drawing}"));
        }
    }
    missing_program(runner, &chart)
}

/// Checks that a program that is not installed fails the benchmark, and loses its old bar.
fn missing_program(runner: &Runner, chart: &Path) -> Result<(), Error> {
    let table = chart.with_extension("tsv");
    let old_rows = read_text(&table)? + "xsbench\t2.0\t1.0\t1.0\t-\n";
    std::fs::write(&table, old_rows).context(|| format!("write {}", table.display()))?;
    let mut benchmark = bench::speed_up_command(&scifs_program());
    benchmark.args(["applications", "--link", "lan", "--only", "xsbench", "--chart"]).arg(chart);
    // A program of that name that someone has built must not be found. Debian has no package of it.
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).filter(|dir| !dir.join("XSBench").exists());
    benchmark.env("PATH", std::env::join_paths(dirs).expect("the directories come from a PATH"));
    let output = runner.confine(&benchmark).output().context(|| "start the benchmark".into())?;
    let is_reported = String::from_utf8_lossy(&output.stdout).contains("FAILED xsbench");
    if output.status.code() == Some(1) && is_reported && !read_text(&table)?.contains("xsbench") {
        runner.pass();
    } else {
        runner.fail(&format!("a missing program must fail the benchmark and leave the chart: {output:?}"));
    }
    Ok(())
}

fn run_classes(runner: &Runner, pattern: &str) -> Result<(), Error> {
    run_junit(runner, pattern, &format!("!{ROTATING}"))
}

/// Runs the tests that match both a pattern of classes and a tag expression.
fn run_junit(runner: &Runner, pattern: &str, tags: &str) -> Result<(), Error> {
    static PROGRAMS_BUILT: Once = Once::new();
    prepare(runner)?;
    // Packaging the agent again would rewrite its jar while other suites use it. The module of the tests
    // is compiled below, where Maven would not reuse the classes of this build.
    PROGRAMS_BUILT.run(|| java::package(java::ADAPTER_POM, &["--projects=!agent,!tests"]))?;
    let groups = format!("-Dgroups={tags}");
    let binary = format!("-Dscifs.binary={}", scifs_program().display());
    count_junit(runner, &["--projects=api,tests", &groups, &binary], Some(pattern))
}

fn count_junit(runner: &Runner, options: &[&str], pattern: Option<&str>) -> Result<(), Error> {
    let command = |pattern: Option<&str>| {
        let mut maven = maven();
        maven.args(options).arg("test").args(pattern.map(|pattern| format!("-Dtest={pattern}")));
        // A pattern matches nothing in most modules. The runner notices if no test runs at all.
        maven.arg("-Dsurefire.failIfNoSpecifiedTests=false");
        maven
    };
    runner.count_each(Framework::Junit, command(pattern), |test| Ok(command(Some(test))))
}

fn maven() -> Command {
    java::maven(java::ADAPTER_POM)
}
