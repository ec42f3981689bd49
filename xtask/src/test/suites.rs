//! The table of all test suites.

use super::runner::Runner;
use super::rust::{self, Tests};
use super::{chaos, guests, jvm, layout, manual, mounts, packaging, posix, python, slurm, soak, sources, vm};
use crate::error::Error;
use Group::{EveryCommit, Remainder, Sample};
use Load::{Alone, Background, Busy, Light};
use Work::{Programs, Rust, Sources};

/// When a suite runs, besides with `--all` and `--full`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    /// In plain `cargo xtask test`, and so in CI on every commit.
    Sample,
    /// In CI on every commit. A regression test for lost or wrong data belongs here or in the sample.
    EveryCommit,
    /// In CI when the commit chooses its shard.
    Remainder,
}

impl Group {
    pub(super) fn label(self) -> &'static str {
        match self {
            Sample => "sample",
            EveryCommit => "every commit",
            Remainder => "remainder",
        }
    }
}

/// How a suite shares the machine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Load {
    /// It needs idle CPUs, as litmus tests do, or it rebuilds files that other suites use.
    Alone,
    /// It keeps two CPUs mostly busy. Two such suites never overlap, on which those that run Maven rely.
    Busy,
    /// It uses about one CPU or less.
    Light,
    /// It only computes and has no timeouts, so it runs on the CPU time that the other suites leave idle.
    Background,
}

impl Load {
    /// Returns the suite's share of the machine. There is room for a busy and a light one, or three light ones.
    pub(super) fn slots(self) -> u32 {
        match self {
            Alone => 3,
            Busy => 2,
            Light => 1,
            Background => 0,
        }
    }
}

enum Work {
    /// Checks that need no build.
    Sources(fn(&Runner) -> Result<(), Error>),
    /// Scripts, test programs and the test runners of other languages.
    Programs(fn(&Runner) -> Result<(), Error>),
    /// Test functions, and the function that provides what they need and runs them.
    Rust(Tests, fn(&Runner, Tests) -> Result<(), Error>),
}

pub(super) struct Suite {
    pub(super) name: &'static str,
    pub(super) group: Group,
    pub(super) load: Load,
    /// The approximate time on two cores. It orders suites and balances shards.
    pub(super) seconds: u32,
    work: Work,
    pub(super) about: &'static str,
}

const fn suite(name: &'static str, group: Group, load: Load, seconds: u32, work: Work) -> Suite {
    Suite { name, group, load, seconds, work, about: "" }
}

impl Suite {
    #[cfg(test)]
    pub(super) fn for_test(name: &'static str, run: fn(&Runner) -> Result<(), Error>) -> Self {
        suite(name, Remainder, Light, 1, Sources(run))
    }

    /// Returns the suite's time, weighted with its share of the machine.
    pub(super) fn cost(&self) -> u32 {
        self.seconds * self.load.slots().max(1)
    }

    const fn about(self, about: &'static str) -> Self {
        Self { about, ..self }
    }

    /// Returns whether `name` is the suite's whole name, or the part before the slash.
    pub(super) fn is_called(&self, name: &str) -> bool {
        self.name == name || self.name.split('/').next() == Some(name)
    }

    pub(super) fn needs_build(&self) -> bool {
        !matches!(self.work, Sources(_))
    }

    pub(super) fn run(&self, runner: &Runner) -> Result<(), Error> {
        match self.work {
            Sources(run) | Programs(run) => run(runner),
            Rust(tests, run) => run(runner, tests),
        }
    }
}

