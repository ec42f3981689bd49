//! Measures one local JVM and its node.
//!
//! The times come from `/proc`, so the JVM does nothing for them. Threads take their times with them when they
//! exit, and are therefore sampled. What a compiler does after the last sample counts as the application's.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use parking_lot::Mutex;
use procfs::FromRead;
use scifs_command::{Process, nodes};
use scifs_control::reports::hot::PageCounts;
use serde::{Deserialize, Serialize};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// How the names of threads start. The kernel keeps 15 bytes of them.
const COMPILERS: [&str; 4] = ["C1 Compiler", "C2 Compiler", "JVMCI", "Sweeper thread"];
const COLLECTORS: [&str; 12] = [
    "GC Thread#",
    "G1 ",
    "VM Thread",
    "ZWorker",
    "ZDriver",
    "ZDirector",
    "XWorker",
    "XDriver",
    "RuntimeWorker#",
    "Shenandoah",
    "scifs-collector",
    "scifs-gc",
];
/// These answer the requests of other JVMs, and publish and refresh objects in the background.
const EXCHANGERS: [&str; 4] = ["scifs-publisher", "scifs-housekeep", "scifs-inbox", "scifs-request"];

/// Field names are part of `--profile-json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(super) rank: u32,
    pub(super) cpu: CpuTimes,
    /// Only the node's user and root can find its process.
    pub(super) daemon_cpu_seconds: Option<f64>,
    pub(super) faults: Option<Faults>,
}

impl Usage {
    /// Returns the time for which threads have waited for pages.
    pub(super) fn waiting_seconds(&self) -> Option<f64> {
        self.faults.as_ref().map(|faults| faults.local_seconds + faults.remote_seconds)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct CpuTimes {
    pub(super) total_seconds: f64,
    pub(super) application_seconds: f64,
    pub(super) compiler_seconds: f64,
    pub(super) collector_seconds: f64,
    pub(super) exchange_seconds: f64,
}

/// The page faults of the JVM's whole node. The waits of concurrent threads add up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Faults {
    pub(super) local: u64,
    pub(super) local_seconds: f64,
    pub(super) remote: u64,
    pub(super) remote_seconds: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    Application,
    Compiling,
    Collecting,
    Exchanging,
}

/// What `/proc` says about a process or a thread.
#[derive(Debug)]
struct Stat {
    activity: Activity,
    ticks: u64,
}

impl Stat {
    fn read(dir: impl AsRef<Path>) -> Option<Self> {
        Self::parse(&fs::read(dir.as_ref().join("stat")).ok()?)
    }

    fn parse(text: &[u8]) -> Option<Self> {
        let procfs::process::Stat { comm: name, utime, stime, .. } = FromRead::from_read(text).ok()?;
        let activity = if COMPILERS.iter().any(|prefix| name.starts_with(prefix)) {
            Activity::Compiling
        } else if COLLECTORS.iter().any(|prefix| name.starts_with(prefix)) {
            Activity::Collecting
        } else if EXCHANGERS.iter().any(|prefix| name.starts_with(prefix)) {
            Activity::Exchanging
        } else {
            Activity::Application
        };
        Some(Self { activity, ticks: utime + stime })
    }
}

fn seconds(ticks: u64) -> f64 {
    ticks as f64 / rustix::param::clock_ticks_per_second() as f64
}

/// The latest times of a JVM.
#[derive(Debug, Default)]
struct Samples {
    total_ticks: u64,
    /// The threads that are not the application's, including those that have exited.
    services: HashMap<PathBuf, Stat>,
    /// How often each of the other live threads has been read.
    others: HashMap<PathBuf, u32>,
}

impl Samples {
    fn update(&mut self, jvm: Process) {
        let dir = PathBuf::from(format!("/proc/{}", jvm.pid()));
        let mut others = HashMap::new();
        for task in fs::read_dir(dir.join("task")).into_iter().flatten().flatten().map(|entry| entry.path()) {
            let reads = self.others.get(&task).copied().unwrap_or(0);
            // A new thread has its creator's name at first, so the second look decides.
            if reads >= 2 {
                others.insert(task, reads);
            } else if let Some(stat) = Stat::read(&task) {
                if stat.activity == Activity::Application {
                    self.services.remove(&task);
                    others.insert(task, reads + 1);
                } else {
                    self.services.insert(task, stat);
                }
            }
        }
        self.others = others;
        if let Some(stat) = Stat::read(&dir) {
            self.total_ticks = stat.ticks;
        }
    }

