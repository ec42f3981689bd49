//! The test steps. Those that report simple mistakes come first, and those that can overlap come last.

use std::process::Command;

use clap::ValueEnum;

use super::Load::{Background, Exclusive, Light};
use super::tally::{Tally, check, concurrently, count};
use super::{Scale, Step, mounts, output, posix, python, readme, vm};
use crate::cargo::{cargo, cargo_tool};
use crate::error::{Context, Error, output_of};
use crate::python::Venv;
use crate::setup::{self, Capability};
use crate::tools::{DENY, NEXTEST};
use crate::{guest, java, paths};

pub(super) const ALL: &[Step] = &[
    Step::on_source("format", Exclusive, format, "rustfmt"),
    Step::on_source("licences", Exclusive, licences, "licences and sources of dependencies (cargo-deny)"),
    Step::on_build("host", Exclusive, host, "unit tests, and some model checks and integration tests"),
    Step::on_build("scenarios", Exclusive, scenarios, "more model checks, simulations and integration tests"),
    Step::on_build("fuzz", Exclusive, fuzz, "a smoke test of the fuzz targets"),
    Step::on_build("litmus", Exclusive, mounts::litmus, "litmus and stress tests on two and four nodes"),
    Step::on_build("vm", Exclusive, vm::vm, "litmus and stress tests, fsx and kills on the fast path"),
    Step::on_build("exec", Exclusive, super::exec::exec, "Go, static, musl and Python under scifs exec"),
    Step::on_build("jvm", Exclusive, jvm, "the launcher of Java jobs"),
    Step::on_build("junit", Exclusive, junit, "the JVM adapter, compared with plain java"),
    Step::on_build("python", Light, python::python, "the Python package: ruff, mypy and pytest"),
    Step::on_build(
        "whiteboard",
        Light,
        python::whiteboard,
        "the whiteboard example, in two Chromium windows",
    ),
    Step::on_build("wheel", Light, super::wheel::wheel, "the wheel as an ordinary user, with Ray and Dask"),
    Step::on_build("readme", Light, readme::readme, "the examples of the README"),
    Step::on_build("slurm", Light, super::slurm::slurm, "jobs under Slurm and Open MPI, as an ordinary user"),
    Step::on_build("containers", Light, super::containers::containers, "the image and the chart's pods"),
    Step::on_source("chart", Light, super::containers::chart, "the Helm chart, on a real API server"),
    Step::on_build("hostile", Light, hostile, "stopping and killing nodes and processes"),
    Step::on_build("chaos", Light, chaos, "pauses, partitions, joins, leaves and kills under a checked load"),
    Step::on_build("posix", Light, posix::posix, "pjdfstest, fsx and fio on mounts"),
    Step::on_source("lint", Light, lint, "clippy, with warnings as errors"),
    Step::on_build("guest", Background, guest_runner, "the QEMU guest runner"),
    Step::on_build("nbd", Background, guest_nbd, "ext4 and swap on block device exports, in a guest"),
    Step::on_source("rxe", Background, rxe, "the soft-RoCE scripts, in the guest"),
    Step::on_build("verbs", Background, verbs, "fabric conformance over real verbs, in the guest"),
    Step::on_build("verbs-vm", Background, guest_mounts, "mounts and Java on verbs, old kernels, in a guest"),
    Step::on_build("package", Exclusive, package, "the packages, installed in a new Debian root"),
];

/// Returns whether a run includes a step although no step was named.
pub(super) fn runs_by_default(name: &str, scale: Scale) -> bool {
    match name {
        // These steps divide their tests between the two runs.
        "host" | "litmus" | "jvm" | "hostile" | "chaos" | "verbs" => true,
        // The quick run has no time for the first parts of these, which therefore run only by name.
        "vm" | "junit" | "verbs-vm" => scale.has_rest(),
        // In a full run, `host` includes these tests.
        "scenarios" => scale == Scale::Rest,
        // Each takes a new machine minutes. `host` tests block devices too, but without a guest.
        "licences" | "lint" | "nbd" | "posix" => scale.has_rest(),
        // These install large third-party packages.
        "exec" | "whiteboard" | "wheel" | "slurm" | "containers" => scale.has_rest(),
        // `chart` needs conda-forge. `package` comes last because it builds with other features.
        "chart" | "package" => scale == Scale::Full,
        _ => scale.has_quick(),
    }
}