const UNITS: Tests = Tests::plain("not kind(test)").except(&[SIMULATIONS, PAGER]);
const PAGER: Tests = Tests::plain("binary_id(scifs) & test(/^pager::tests::/)");
const MODELS: Tests = Tests::plain("binary_id(scifs-tests::suite) & test(/^coherence_(model|simulation)::/)");
/// The tests that compute for long and never look at a clock. They would slow down the others.
const SIMULATIONS: Tests = Tests::plain(
    "(binary_id(scifs-tests::suite) & test(/^coherence_|^cluster_|_simulation::/)) \
     | (binary_id(scifs-heap) & test(/^tests::(gc|manual)::/)) \
     | (binary_id(scifs-client) & test(/^primitives::tests::/)) \
     | test(=namespace_behaves_like_tmpfs)",
)
.except(&[MODELS]);
const HEAP: Tests = Tests::plain("binary_id(scifs-tests::suite) & test(/^heap::/)");
const BENCHMARKS: Tests = Tests::plain("binary_id(scifs-bench::suite)");
/// A new integration test belongs here, and so runs on every commit.
const SCENARIOS: Tests = Tests::plain("kind(test)").except(&[SIMULATIONS, HEAP, BENCHMARKS, SPREAD]);
const SPREAD: Tests = Tests::plain("test(/^cli::spread::/)");
const CHAOS: Tests = Tests::ignored("test(/^chaos::/)");
const CLIENTS: Tests = Tests::ignored("test(/^mount::clients::/)");
const EXEC: Tests = Tests::ignored("test(/^cli::intercept::/)");
const GUEST: Tests = Tests::ignored("binary_id(xtask::guest)");
const HOSTILE: Tests = Tests::ignored("test(/^mount_hostile::/)");
const LAUNCHER: Tests = Tests::ignored("test(/^cli::java::/)").except(&[SUPERVISION]);
const SUPERVISION: Tests = Tests::ignored(
    "test(/^cli::java::(a_debug_port|a_job_name|a_restartable_job|all_ranks_name|killing_any_process)_/) \
     | test(/^cli::java::(mpirun|shutdown_hooks|sigquit|the_default_heap)_/)",
);
const RDMA: Tests = Tests::ignored("binary_id(scios) & test(/^verbs::rdma::/)");

