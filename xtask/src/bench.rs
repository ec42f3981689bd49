//! `cargo xtask bench`: runs the benchmarks on a release build, over TCP on the host and verbs in the guest.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::cargo::build_products;
use crate::error::Error;
use crate::python::Venv;
use crate::setup::{self, Capability};
use crate::{java, paths, progress, root};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The benchmark to run [default: all]
    benchmark: Option<Benchmark>,
    /// Use only this fabric
    #[arg(long, value_enum)]
    fabric: Option<Fabric>,
    /// Arguments for the benchmark program, after `--`: for example --rounds 9 or --json
    #[arg(last = true)]
    arguments: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Benchmark {
    /// Whole programs in C, compared with tmpfs, MPI and RMI
    Apps,
    /// The speed-up of those programs on 1 to 16 nodes, emulated or through mpirun or srun
    Scale,
    /// The fabrics, compared with raw sockets and raw verbs
    Fabric,
    /// Faults and bulk transfers on each access path, compared with the bare network and tmpfs
    Pages,
    /// tar, ls, git and warm reads, compared with bindfs over tmpfs
    Files,
    /// The Andrew benchmark on one to four nodes, compared with a local directory
    Andrew,
    /// The longest stall of I/O while a node joins and leaves; holds 12 GiB unless given `-- --size SIZE`
    Membership,
    /// A working set of three times the memory of a node, compared with tmpfs
    WorkingSet,
    /// Real programs with half of their memory on another host, compared with local memory and swap
    Memory,
    /// The mutex and the shared heap, compared with glibc, and collector pauses
    Heap,
    /// Transactions, compared with the mutex, the reader-writer lock and msync
    Transactions,
    /// Messages, compared with Redis, and the example directory service, compared with LMDB
    Events,
    /// Replicas, compared with a single copy, and checkpoints of 4 GiB, compared with dd
    Durability,
    /// The restart of a job with 1 GiB of state after the failure of a node
    Restart,
    /// Block device exports, compared with the memory plugin of nbdkit
    Nbd,
    /// Applications on two nodes, compared with local CPUs, distcc, GNU parallel, Dask and swap; takes hours
    SpeedUp,
    /// Java programs on the JVM adapter, compared with plain java, RMI and Hazelcast
    Jvm,
    /// A NumPy array of 1 GiB that two nodes share, compared with Dask and Redis
    Python,
    /// Two Go processes that read one mapping under scifs exec, compared with tmpfs
    Go,
    /// The experiments of Kaffemik, MemX, Khazana, Libra and Plurix, beside their published results
    Papers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Fabric {
    Tcp,
    Rdma,
}

/// All benchmarks, in the order they run.
const BENCHMARKS: &[(Benchmark, Fabric)] = &[
    (Benchmark::Apps, Fabric::Tcp),
    (Benchmark::Scale, Fabric::Tcp),
    (Benchmark::Fabric, Fabric::Tcp),
    (Benchmark::Fabric, Fabric::Rdma),
    (Benchmark::Pages, Fabric::Tcp),
    (Benchmark::Pages, Fabric::Rdma),
    (Benchmark::Files, Fabric::Tcp),
    (Benchmark::Andrew, Fabric::Tcp),
    (Benchmark::Membership, Fabric::Tcp),
    (Benchmark::WorkingSet, Fabric::Tcp),
    (Benchmark::Memory, Fabric::Tcp),
    (Benchmark::Heap, Fabric::Tcp),
    (Benchmark::Transactions, Fabric::Tcp),
    (Benchmark::Events, Fabric::Tcp),
    (Benchmark::Durability, Fabric::Tcp),
    (Benchmark::Restart, Fabric::Tcp),
    (Benchmark::Nbd, Fabric::Tcp),
    (Benchmark::SpeedUp, Fabric::Tcp),
    (Benchmark::Jvm, Fabric::Tcp),
    (Benchmark::Python, Fabric::Tcp),
    (Benchmark::Go, Fabric::Tcp),
    (Benchmark::Papers, Fabric::Tcp),
];

/// The options of the other benchmarks that `speed-up`, `jvm`, `python` and `go` also accept.
const COMMON_OPTIONS: [&str; 1] = ["--json"];

const MEMORY_REQUIREMENTS: &str = "bench/python/requirements-memory.txt";

/// Each of the two polling receive threads needs its own CPU.
const GUEST_CPUS: &str = "2";

pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    let is_wanted = |(benchmark, fabric): &&(Benchmark, Fabric)| {
        options.benchmark.is_none_or(|only| only == *benchmark)
            && options.fabric.is_none_or(|only| only == *fabric)
    };
    let wanted: Vec<_> = BENCHMARKS.iter().filter(is_wanted).collect();
    if wanted.is_empty() {
        return Err(Error::Usage("this benchmark supports only TCP; omit --fabric".into()));
    }
    if wanted.iter().any(|(benchmark, fabric)| *benchmark != Benchmark::Fabric && *fabric == Fabric::Tcp) {
        setup::ensure(&[Capability::Fuse])?;
    }
    let includes = |only| wanted.iter().any(|(benchmark, _)| *benchmark == only);
    if includes(Benchmark::Apps) {
        setup::ensure(&[Capability::Mpi, Capability::Java])?;
    }
    if includes(Benchmark::Files) {
        setup::ensure(&[Capability::Bindfs])?;
    }
    if includes(Benchmark::Events) {
        setup::ensure(&[Capability::Redis, Capability::Languages, Capability::Lmdb])?;
    }
    if includes(Benchmark::Nbd) {
        setup::ensure(&[Capability::Nbd])?;
    }
    if includes(Benchmark::SpeedUp) {
        setup::ensure(&[Capability::Applications, Capability::Peers])?;
    }
    let includes_java = [Benchmark::SpeedUp, Benchmark::Jvm, Benchmark::Papers].into_iter().any(includes);
    if includes_java {
        setup::ensure(&[Capability::Hosts])?;
        let _spinner = progress::announce("building the JVM adapter".into());
        java::build_adapter()?;
    }
    if includes(Benchmark::Apps) || includes_java {
        let _spinner = progress::announce("building the Java benchmarks".into());
        build_jar()?;
    }
    build_products(&["--release", "-pscifs-bench", "-pscifs-python"])?;
    let mut worst = 0;
    for (benchmark, fabric) in wanted {
        let mut arguments = options.arguments.clone();
        if matches!(benchmark, Benchmark::SpeedUp | Benchmark::Jvm | Benchmark::Python | Benchmark::Go)
            && options.benchmark.is_none()
        {
            arguments.retain(|argument| COMMON_OPTIONS.contains(&argument.as_str()));
        }
        worst = worst.max(run_benchmark(command_of(*benchmark, *fabric)?, &arguments)?);
    }
    Ok(worst)
}