/// A Debian release whose kernel needs the writeback barrier.
const BARRIER_SUITE: &str = "trixie";

/// Installs what a quick run would otherwise install on first use, in the order in which it is needed.
pub(super) fn prepare() -> Result<(), Error> {
    NEXTEST.ensure()?;
    setup::ensure(Capability::value_variants())?;
    Venv::ensure()?;
    guest::prepare(None).map(drop)
}

/// Builds everything at once. Selecting single packages would change feature sets and compile crates again.
pub(super) fn build(scale: Scale) -> Result<(), Error> {
    setup::ensure(&[Capability::Fuse, Capability::Languages])?;
    let mut build = cargo(&["build", "--workspace", "--lib", "--bins", "--examples", "--tests"]);
    crate::cargo::run_build(scale.export(&mut build))
}

fn format(_: Scale) -> Result<Tally, Error> {
    check(&mut cargo(&["fmt", "--all", "--check"]))
}

fn lint(_: Scale) -> Result<Tally, Error> {
    setup::ensure(&[Capability::Languages])?;
    let clippy = |scope: &[&str]| {
        let mut clippy = cargo(&["clippy", "--quiet", "--workspace", "--features=scifs-python/extension"]);
        check(clippy.args(scope).args(["--", "-Dwarnings"]))
    };
    let mut tally = clippy(&["--all-targets"])?;
    // The test crate enables the `mutations` feature. Check the production configuration too.
    // `--examples` keeps the features of dev-dependencies enabled, so other crates are not checked again.
    tally += clippy(&["--exclude=scifs-tests", "--bins", "--examples"])?;
    Ok(tally)
}

fn licences(_: Scale) -> Result<Tally, Error> {
    check(&mut cargo_tool(
        DENY.ensure()?,
        &["--workspace", "--locked", "check", "licenses", "bans", "sources"],
    ))
}

pub(super) fn nextest(scale: Scale, arguments: &[&str]) -> Result<Tally, Error> {
    let mut command = cargo_tool(NEXTEST.ensure()?, &["nextest", "run", "--workspace", "--color=never"]);
    if scale == Scale::Full {
        command.arg("--profile=full");
    }
    count(java::export_agent(scale.export(&mut command)).env("SCIFS_PREBUILT", "1").args(arguments))
}

/// Runs those tests of a filterset that belong to this run. The profile `quick` in `.config/nextest.toml`
/// divides them.
fn nextest_part(scale: Scale, filter: &str, options: &[&str]) -> Result<Tally, Error> {
    let slow = format!("({filter}) & not default()");
    let mut arguments = match scale {
        Scale::Quick => vec!["--profile=quick", "-E", filter],
        Scale::Rest => vec!["--profile=quick", "--ignore-default-filter", "-E", slow.as_str()],
        Scale::Full => vec!["-E", filter],
    };
    arguments.extend_from_slice(options);
    nextest(scale, &arguments)
}

/// The tests of the profile `quick` that the step `scenarios` runs instead of `host`: those that start clusters
/// or explore protocols, except for a sample.
const SCENARIOS: &str = "\
    (package(scifs-tests) | package(scifs-bench) | binary_id(scifs-cli::integration)) \
    - test(/^cli::(bad_input|checkpoint|exec|files|heap|libscifs|messages|mounting|security|watch)::/) \
    - test(/^mount::(multi_node|unmount)::/) \
    - test(/^(cluster_membership|cluster_sim)::|^coherence_model::three_nodes/)";

const HOST_CAPABILITIES: &[Capability] =
    &[Capability::Mpi, Capability::Nbd, Capability::Monitoring, Capability::Watchers, Capability::Namespaces];

fn scenarios(scale: Scale) -> Result<Tally, Error> {
    setup::ensure(HOST_CAPABILITIES)?;
    nextest_part(scale.pick(Scale::Quick, Scale::Full), SCENARIOS, &[])
}

fn host(scale: Scale) -> Result<Tally, Error> {
    setup::ensure(HOST_CAPABILITIES)?;
    let filter = if scale == Scale::Quick { format!("not ({SCENARIOS})") } else { "all()".into() };
    let mut tally = nextest_part(scale, &filter, &[])?;
    if scale.has_quick() {
        tally += count(scale.export(&mut cargo(&["test", "--quiet", "--workspace", "--doc"])))?;
    }
    Ok(tally)
}

