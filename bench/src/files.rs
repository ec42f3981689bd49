//! Compares everyday work on files with bindfs over tmpfs, a FUSE file system that caches without coherence.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use scifs_harness::Cluster;

use crate::comparison::Common;
use crate::error::BenchError;
use crate::measurement::Measurement;
use crate::report::{Report, Row, Unit};
use crate::testbed::{Testbed, TestbedOptions, output_of, tmpfs_dir};

const BINDFS_OPTIONS: &str = "entry_timeout=60,attr_timeout=60,negative_timeout=60,kernel_cache";

/// The sizes of the files in each directory of the tree, which has one directory for each percent of effort.
/// By default, that resembles a Python virtual environment with NumPy.
const FILE_BYTES: [usize; 16] =
    [0, 100, 300, 600, 1000, 2000, 3000, 4000, 6000, 8000, 12_000, 16_000, 24_000, 40_000, 80_000, 300_000];

/// The size of the file for warm reads.
const DATA_BYTES: usize = 8 << 20;

/// The first run makes a node ask for leases, and the second lets its kernel cache under them.
const WARM_UP_RUNS: usize = 2;

const SHARED_DIRECTORY: &str = "create and list on two nodes";

const WORKLOADS: [(&str, Workload); 5] = [
    ("untar", Workload::Untar),
    ("ls -lR", Workload::List),
    ("git status", Workload::GitStatus),
    ("warm read of 4 KiB", Workload::Read { bytes: 4096, reads_per_effort: 200 }),
    ("warm read of 1 MiB", Workload::Read { bytes: 1 << 20, reads_per_effort: 2 }),
];

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    testbed: TestbedOptions,
}

#[derive(Clone, Copy)]
enum Workload {
    Untar,
    List,
    GitStatus,
    Read { bytes: usize, reads_per_effort: usize },
}

impl Workload {
    fn measure(self, root: &Path, archive: &Path, effort: usize) -> Result<Measurement, BenchError> {
        let tree = root.join("tree");
        match self {
            Self::Untar => {
                let copy = root.join("copy");
                let measured = time(1, || untar(archive, &copy))?;
                fs::remove_dir_all(copy)?;
                Ok(measured)
            }
            Self::List => {
                time_warm(1, || output_of(Command::new("ls").arg("-lR").current_dir(&tree)).map(drop))
            }
            Self::GitStatus => time_warm(1, || git(&tree, "status --short")),
            Self::Read { bytes, reads_per_effort } => {
                let file = File::open(root.join("data"))?;
                let mut buffer = vec![0; bytes];
                let reads = reads_per_effort * effort;
                time_warm(reads, || {
                    for number in 0..reads {
                        // An odd stride visits every block, but not in sequence.
                        file.read_exact_at(&mut buffer, (number * 101 * bytes % DATA_BYTES) as u64)?;
                    }
                    Ok(())
                })
            }
        }
    }
}

pub(crate) fn compare(options: &Options) -> Result<ExitCode, BenchError> {
    let common = &options.common;
    let testbed = Testbed::new(&options.testbed)?;
    let mut report = Report::new("everyday work on files, with three nodes".into(), common.rounds);
    if WORKLOADS.iter().any(|(name, _)| common.wants(name)) {
        compare_with_bindfs(common, &testbed, &mut report)?;
    }
    if common.wants(SHARED_DIRECTORY) {
        let baseline = testbed.cluster(3, "memory=256M,cache=off")?;
        let subject = testbed.cluster(3, "memory=256M")?;
        let mut row = Row::new(SHARED_DIRECTORY.into(), None, Unit::Latency);
        row.baseline_name = Some("cache=off");
        for round in common.rounds_with_progress(SHARED_DIRECTORY.into()) {
            for (series, cluster) in [(&mut row.baseline, &baseline), (&mut row.subject, &subject)] {
                testbed.interrupts.check()?;
                series.push(create_and_list(cluster, &format!("round-{round}"), 2 * common.effort as usize)?);
            }
        }
        report.add(row);
    }
    Ok(common.finish(&report)?)
}

