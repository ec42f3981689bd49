//! Measures the processes of a job on one host. This runs in the daemon of their node, and only on request.
//!
//! It reads no file of `/proc` for which the kernel locks the memory of a process. That lock may be held by a
//! thread that waits for a page from a silent host.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::net::SocketAddr;
use std::ops::{Add, Sub};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use procfs::FromRead;
use procfs::process::{Stat, StatM};
use serde::{Deserialize, Serialize};

use super::Record;
use crate::cluster;

/// The kernel counts CPU time in steps of 10 ms. An earlier request gets the previous result, which also
/// limits what any number of watchers can cost.
pub const MEASURING_TIME_MIN: Duration = Duration::from_millis(500);

/// This keeps a [`Usage`] within the size of a node's note.
const PROGRAMS_MAX: usize = 8;
/// A program that uses fewer CPUs is only listed while it is runnable.
const BUSY_CPUS_MIN: f64 = 0.05;
/// A process is not counted if it uses less than this share of what the busiest of its name does. What stays
/// on rank 0 of a process that is away has the same name, but only makes system calls.
const BUSY_SHARE_MIN: f64 = 0.25;

/// What a job has done on one host since the previous measurement. The field names are part of
/// `scifs top --json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// The CPUs that the job may use.
    pub cpus: u32,
    /// The CPUs that its programs keep busy.
    pub busy_cpus: f64,
    /// The part of those that is not in the kernel.
    pub computing_cpus: f64,
    /// The CPUs that the node and the supervisors keep busy.
    pub scifs_cpus: f64,
    /// The anonymous memory of its programs. It excludes the pages of the node, which they only map.
    pub process_bytes: u64,
    /// The busiest first.
    pub programs: Vec<Program>,
    /// All programs are stopped, as by Ctrl-Z.
    pub is_stopped: bool,
    /// That of the node's network interface, unless this is loopback.
    pub interface_traffic: Option<Traffic>,
}

/// The busy processes of one name.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Program {
    pub name: String,
    pub processes: usize,
    pub busy_cpus: f64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Traffic {
    pub received_bytes_per_second: f64,
    pub sent_bytes_per_second: f64,
}

#[derive(Debug)]
pub struct Meter {
    socket: PathBuf,
    /// The address on which the node listens.
    address: String,
    latest: Mutex<(Reading, Option<Usage>)>,
}

impl Meter {
    /// Creates the meter of the node that this process runs.
    pub fn new(socket: &Path, address: String) -> Self {
        Self { socket: socket.into(), address, latest: Mutex::new((Reading::empty(Instant::now()), None)) }
    }

    /// Returns the [`Usage`] as JSON, if the node belongs to a job.
    pub fn note(&self) -> Option<String> {
        let (before, usage) = &mut *self.latest.lock();
        if usage.is_none() || before.time.elapsed() >= MEASURING_TIME_MIN {
            let roots: Vec<_> = Record::read_all(&self.socket).map(|record| record.root).collect();
            if roots.is_empty() {
                return None;
            }
            let roots = roots.into_iter().filter(|root| root.is_running()).map(|root| root.pid());
            let now = Reading { interface: self.read_interface(), ..Reading::take(roots.collect()) };
            let cpus = std::thread::available_parallelism().map_or(1, |count| count.get() as u32);
            *usage = Some(Usage { cpus, ..now.usage_since(before) });
            *before = now;
        }
        serde_json::to_string(usage).ok()
    }

    fn read_interface(&self) -> Option<InterfaceBytes> {
        let ip = self.address.parse::<SocketAddr>().ok()?.ip();
        let own = cluster::addresses().ok()?.into_iter().find(|it| it.ip == ip && !ip.is_loopback())?;
        // A further address of eth0 may have the label eth0:1.
        let device = procfs::net::dev_status().ok()?.remove(own.interface.split(':').next()?)?;
        Some(InterfaceBytes { received: device.recv_bytes, sent: device.sent_bytes })
    }
}

#[derive(Clone, Copy, Debug)]
struct InterfaceBytes {
    received: u64,
    sent: u64,
}

/// CPU time in clock ticks.
#[derive(Clone, Copy, Debug, Default)]
struct Ticks {
    user: u64,
    system: u64,
}

impl Ticks {
    fn total(self) -> u64 {
        self.user + self.system
    }
}

impl Add for Ticks {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { user: self.user + other.user, system: self.system + other.system }
    }
}