fn jvm(scale: Scale) -> Result<Tally, Error> {
    prepare_jvm_tests(scale)?;
    // Each test starts several JVMs, and some measure how soon a failure ends them.
    nextest_part(scale, "test(/^cli::java::/)", &["--run-ignored=only", "--test-threads=2"])
}

fn junit(scale: Scale) -> Result<Tally, Error> {
    prepare_jvm_tests(scale)?;
    let mut maven = java::maven(java::ADAPTER_POM);
    maven.arg("verify").arg(format!("-Dscifs.binary={}", mounts::scifs_program().display()));
    if !scale.has_rest() {
        maven.arg("-DexcludedGroups=slow");
    }
    if !scale.has_quick() {
        maven.arg("-Dgroups=slow");
    }
    count(java::export_agent(scale.export(&mut maven)))
}

fn prepare_jvm_tests(scale: Scale) -> Result<(), Error> {
    setup::ensure(&[Capability::Mpi, Capability::Namespaces])?;
    if scale == Scale::Full {
        setup::ensure(&[Capability::Load])?;
    }
    prepare_jvms()
}

/// Builds the adapter and lets it instrument the JDK, which would be slow in a guest and delay a test.
fn prepare_jvms() -> Result<(), Error> {
    let _spinner = output::spinner("building the JVM adapter".into());
    java::build_adapter()?;
    let mut scifs = mounts::with_timeout(&mounts::scifs_program());
    output_of(java::export_agent(&mut scifs).args(["java", "--nodes", "1", "-version"])).map(drop)
}

fn hostile(scale: Scale) -> Result<Tally, Error> {
    nextest_part(scale, "test(/^mount_hostile::/)", &["--run-ignored=only", "--test-threads=1"])
}

fn chaos(scale: Scale) -> Result<Tally, Error> {
    let runs: &[&str] = match scale {
        Scale::Quick => &["--faults=4 --seed=1", "--replicas=2 --nodes=3 --kinds=expulsion --faults=3"],
        // The first run injects each kind of fault about once.
        Scale::Rest => &["--faults=16 --seed=1", "--replicas=2 --faults=6", "--replicas=3 --faults=3"],
        Scale::Full => &["--faults=200", "--replicas=2 --faults=200", "--replicas=3 --faults=200"],
    };
    let mut tally = Tally::default();
    for arguments in runs {
        tally += count(crate::chaos::command()?.args(arguments.split(' ')))?;
    }
    if scale.has_quick() {
        // A kill without replicas shows that the test detects data loss.
        tally += nextest(scale, &["--run-ignored=only", "-E", "test(/^chaos::/)"])?;
    }
    Ok(tally)
}

fn package(scale: Scale) -> Result<Tally, Error> {
    let out = tempfile::tempdir().context(|| "create a temporary directory".into())?;
    let mut build = crate::command(&["package", "--profile=dev", "--out"]);
    let mut tally = check(scale.export(&mut build).arg(out.path()))?;
    if tally.failed == 0 {
        tally += count(mounts::with_timeout(&paths::workspace().join("tests/package.sh")).arg(out.path()))?;
    }
    Ok(tally)
}

/// Runs the targets without coverage feedback. `scios/fuzz/README.md` explains real fuzzing.
fn fuzz(_: Scale) -> Result<Tally, Error> {
    let mut tally = Tally::default();
    for target in ["frames", "handshake"] {
        let mut command = Command::new(paths::debug().join(target));
        tally += check(command.current_dir(paths::target()).args(["-runs=2000", "-seed=1", "-verbosity=0"]))?;
    }
    Ok(tally)
}

/// Every test boots a guest, so the quick run has only the basic one.
fn guest_runner(scale: Scale) -> Result<Tally, Error> {
    let filter = scale.pick("package(xtask) & test(output_files_and_exit_code)", "package(xtask)");
    nextest(scale, &["--run-ignored=only", "-E", filter])
}

/// The script starts its own guest, because one that has mounted the host's root cannot migrate.
fn guest_nbd(scale: Scale) -> Result<Tally, Error> {
    setup::ensure(&[Capability::Nbd])?;
    let image = guest::prepare(None)?;
    let mut script = mounts::with_timeout(&paths::workspace().join("tests/guest/nbd.py"));
    scale.export(&mut script).args([mounts::scifs_program(), image.vmlinux, image.initramfs]);
    count(script.args(image.accelerator.arguments()))
}