fn compare_with_bindfs(common: &Common, testbed: &Testbed, report: &mut Report) -> Result<(), BenchError> {
    let effort = common.effort as usize;
    let tmpfs = tmpfs_dir()?;
    let archive = generate_archive(tmpfs.path(), effort)?;
    let cluster = testbed.cluster(3, "memory=2G")?;
    // The sandbox detaches every mount inside it, which also ends bindfs.
    let bindfs = PathBuf::from(cluster.sandbox().mkdir("bindfs"));
    let mut mount = Command::new("bindfs");
    output_of(mount.args(["--no-allow-other", "-o", BINDFS_OPTIONS]).arg(tmpfs.path()).arg(&bindfs))?;
    // The first node is the leader, which would answer its own queries.
    let roots = [bindfs.as_path(), cluster.mountpoint(1)];
    for root in roots {
        untar(&archive, &root.join("tree"))?;
        fs::write(root.join("data"), vec![1; DATA_BYTES])?;
    }
    for (name, workload) in WORKLOADS.into_iter().filter(|(name, _)| common.wants(name)) {
        let mut row = Row::new(name.into(), None, Unit::Latency);
        row.baseline_name = Some("bindfs");
        for _ in common.rounds_with_progress(name.into()) {
            for (series, root) in [&mut row.baseline, &mut row.subject].into_iter().zip(roots) {
                testbed.interrupts.check()?;
                series.push(workload.measure(root, &archive, effort)?);
            }
        }
        report.add(row);
    }
    Ok(())
}

/// Creates an archive of a Git work tree, and returns its path.
fn generate_archive(parent: &Path, directories: usize) -> Result<PathBuf, BenchError> {
    let source = parent.join("source");
    // Git reads every file that is not older than its index.
    let modified = SystemTime::now() - Duration::from_secs(3600);
    for number in 0..directories {
        let directory = source.join(format!("lib/package-{}/module-{number}", number / 10));
        fs::create_dir_all(&directory)?;
        for bytes in FILE_BYTES {
            let mut file = File::create(directory.join(format!("file-{bytes}.py")))?;
            file.write_all(&vec![b'#'; bytes])?;
            file.set_modified(modified)?;
        }
    }
    git(&source, "init --quiet")?;
    git(&source, "add --all")?;
    git(&source, "-c user.name=bench -c user.email=bench@localhost commit --quiet --message=tree")?;
    git(&source, "repack -qad")?;
    let archive = parent.join("tree.tar");
    output_of(Command::new("tar").arg("-cf").arg(&archive).arg(".").current_dir(source))?;
    Ok(archive)
}

/// Runs Git without the user's configuration, and without variables that could name another repository.
fn git(tree: &Path, arguments: &str) -> Result<(), BenchError> {
    let mut git = Command::new("git");
    git.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("GIT_CONFIG_NOSYSTEM", "1");
    output_of(git.args(arguments.split(' ')).current_dir(tree)).map(drop)
}

fn untar(archive: &Path, target: &Path) -> Result<(), BenchError> {
    fs::create_dir(target)?;
    output_of(Command::new("tar").arg("-xf").arg(archive).current_dir(target)).map(drop)
}

/// Lets two nodes create files in one new directory and list it after each. No lease can pay off there.
fn create_and_list(cluster: &Cluster, name: &str, files: usize) -> Result<Measurement, BenchError> {
    fs::create_dir(cluster.path(0, name))?;
    let work = |node: usize| -> io::Result<()> {
        let directory = cluster.path(node, name);
        for number in 0..files {
            File::create_new(directory.join(format!("{node}-{number}")))?;
            for entry in fs::read_dir(&directory)? {
                entry?;
            }
        }
        Ok(())
    };
    time(files, || {
        let result = std::thread::scope(|scope| {
            let other = scope.spawn(|| work(2));
            work(1).and(other.join().expect("the workload does not panic"))
        });
        Ok(result?)
    })
}

/// Returns the mean time of the operations that `work` performs.
fn time(operations: usize, work: impl FnOnce() -> Result<(), BenchError>) -> Result<Measurement, BenchError> {
    let started = Instant::now();
    work()?;
    Ok(Measurement { typical: started.elapsed().as_nanos() as f64 / operations as f64, p99: None })
}

fn time_warm(
    operations: usize,
    mut work: impl FnMut() -> Result<(), BenchError>,
) -> Result<Measurement, BenchError> {
    for _ in 0..WARM_UP_RUNS {
        work()?;
    }
    time(operations, work)
}