impl Sub for Ticks {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { user: self.user.saturating_sub(other.user), system: self.system.saturating_sub(other.system) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ProcessId {
    pid: u32,
    started_ticks: u64,
}

#[derive(Clone, Debug)]
struct ProcessReading {
    name: String,
    /// The letter that ps(1) shows.
    state: char,
    ticks: Ticks,
    anonymous_bytes: u64,
}

#[derive(Debug)]
struct Reading {
    time: Instant,
    /// The job's processes, except those that run the `scifs` command.
    processes: HashMap<ProcessId, ProcessReading>,
    /// The time of those, and of all that have been waited for.
    program_ticks: Ticks,
    scifs_ticks: Ticks,
    interface: Option<InterfaceBytes>,
}

impl Reading {
    fn empty(time: Instant) -> Self {
        let zero = Ticks::default();
        Self { time, processes: HashMap::new(), program_ticks: zero, scifs_ticks: zero, interface: None }
    }

    /// Reads these processes, their descendants, and this process.
    fn take(mut unvisited: Vec<u32>) -> Self {
        let mut reading = Self::empty(Instant::now());
        let mut stats = stats_of_user();
        let mut families = HashMap::<u32, Vec<u32>>::new();
        for (pid, stat) in &stats {
            families.entry(stat.ppid.cast_unsigned()).or_default().push(*pid);
        }
        let scifs = fs::read_link("/proc/self/exe").ok();
        unvisited.push(std::process::id());
        while let Some(pid) = unvisited.pop() {
            let Some(stat) = stats.remove(&pid) else { continue };
            unvisited.extend(families.remove(&pid).unwrap_or_default());
            let ticks = Ticks { user: stat.utime, system: stat.stime };
            let reaped = Ticks { user: stat.cutime.cast_unsigned(), system: stat.cstime.cast_unsigned() };
            reading.program_ticks = reading.program_ticks + reaped;
            if fs::read_link(format!("/proc/{pid}/exe")).ok() == scifs {
                reading.scifs_ticks = reading.scifs_ticks + ticks;
                continue;
            }
            reading.program_ticks = reading.program_ticks + ticks;
            let id = ProcessId { pid, started_ticks: stat.starttime };
            let anonymous_bytes = anonymous_bytes(pid);
            let process = ProcessReading { name: stat.comm, state: stat.state, ticks, anonymous_bytes };
            reading.processes.insert(id, process);
        }
        reading
    }