fn program() -> PathBuf {
    paths::target().join("release/scifs-bench")
}

fn command_of(benchmark: Benchmark, fabric: Fabric) -> Result<Command, Error> {
    let name = match benchmark {
        Benchmark::Apps => return Ok(apps_command()),
        Benchmark::Scale => "scale",
        Benchmark::Fabric => "fabric",
        Benchmark::Pages => "pages",
        Benchmark::Files => "files",
        Benchmark::Andrew => "andrew",
        Benchmark::Papers => return papers_command(&program()),
        Benchmark::Membership => "membership",
        Benchmark::WorkingSet => "working-set",
        Benchmark::Memory => return memory_command(),
        Benchmark::Heap => "heap",
        Benchmark::Transactions => "transactions",
        Benchmark::Events => "events",
        Benchmark::Durability => "durability",
        Benchmark::Restart => "restart",
        Benchmark::Nbd => "nbd",
        Benchmark::SpeedUp => return speed_up_with_memory_command(),
        Benchmark::Jvm => return Ok(java_command(&release_scifs())),
        Benchmark::Python => return python_command(),
        Benchmark::Go => return go_command(),
    };
    Ok(match fabric {
        Fabric::Tcp => {
            let mut command = Command::new(program());
            command.arg(name);
            command
        }
        Fabric::Rdma => {
            let mut command = crate::command(&["guest", "--cpus", GUEST_CPUS, "--timeout", "1800", "--"]);
            command.arg(program()).args([name, "--fabric", "rdma"]);
            command
        }
    })
}