pub(super) static SUITES: &[Suite] = &[
    suite("format", Sample, Light, 10, Sources(sources::format)).about("rustfmt"),
    suite("layout", Sample, Light, 1, Sources(layout::check)).about("no folder depends on one above it"),
    suite("tiers", Sample, Light, 10, Programs(check_tiers))
        .about("every Rust test belongs to exactly one suite"),
    suite("host/units", Sample, Busy, 40, Rust(UNITS, rust::on_host)).about("unit tests"),
    suite("host/docs", Sample, Light, 15, Programs(rust::documentation)).about("documentation tests"),
    suite("host/1", Sample, Busy, 115, Rust(SCENARIOS.part("1/4"), rust::scenarios))
        .about("a quarter of the integration tests"),
    suite("host/models", Sample, Background, 40, Rust(MODELS, rust::in_background))
        .about("the basic model checks and simulations of the coherence protocol"),
    suite("fuzz", Sample, Light, 5, Programs(rust::fuzz)).about("a smoke test of the fuzz targets"),
    suite("litmus/2", Sample, Alone, 30, Programs(mounts::litmus_on_two))
        .about("litmus and stress tests on two nodes"),
    suite("jvm/1", Sample, Alone, 45, Rust(LAUNCHER.part("1/3"), jvm::launcher))
        .about("a part of the tests of scifs java"),
    suite("python/package", Sample, Light, 85, Programs(python::package))
        .about("the Python package: ruff, mypy and pytest"),
    suite("readme", Sample, Light, 20, Programs(manual::readme)).about("the examples of the README"),
    suite("chaos/expulsions", Sample, Busy, 40, Programs(chaos::expulsions))
        .about("databases keep their commits when nodes are expelled"),
    suite("verbs/mounts", Sample, Busy, 70, Programs(guests::mounts))
        .about("two mounts share mappings over soft-RoCE, in a guest"),
    suite("lint", EveryCommit, Background, 300, Sources(sources::lint))
        .about("clippy, with warnings as errors"),
    suite("licences", EveryCommit, Light, 10, Sources(sources::licences))
        .about("licences and sources of dependencies"),
    suite("manual/links", EveryCommit, Light, 15, Sources(manual::links))
        .about("the links in all Markdown files and in the built manual"),
    suite("manual/reference", EveryCommit, Light, 1, Programs(manual::reference))
        .about("the generated pages of the manual are up to date"),
    suite("host/2", EveryCommit, Busy, 120, Rust(SCENARIOS.part("2/4"), rust::scenarios))
        .about("a quarter of the integration tests"),
    suite("host/3", EveryCommit, Busy, 155, Rust(SCENARIOS.part("3/4"), rust::scenarios))
        .about("a quarter of the integration tests"),
    suite("host/4", EveryCommit, Busy, 95, Rust(SCENARIOS.part("4/4"), rust::scenarios))
        .about("a quarter of the integration tests"),
    suite("host/simulations", EveryCommit, Background, 300, Rust(SIMULATIONS, rust::in_background))
        .about("the other model checks and simulations"),
    suite("host/pager", EveryCommit, Busy, 35, Rust(PAGER, rust::on_host))
        .about("the pagers of several nodes in one process, with a simulated kernel"),
    suite("host/heap", EveryCommit, Busy, 85, Rust(HEAP, rust::on_host))
        .about("stress tests of the shared heap on three nodes"),
    suite("hostile", EveryCommit, Light, 60, Rust(HOSTILE, rust::one_by_one))
        .about("stopping and killing nodes and processes"),
    suite("chaos/replicas", EveryCommit, Busy, 130, Programs(chaos::two_replicas))
        .about("all kinds of fault, including kills, with two replicas"),
    suite("verbs/units", EveryCommit, Light, 50, Rust(RDMA, guests::units))
        .about("unit tests on soft-RoCE, in a guest"),
    suite("verbs/data", EveryCommit, Busy, 190, Programs(guests::data))
        .about("litmus tests, races and one-sided transfers over soft-RoCE, in a guest"),
    suite("verbs/paging", EveryCommit, Busy, 90, Programs(guests::paging))
        .about("a program pages its memory on Debian 12's kernel, in a guest"),
    suite("old-kernel", EveryCommit, Busy, 170, Programs(guests::old_kernel))
        .about("no store is lost on Debian 13's kernel, in a guest"),
    suite("vm/litmus", EveryCommit, Alone, 160, Programs(vm::litmus))
        .about("litmus and stress tests on combinations of access paths"),
    suite("vm/files", EveryCommit, Light, 90, Programs(vm::files))
        .about("fsx and random operations on the fast path"),
    suite("vm/kills", EveryCommit, Light, 10, Programs(vm::kills))
        .about("processes are killed while they write"),
    suite("posix/data", EveryCommit, Busy, 160, Programs(posix::data))
        .about("fsx, random operations and fio on three mounts"),
    // Some of its races do not occur on a busy machine.
    suite("posix/medley", EveryCommit, Alone, 50, Programs(posix::medley))
        .about("concurrent appends, truncations, mapped stores and attribute changes"),
    suite("posix/clients", EveryCommit, Light, 10, Rust(CLIENTS, posix::clients))
        .about("fsx while client nodes are killed"),
    suite("exec", EveryCommit, Busy, 60, Rust(EXEC, rust::exec))
        .about("Go, static, musl and Python programs under scifs exec"),
    suite("spread", EveryCommit, Busy, 170, Rust(SPREAD, rust::spread))
        .about("processes, threads and OpenMP on two hosts, as an ordinary user"),
    suite("ssh/jobs", EveryCommit, Light, 150, Programs(python::jobs_on_hosts))
        .about("jobs with --hosts and their endings, through sshd as ordinary users"),
    suite("ssh/outages", EveryCommit, Busy, 240, Programs(python::outages_of_hosts))
        .about("jobs whose hosts fall silent, are lost or leave"),
    suite("ssh/memory", EveryCommit, Busy, 130, Programs(python::memory_of_hosts))
        .about("hosts with little memory: their sizes, Java, and the kernel's kills"),
    suite("jvm/2", EveryCommit, Alone, 55, Rust(LAUNCHER.part("2/3"), jvm::launcher))
        .about("a part of the tests of scifs java"),
    suite("jvm/3", EveryCommit, Alone, 10, Rust(LAUNCHER.part("3/3"), jvm::launcher))
        .about("a part of the tests of scifs java"),
    suite("junit/units", EveryCommit, Busy, 40, Programs(jvm::units))
        .about("the format and unit tests of the JVM adapter"),
    suite("junit/differential", EveryCommit, Busy, 270, Programs(jvm::differential))
        .about("test programs print the same as under plain java"),
    suite("junit/acceptance", EveryCommit, Busy, 100, Programs(jvm::acceptance))
        .about("the adapter's heap, transactions, messages, forwarding and JNI"),
    suite("junit/memory-model", Remainder, Busy, 140, Programs(jvm::memory_model))
        .about("jcstress with its actors in different JVMs"),
    suite("manual/tutorials", Remainder, Light, 30, Programs(manual::tutorials))
        .about("the commands and examples of the manual"),
    suite("junit/features", Remainder, Busy, 205, Programs(jvm::features))
        .about("thread placement, class paths, debugging, exits, the heap's limits and seeded bugs"),
    suite("junit/programs", Remainder, Busy, 125, Programs(jvm::programs))
        .about("more test programs and Guava's suites print the same as under plain java"),
    suite("jvm/supervision", Remainder, Alone, 75, Rust(SUPERVISION, jvm::launcher))
        .about("how scifs java starts and ends jobs, and reports failures"),
    suite("junit/applications", Remainder, Busy, 175, Programs(jvm::applications))
        .about("Spring Boot, Lucene, Jetty and others on two machines"),
    suite("junit/servers", Remainder, Busy, 80, Programs(jvm::servers)).about("Java servers under load"),
    suite("benchmarks", Remainder, Busy, 40, Rust(BENCHMARKS, rust::on_host))
        .about("the benchmarks, with tiny workloads"),
    suite("speed-up", Remainder, Busy, 100, Programs(jvm::speed_up))
        .about("the benchmark of applications runs their peers, compares their output and draws its chart"),
    suite("papers", Remainder, Busy, 200, Programs(jvm::papers))
        .about("the experiments of the papers give all of their figures"),
    suite("litmus/4", Remainder, Alone, 35, Programs(mounts::litmus_on_four))
        .about("litmus and stress tests on four nodes"),
    suite("vm/scattered", Remainder, Light, 10, Programs(vm::scattered))
        .about("more scattered pages than a process can have mappings"),
    suite("posix/pjdfstest", Remainder, Light, 80, Programs(posix::pjdfstest))
        .about("the POSIX file system test suite"),
    suite("chaos/plain", Remainder, Busy, 250, Programs(chaos::without_replicas))
        .about("pauses, partitions, joins and leaves without replicas"),
    suite("chaos/3-replicas", Remainder, Busy, 75, Programs(chaos::three_replicas))
        .about("kills with three replicas"),
    suite("chaos/checker", Remainder, Light, 20, Rust(CHAOS, chaos::checker))
        .about("the chaos test notices lost data"),
    suite("soak", Remainder, Busy, 300, Programs(soak::soak))
        .about("Java, OpenMP, xz, make, far memory, PostgreSQL and file work on one cluster leak nothing"),
    suite("python/benchmarks", Remainder, Light, 25, Programs(python::benchmarks))
        .about("the comparison with Dask and Redis"),
    suite("whiteboard", Remainder, Light, 30, Programs(python::whiteboard))
        .about("the whiteboard example, in two Chromium windows"),
    suite("wheel", Remainder, Busy, 220, Programs(python::wheel))
        .about("the wheel as an ordinary user, with Ray and Dask"),
    suite("ssh/watch", Remainder, Light, 30, Programs(python::watched_jobs))
        .about("scifs status, top and dashboard find and show a user's jobs"),
    suite("ssh/setup", Remainder, Light, 90, Programs(python::setup_of_hosts))
        .about("the logins, copies, networks and mistakes of --hosts"),
    suite("slurm", Remainder, Light, 80, Programs(slurm::slurm))
        .about("jobs under Slurm and Open MPI, as an ordinary user"),
    suite("containers", Remainder, Light, 115, Programs(packaging::containers))
        .about("the image and the chart's pods, under podman"),
    suite("chart", Remainder, Light, 20, Programs(packaging::chart))
        .about("the Helm chart on a real API server; needs micromamba"),
    suite("package", Remainder, Light, 270, Programs(packaging::package))
        .about("the packages in a new Debian root, also with --hosts"),
    suite("demo", Remainder, Alone, 285, Programs(manual::demo)).about("cargo xtask demo"),
    // An emulated guest uses one CPU, but beside a busy suite it may get a tenth of one and time out.
    suite("guest", Remainder, Busy, 70, Rust(GUEST, guests::command)).about("the QEMU guest runner"),
    suite("rxe", Remainder, Busy, 20, Programs(guests::rxe)).about("the soft-RoCE scripts, in a guest"),
    suite("nbd", Remainder, Busy, 45, Programs(guests::nbd))
        .about("ext4, swap and live migration on block device exports"),
    suite("verbs/conformance", Remainder, Busy, 75, Programs(guests::conformance))
        .about("fabric conformance over soft-RoCE"),
    suite("verbs/lossy", Remainder, Busy, 30, Programs(guests::lossy_conformance))
        .about("fabric conformance over soft-RoCE with packet loss"),
    suite("verbs/hosts", Remainder, Busy, 140, Programs(guests::hosts))
        .about("jobs with --hosts work on Debian 12's kernel, and choose soft-RoCE by themselves"),
    suite("processors", Remainder, Busy, 250, Programs(guests::processors))
        .about("glibc, OpenBLAS and x264 on two guests with different processors, in both orders"),
    suite("verbs/apps", Remainder, Busy, 180, Programs(guests::apps))
        .about("ten C programs and a Java job on two nodes over soft-RoCE"),
];

fn check_tiers(runner: &Runner) -> Result<(), Error> {
    let selections = SUITES.iter().filter_map(|suite| match suite.work {
        Rust(tests, _) => Some(tests),
        Sources(_) | Programs(_) => None,
    });
    rust::check_coverage(runner, selections)
}