    fn usage_since(&self, before: &Self) -> Usage {
        let seconds = (self.time - before.time).as_secs_f64().max(f64::EPSILON);
        let cpus = |ticks: u64| {
            let cpus = ticks as f64 / rustix::param::clock_ticks_per_second() as f64 / seconds;
            (cpus * 100.0).round() / 100.0
        };
        let mut by_name = BTreeMap::<&str, Vec<Recent>>::new();
        let mut of_living = Ticks::default();
        for (id, process) in &self.processes {
            let ticks = process.ticks - before.processes.get(id).map_or_default(|earlier| earlier.ticks);
            of_living = of_living + ticks;
            let recent = Recent { cpus: cpus(ticks.total()), is_runnable: process.state == 'R' };
            by_name.entry(&process.name).or_default().push(recent);
        }
        // The total falls when a process exits that nobody waits for, such as a worker that another has forked.
        let of_all = self.program_ticks - before.program_ticks;
        let ticks = if of_all.total() > of_living.total() { of_all } else { of_living };

        let mut programs: Vec<_> = by_name.iter().filter_map(|(name, all)| busy_program(name, all)).collect();
        programs.sort_by(|a, b| b.busy_cpus.total_cmp(&a.busy_cpus));
        programs.truncate(PROGRAMS_MAX);
        let rate = |now: u64, before: u64| (now.saturating_sub(before) as f64 / seconds).round();
        let states = || self.processes.values().map(|process| process.state).filter(|state| *state != 'Z');
        Usage {
            cpus: 0,
            busy_cpus: cpus(ticks.total()),
            computing_cpus: cpus(ticks.user),
            scifs_cpus: cpus((self.scifs_ticks - before.scifs_ticks).total()),
            process_bytes: self.processes.values().map(|process| process.anonymous_bytes).sum(),
            programs,
            is_stopped: states().next().is_some() && states().all(|state| state == 'T'),
            interface_traffic: self.interface.zip(before.interface).map(|(now, before)| Traffic {
                received_bytes_per_second: rate(now.received, before.received),
                sent_bytes_per_second: rate(now.sent, before.sent),
            }),
        }
    }
}

/// What one process has done between two readings.
struct Recent {
    cpus: f64,
    is_runnable: bool,
}

fn busy_program(name: &str, processes: &[Recent]) -> Option<Program> {
    let busy_cpus: f64 = processes.iter().map(|process| process.cpus).sum();
    let most = processes.iter().map(|process| process.cpus).fold(0.0, f64::max);
    let is_busy = |process: &&Recent| {
        process.is_runnable || (busy_cpus >= BUSY_CPUS_MIN && process.cpus >= most * BUSY_SHARE_MIN)
    };
    let processes = processes.iter().filter(is_busy).count();
    (processes > 0).then(|| Program { name: name.into(), processes, busy_cpus })
}

/// Reads the processes of this user. Most of a host's are the kernel's, and their owner is cheaper to get.
fn stats_of_user() -> HashMap<u32, Stat> {
    let user = rustix::process::geteuid().as_raw();
    let read = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        entry.metadata().ok().filter(|metadata| metadata.uid() == user)?;
        Some((pid, Stat::from_file(entry.path().join("stat")).ok()?))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read).collect()
}

fn anonymous_bytes(pid: u32) -> u64 {
    let Ok(pages) = StatM::from_file(format!("/proc/{pid}/statm")) else { return 0 };
    pages.resident.saturating_sub(pages.shared) * rustix::param::page_size() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a reading of sleeping processes, from their PIDs, names and seconds of user time.
    fn reading(time: Instant, reaped_seconds: f64, processes: &[(u32, &str, f64)]) -> Reading {
        let ticks = |seconds: f64| {
            let user = (seconds * rustix::param::clock_ticks_per_second() as f64).round() as u64;
            Ticks { user, system: 0 }
        };
        let mut reading = Reading { program_ticks: ticks(reaped_seconds), ..Reading::empty(time) };
        for &(pid, name, seconds) in processes {
            let ticks = ticks(seconds);
            reading.program_ticks = reading.program_ticks + ticks;
            let process = ProcessReading { name: name.into(), state: 'S', ticks, anonymous_bytes: 0 };
            reading.processes.insert(ProcessId { pid, started_ticks: 0 }, process);
        }
        reading
    }

    fn usage(before: &[(u32, &str, f64)], reaped_seconds: f64, after: &[(u32, &str, f64)]) -> Usage {
        let start = Instant::now();
        let end = start + Duration::from_secs(1);
        reading(end, reaped_seconds, after).usage_since(&reading(start, 0.0, before))
    }

    #[test]
    fn processes_that_have_come_and_gone_count_as_busy_cpus() {
        let usage = usage(&[(1, "make", 1.0), (2, "cc1", 4.0)], 7.0, &[(1, "make", 1.0), (9, "cc1", 0.5)]);
        assert_eq!(usage.busy_cpus, 3.5);
        assert_eq!(usage.programs, [Program { name: "cc1".into(), processes: 1, busy_cpus: 0.5 }]);
    }

    #[test]
    fn a_process_that_nobody_has_waited_for_does_not_hide_the_work_of_the_others() {
        let usage = usage(&[(1, "python3", 50.0), (2, "python3", 50.0)], 0.0, &[(1, "python3", 51.0)]);
        assert_eq!(usage.busy_cpus, 1.0);
    }

    #[test]
    fn what_stays_of_a_process_that_is_away_is_not_counted() {
        let usage = usage(&[], 0.0, &[(1, "cc1", 1.0), (2, "cc1", 0.9), (3, "cc1", 0.02), (4, "sh", 0.01)]);
        assert_eq!(Vec::from_iter(usage.programs.iter().map(|it| (&*it.name, it.processes))), [("cc1", 2)]);
    }

    #[test]
    fn the_largest_usage_fits_into_a_note() {
        let names: Vec<_> = (0..100).map(|number| format!("{}{number:02}", "\u{1}".repeat(13))).collect();
        let processes: Vec<_> = (0..).zip(&names).map(|(pid, name)| (pid, name.as_str(), 0.37)).collect();
        assert!(serde_json::to_string(&usage(&[], 0.0, &processes)).unwrap().len() < 2048);
    }
}
