//! Runs every node on this machine, and records what each of them uses.

use std::hint::black_box;
use std::path::PathBuf;
use std::process::Command;

use scifs_harness::{Cluster, Daemon};
use tempfile::TempDir;

use super::quota::Quotas;
use super::results::Usage;
use super::{Measure, Options, Platform, Run, Site, Task, create_directories};
use crate::apps::job::Job;
use crate::counters::Counters;
use crate::error::BenchError;
use crate::testbed::{self, Testbed};

/// Covers the copies of an operand of `matmul` on 16 nodes.
const WARM_BYTES: usize = 768 << 20;

pub(super) struct Emulation<'a> {
    options: &'a Options,
    testbed: &'a Testbed,
    tmpfs: TempDir,
    cluster: Cluster,
    /// The cgroups of the daemons. Dropped after the cluster.
    quotas: Option<Quotas>,
}

impl<'a> Emulation<'a> {
    pub(super) fn start(
        options: &'a Options,
        testbed: &'a Testbed,
        nodes: usize,
    ) -> Result<Self, BenchError> {
        let quotas = quotas_for(options.measure, nodes)?;
        // A polling daemon would use CPU time while it has nothing to do.
        let mut own = "memory=1G,spin_us=0".to_owned();
        if quotas.is_some() {
            // A quota does not limit real-time threads.
            own += ",realtime=off";
        }
        let cluster = testbed.cluster(nodes, &[&[own][..], &options.mount_options].concat().join(","))?;
        create_directories(cluster.mountpoint(0), &options.consistency)?;
        if let Some(quotas) = &quotas {
            quotas.add(cluster.nodes().iter().map(Daemon::pid))?;
        }
        Ok(Self { options, testbed, tmpfs: testbed::tmpfs_dir()?, cluster, quotas })
    }

    fn command(&self, task: Task<'_>, rank: usize) -> Command {
        let mut command;
        let dir: PathBuf;
        match task.platform {
            Platform::Tmpfs => {
                command = Command::new(task.binary);
                dir = self.tmpfs.path().into();
            }
            Platform::Scifs(consistency) => {
                command = self.cluster.sandbox().command(&["exec", "--"]);
                command.arg(task.binary);
                dir = self.cluster.mountpoint(rank).join(consistency.name());
            }
        }
        command.args(task.arguments(&dir.join(task.program.name), &rank.to_string()));
        command
    }
}

impl Site for Emulation<'_> {
    fn run(&self, task: Task<'_>) -> Result<Run, BenchError> {
        // Ranks on tmpfs get their own cgroups, because the idle daemons would use some of their quota.
        let own_quotas;
        let (daemons, quotas) = match task.platform {
            Platform::Tmpfs => {
                own_quotas = quotas_for(self.options.measure, task.ranks)?;
                (&[][..], own_quotas.as_ref())
            }
            Platform::Scifs(_) => (self.cluster.nodes(), self.quotas.as_ref()),
        };
        let commands = (0..task.ranks).map(|rank| self.command(task, rank));
        let mut job = Job::start(task.label(), commands, &self.testbed.interrupts)?;
        let meter = Meter { workers: job.pids(), daemons, quotas };

        job.wait_for_pause()?;
        if !self.options.quick {
            warm_free_memory();
        }
        let before = meter.start()?;
        job.resume()?;
        job.wait_for_pause()?;
        let after = meter.stop()?;
        job.resume()?;
        let outcome = job.outcome()?;
        job.finish()?;

        if !daemons.is_empty() && after.counters.iter().all(|counters| counters.fast_path_faults == 0) {
            return Err(BenchError::Failed(format!(
                "{} did not use the fast path; `scifs exec --verbose` shows why",
                task.label()
            )));
        }
        let usage: Vec<_> = (0..task.ranks).map(|rank| after.usage_since(&before, rank)).collect();
        let milliseconds = match self.options.measure {
            Measure::Cpu => usage.iter().map(Usage::cpu_ms).fold(0.0, f64::max),
            Measure::Quota => outcome.nanos / 1e6,
        };
        Ok(Run { milliseconds, checksum: outcome.checksum, usage })
    }
}

fn quotas_for(measure: Measure, nodes: usize) -> Result<Option<Quotas>, BenchError> {
    match measure {
        Measure::Cpu => Ok(None),
        Measure::Quota => Quotas::new(nodes).map(Some),
    }
}

/// Touches and frees memory. A virtual machine may return free memory to its host, and the process that
/// touches it next would be charged for getting it back.
fn warm_free_memory() {
    drop(black_box(vec![1_u8; WARM_BYTES]));
}

/// The processes of all nodes, by rank. On tmpfs there are no daemons.
struct Meter<'a> {
    workers: Vec<u32>,
    daemons: &'a [Daemon],
    quotas: Option<&'a Quotas>,
}

struct Reading {
    cpu: CpuTimes,
    counters: Vec<Counters>,
}

struct CpuTimes {
    workers_ms: Vec<f64>,
    daemons_ms: Vec<f64>,
}

/// Reporting its counters costs a daemon CPU time, so they are read outside the measured interval.
impl Meter<'_> {
    fn start(&self) -> Result<Reading, BenchError> {
        let counters = self.counters()?;
        if let Some(quotas) = self.quotas {
            quotas.add(self.workers.iter().copied())?;
            quotas.impose()?;
        }
        Ok(Reading { cpu: self.cpu_times()?, counters })
    }

    fn stop(&self) -> Result<Reading, BenchError> {
        let cpu = self.cpu_times()?;
        if let Some(quotas) = self.quotas {
            quotas.lift()?;
        }
        Ok(Reading { cpu, counters: self.counters()? })
    }

    fn counters(&self) -> Result<Vec<Counters>, BenchError> {
        self.daemons.iter().map(|daemon| Counters::read(std::slice::from_ref(daemon))).collect()
    }

    fn cpu_times(&self) -> Result<CpuTimes, BenchError> {
        Ok(CpuTimes {
            workers_ms: self.workers.iter().map(|&pid| cpu_ms(pid)).collect::<Result<_, _>>()?,
            daemons_ms: self.daemons.iter().map(|daemon| cpu_ms(daemon.pid())).collect::<Result<_, _>>()?,
        })
    }
}

fn cpu_ms(pid: u32) -> Result<f64, BenchError> {
    match testbed::cpu_time_ns(pid) {
        Some(nanos) => Ok(nanos / 1e6),
        None => Err(BenchError::Failed(format!("process {pid} exited during the measurement"))),
    }
}

impl Reading {
    fn usage_since(&self, earlier: &Self, rank: usize) -> Usage {
        let worker_ms = self.cpu.workers_ms[rank] - earlier.cpu.workers_ms[rank];
        let mut usage = Usage { rank, worker_ms, daemon_ms: None, counters: None };
        if let Some(counters) = self.counters.get(rank) {
            usage.daemon_ms = Some(self.cpu.daemons_ms[rank] - earlier.cpu.daemons_ms[rank]);
            usage.counters = Some(counters.since(earlier.counters[rank]));
        }
        usage
    }
}