    fn times(&self) -> CpuTimes {
        let ticks = |activity| -> u64 {
            self.services.values().filter(|stat| stat.activity == activity).map(|stat| stat.ticks).sum()
        };
        let compiling = ticks(Activity::Compiling);
        let collecting = ticks(Activity::Collecting);
        let exchanging = ticks(Activity::Exchanging);
        CpuTimes {
            total_seconds: seconds(self.total_ticks),
            application_seconds: seconds(
                self.total_ticks.saturating_sub(compiling + collecting + exchanging),
            ),
            compiler_seconds: seconds(compiling),
            collector_seconds: seconds(collecting),
            exchange_seconds: seconds(exchanging),
        }
    }
}

/// The counters of the node that serves a heap.
#[derive(Clone, Copy, Debug, Default)]
struct NodeCounts {
    pages: Option<PageCounts>,
    daemon_ticks: Option<u64>,
}

impl NodeCounts {
    fn read(heap: &Path) -> Self {
        let daemon = nodes::of_path(heap).ok().and_then(|mounted| mounted.node.pid());
        Self {
            pages: super::read_attribute(heap, "user.scifs.node").ok(),
            daemon_ticks: daemon.and_then(|pid| Stat::read(format!("/proc/{pid}"))).map(|stat| stat.ticks),
        }
    }

    fn faults_since(&self, start: &Self) -> Option<Faults> {
        let (now, start) = self.pages.zip(start.pages)?;
        let increase = |count: fn(&PageCounts) -> u64| count(&now).saturating_sub(count(&start));
        let time = |count| Duration::from_nanos(increase(count)).as_secs_f64();
        Some(Faults {
            local: increase(|counts| counts.faults - counts.remote_faults),
            local_seconds: time(|counts| counts.fault_ns - counts.remote_fault_ns),
            remote: increase(|counts| counts.remote_faults),
            remote_seconds: time(|counts| counts.remote_fault_ns),
        })
    }
}

#[derive(Debug)]
pub(super) struct Meter {
    rank: u32,
    jvm: Process,
    heap: PathBuf,
    samples: Mutex<Samples>,
    start: Mutex<NodeCounts>,
}

impl Meter {
    /// Starts a thread that samples the JVM until it exits.
    pub(super) fn start(rank: u32, jvm: Process, heap: PathBuf) -> Arc<Self> {
        let meter = Arc::new(Self { rank, jvm, heap, samples: Mutex::default(), start: Mutex::default() });
        let sampler = Arc::clone(&meter);
        thread::spawn(move || {
            let counts = NodeCounts::read(&sampler.heap);
            *sampler.start.lock() = counts;
            while sampler.sample() {
                thread::sleep(SAMPLE_INTERVAL);
            }
        });
        meter
    }

    /// Returns `false` if the JVM has exited.
    fn sample(&self) -> bool {
        let is_running = self.jvm.is_running();
        if is_running {
            self.samples.lock().update(self.jvm);
        }
        is_running
    }

    /// Returns the usage until now. It can block on the mount.
    pub(super) fn usage(&self) -> Usage {
        self.sample();
        let now = NodeCounts::read(&self.heap);
        let start = *self.start.lock();
        let daemon_ticks = now.daemon_ticks.zip(start.daemon_ticks);
        Usage {
            rank: self.rank,
            cpu: self.samples.lock().times(),
            daemon_cpu_seconds: daemon_ticks.map(|(now, start)| seconds(now.saturating_sub(start))),
            faults: now.faults_since(&start),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_are_classified_by_their_names() {
        for (name, activity) in [
            ("C2 CompilerThre", Activity::Compiling),
            ("G1 Conc#0", Activity::Collecting),
            ("scifs-gc-leader", Activity::Collecting),
            ("scifs-housekeep", Activity::Exchanging),
            ("worker (1) 2", Activity::Application),
        ] {
            let line = format!("7 ({name}) S 1 1 1 0 -1 64 9 0 0 0 30 12 5 5 20{}", " 0".repeat(34));
            let stat = Stat::parse(line.as_bytes()).unwrap();
            assert_eq!((stat.activity, stat.ticks), (activity, 42));
        }
    }
}