/// Prepares `cargo xtask guest OPTIONS --`, with a timeout that suits emulation on a busy host.
fn in_guest(scale: Scale, options: &[&str]) -> Command {
    let mut command = crate::command(&["guest", "--timeout", "1500"]);
    scale.export(&mut command).args(options).arg("--");
    command
}

fn rxe(scale: Scale) -> Result<Tally, Error> {
    count(in_guest(scale, &["--wire", "none"]).arg("rxe-setup/test.sh"))
}

/// Runs the unit tests that need an RDMA device, and the conformance suite with and without packet loss.
fn verbs(scale: Scale) -> Result<Tally, Error> {
    let suite = paths::debug().join("conformance");
    let mut tally = Tally::default();
    let mut suites = Vec::new();
    if scale.has_quick() {
        let filter = ["verbs::rdma", "--include-ignored", "--test-threads=1"];
        tally += count(in_guest(scale, &[]).arg(unit_test_binary(scale, "scios")?).args(filter))?;
        let mut lossy = in_guest(scale, &["--wire", "veth"]);
        lossy.arg(&suite).args(["rdma", "--loss", "5"]);
        suites.push(lossy);
    }
    if scale.has_rest() {
        // The lossy run covers ordering, so the sample here is flow control.
        let mut reliable = in_guest(scale, &[]);
        reliable.arg(&suite).args(["rdma", scale.pick("a_slow_peer", "")]);
        suites.push(reliable);
    }
    // Each of these guests has one CPU.
    tally += concurrently(&mut suites, count)?;
    Ok(tally)
}

fn guest_mounts(scale: Scale) -> Result<Tally, Error> {
    let run = |options: &[&str], script: &str| {
        count(in_guest(scale, options).arg(script).arg(mounts::scifs_program()).arg(paths::debug()))
    };
    let mut tally = Tally::default();
    if scale.has_quick() {
        tally += run(&["--cpus", "2"], "tests/guest/programs.sh")?;
    }
    if scale.has_rest() {
        tally += run(&["--cpus", "2", "--debian", BARRIER_SUITE, "--wire", "none"], "tests/guest/mounts.sh")?;
        tally += guest_apps(scale)?;
        tally += guest_java(scale)?;
    }
    Ok(tally)
}

fn guest_apps(scale: Scale) -> Result<Tally, Error> {
    let apps = paths::debug().join("apps");
    std::fs::create_dir_all(&apps).context(|| format!("create {}", apps.display()))?;
    for name in ["matmul", "sor", "radix", "lu", "roundtrip", "nbody", "tsp", "jacobi", "kmeans", "broadcast"]
    {
        let source = paths::workspace().join(format!("bench/src/apps/{name}.c"));
        output_of(
            Command::new("cc").args(["-O2", "-pthread", "-o"]).args([apps.join(name), source]).arg("-lm"),
        )?;
    }
    count(in_guest(scale, &["--cpus", "2"]).arg("tests/guest/apps.sh").arg(mounts::scifs_program()).arg(apps))
}

fn guest_java(scale: Scale) -> Result<Tally, Error> {
    prepare_jvms()?;
    // These variables select the JDK and its instrumented class library.
    let options = ["--env=JAVA_HOME", "--env=XDG_CACHE_HOME", "--cpus=2", "--memory=2048"];
    let mut guest = in_guest(scale, &options);
    java::export_agent(&mut guest).arg("tests/guest/java.sh").arg(mounts::scifs_program());
    count(guest.arg(java::compile("scifs/cli/tests/cli/Job.java")?))
}

/// Returns the path of the executable that contains a library's unit tests.
fn unit_test_binary(scale: Scale, package: &str) -> Result<String, Error> {
    let list = ["nextest", "list", "--workspace", "--list-type=binaries-only", "--message-format=json"];
    let output = output_of(scale.export(&mut cargo_tool(NEXTEST.ensure()?, &list)))?;
    let list: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let path = list["rust-binaries"][package]["binary-path"].as_str().map(str::to_owned);
    path.ok_or_else(|| Error::Usage(format!("nextest lists no unit tests for {package}")))
}