fn release_scifs() -> PathBuf {
    paths::target().join("release/scifs")
}

pub(crate) fn build_jar() -> Result<(), Error> {
    setup::ensure(&[Capability::Java])?;
    java::package("bench/java/pom.xml", &[])
}

fn jar() -> PathBuf {
    paths::workspace().join("bench/java/target/scifs-bench.jar")
}

fn apps_command() -> Command {
    let mut command = Command::new(program());
    command.args(["apps", "--rmi"]).arg(jar());
    command
}

pub(crate) fn speed_up_command(scifs: &Path) -> Command {
    let mut command = java_command(scifs);
    command.arg("--speed-up");
    command
}

fn java_command(scifs: &Path) -> Command {
    let mut command = Command::new("java");
    java::export_agent(&mut command).arg("-jar").arg(jar());
    command.arg("--scifs").arg(scifs);
    command.arg("--work").arg(paths::target().join("bench-applications"));
    command.current_dir(paths::workspace());
    command
}

/// Creating hosts, cgroups and swap space needs root. The measured programs run as an ordinary user.
fn memory_command() -> Result<Command, Error> {
    let mut command = root::command(&program().to_string_lossy());
    command.arg("memory").args(memory_options()?);
    Ok(command)
}

fn speed_up_with_memory_command() -> Result<Command, Error> {
    let mut command = speed_up_command(&release_scifs());
    for option in memory_options()? {
        command.arg("--memory").arg(option);
    }
    Ok(command)
}

/// Installs what the programs of the memory benchmark need, and returns the options that tell it where.
fn memory_options() -> Result<[String; 2], Error> {
    setup::ensure(&[Capability::Hosts, Capability::Languages])?;
    let _spinner = progress::announce("installing pandas, SciPy and scikit-learn".into());
    let venv = Venv::ensure()?;
    let python = venv.base_interpreter()?;
    let packages = venv.install_apart(MEMORY_REQUIREMENTS, "bench-memory")?;
    Ok([format!("--python={}", python.display()), format!("--packages={}", packages.display())])
}

/// The experiment of MemX needs root, as `memory` does.
pub(crate) fn papers_command(program: &Path) -> Result<Command, Error> {
    setup::ensure(&[Capability::Hosts, Capability::Languages])?;
    // sudo replaces the PATH, on which it would find another JDK or none.
    let mut path = std::ffi::OsString::from("PATH=");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    let mut command = root::command("env");
    java::export_agent(&mut command).arg(path).arg(program).args(["papers", "--jar"]).arg(jar());
    Ok(command)
}

fn python_command() -> Result<Command, Error> {
    let _spinner = progress::announce("installing the Python package".into());
    let venv = Venv::ensure()?;
    venv.install(&paths::target().join("release"))?;
    venv.benchmark(&release_scifs())
}

fn go_command() -> Result<Command, Error> {
    setup::ensure(&[Capability::Exec])?;
    let mut command = Command::new("go");
    command.arg("run").arg(paths::workspace().join("bench/go/readers.go"));
    command.arg("--scifs").arg(release_scifs());
    Ok(command)
}

fn run_benchmark(mut command: Command, arguments: &[String]) -> Result<u8, Error> {
    let status = command
        .args(arguments)
        .stdin(Stdio::null())
        .status()
        .map_err(|source| Error::Spawn { program: command.get_program().display().to_string(), source })?;
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}
