//! Finds missing Debian packages, and installs them as root or through sudo.

use std::collections::HashSet;
use std::path::Path;
use std::process::Command;

use clap::{Args, ValueEnum};

use crate::apt::Apt;
use crate::error::{Error, output_of};
use crate::{paths, root, tools};

/// A group of packages needed for one purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Capability {
    /// Boot the guest and use soft-RoCE in it
    Guest,
    /// Use this machine's RDMA devices
    Rdma,
    /// Mount file systems
    Fuse,
    /// Build and run the example programs and the test applications
    Languages,
    /// Build Go and musl programs, and debug them under scifs exec
    Exec,
    /// Run PostgreSQL, SQLite and LMDB in the chaos test
    Databases,
    /// Build and run the JVM adapter
    Java,
    /// Build and test the Python package
    Python,
    /// Compare the Python package with Redis
    Redis,
    /// Build MPI programs and start jobs with mpirun
    Mpi,
    /// Build and run OpenMP programs
    Omp,
    /// Run third-party file system tests
    FileTests,
    /// Compare everyday work on files with bindfs
    Bindfs,
    /// Export block devices, and test them with third-party clients
    Nbd,
    /// Run nodes in network namespaces
    Namespaces,
    /// Put a Java web server under load
    Load,
    /// Build the Debian package, and test it in a new Debian root
    Packaging,
    /// Build the container image
    Image,
    /// Run the container image and the pods of the Helm chart
    Containers,
    /// Test the dashboard in a browser, and scifs top in a terminal
    Monitoring,
    /// Test unmodified programs that watch files
    Watchers,
}

impl Capability {
    fn packages(self) -> &'static [&'static str] {
        match self {
            Capability::Guest => &[
                "qemu-system-x86",
                "busybox-static",
                "kmod",
                "procps",
                "xz-utils",
                "zstd",
                "iproute2",
                "libibverbs1",
                "ibverbs-providers",
                "ibverbs-utils",
                "librdmacm1",
            ],
            Capability::Rdma => &["iproute2", "kmod", "libibverbs1", "ibverbs-providers", "librdmacm1"],
            Capability::Fuse => &["fuse3"],
            Capability::Languages => &["gcc", "g++", "libc6-dev", "liblmdb-dev", "pkgconf", "python3"],
            Capability::Exec => &["golang-go", "musl-tools", "gdb", "strace", "libatomic1", "util-linux"],
            Capability::Databases => &["python3", "python3-lmdb", "postgresql"],
            Capability::Java => &["default-jdk-headless", "maven"],
            Capability::Python => &["python3", "python3-venv"],
            // This package has the server too, and unlike redis-server it starts no service.
            Capability::Redis => &["redis-tools"],
            Capability::Mpi => &["mpich", "libmpich-dev"],
            Capability::Omp => &["gcc", "g++", "gfortran", "muscle", "clustalo"],
            Capability::FileTests => &["fio"],
            Capability::Bindfs => &["bindfs", "git"],
            Capability::Nbd => {
                &["nbdkit", "libnbd-bin", "python3-libnbd", "qemu-utils", "fio", "openssl", "e2fsprogs"]
            }
            Capability::Namespaces => &["iproute2", "nftables", "util-linux"],
            Capability::Load => &["wrk"],
            Capability::Packaging => &["binutils", "dpkg-dev", "mmdebstrap"],
            Capability::Image => &["binutils", "busybox-static", "gcc", "libc6-dev"],
            Capability::Containers => &["podman", "crun", "dnsmasq-base", "iproute2"],
            Capability::Monitoring => &["chromium", "tmux"],
            Capability::Watchers => &["inotify-tools", "entr", "python3-watchdog", "default-jdk-headless"],
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The package groups to install [default: all]
    #[arg(value_enum)]
    capabilities: Vec<Capability>,
    /// Only list the missing packages
    #[arg(long)]
    dry_run: bool,
}

/// `cargo xtask setup`
pub(crate) fn run(options: &Options) -> Result<u8, Error> {
    let wanted: &[Capability] =
        if options.capabilities.is_empty() { Capability::value_variants() } else { &options.capabilities };
    let missing = missing_packages(wanted)?;
    if options.dry_run && !missing.is_empty() {
        println!("setup: missing: {}", missing.join(" "));
        return Ok(1);
    }
    if missing.is_empty() {
        println!("setup: every package is installed");
    } else {
        install(&missing)?;
    }
    if wanted.contains(&Capability::FileTests) && !options.dry_run {
        tools::PJDFSTEST.ensure()?;
        tools::FSX.ensure()?;
    }
    Ok(0)
}

/// Installs any missing packages of the given groups.
pub(crate) fn ensure(wanted: &[Capability]) -> Result<(), Error> {
    let missing = missing_packages(wanted)?;
    if missing.is_empty() { Ok(()) } else { install(&missing) }
}

fn missing_packages(wanted: &[Capability]) -> Result<Vec<&'static str>, Error> {
    let mut packages: Vec<&'static str> = wanted.iter().flat_map(|c| c.packages()).copied().collect();
    packages.sort_unstable();
    packages.dedup();
    // A JDK, Maven and Go are often installed without apt.
    for (package, program) in [("default-jdk-headless", "javac"), ("maven", "mvn"), ("golang-go", "go")] {
        let path = std::env::var_os("PATH").unwrap_or_default();
        if std::env::split_paths(&path).any(|dir| dir.join(program).is_file()) {
            packages.retain(|wanted| *wanted != package);
        }
    }
    for tool in ["/usr/bin/dpkg-query", "/usr/bin/apt-get"] {
        if !Path::new(tool).exists() {
            return Err(Error::NotDebian(tool, packages.join(" ")));
        }
    }
    // A renamed package provides its old name, as librdmacm1t64 does on Debian 13.
    let format = "--showformat=${db:Status-Status} ${Package} ${Provides}\n";
    let listed = output_of(Command::new("dpkg-query").args(["--show", format]))?.stdout;
    let listed = String::from_utf8_lossy(&listed);
    let names = listed.lines().filter_map(|line| line.strip_prefix("installed "));
    let installed: HashSet<_> = names.flat_map(|names| names.split([' ', ','])).collect();
    packages.retain(|package| !installed.contains(package));
    Ok(packages)
}

fn install(packages: &[&str]) -> Result<(), Error> {
    if !root::is_available("install Debian packages") {
        return Err(Error::PackagesMissing(packages.join(" ")));
    }
    eprintln!("setup: installing {} ...", packages.join(" "));
    // `apt-get update` fails instead of waiting if another one is running.
    let _lock = paths::lock("apt")?;
    if apt_install(packages).is_err() {
        // The package lists may be missing, as in container images, or stale.
        eprintln!("setup: refreshing the package lists (apt-get update) ...");
        Apt::default().update()?;
        apt_install(packages)?;
    }
    eprintln!("setup: done");
    Ok(())
}

fn apt_install(packages: &[&str]) -> Result<(), Error> {
    let mut command = Apt::get_as_root();
    command.args(["install", "--yes", "--quiet=2", "--no-install-recommends"]).args(packages);
    output_of(&mut command).map(drop)
}
