//! What the launcher, the processes of the ranks and the preloaded library agree on. See `spread/DESIGN.md`.

pub mod sites;

use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};

use scifs_processor::Common;
use serde::{Deserialize, Serialize};

pub const PAGE_BYTES: usize = 4096;
pub const RANKS_MAX: usize = 1024;
/// Further regions share the last record.
pub const REGIONS_MAX: usize = 4096;

/// The job's file starts with a key of this size, with which the ranks authenticate their connections.
pub const KEY_BYTES: usize = 32;

/// The program's addresses end here.
pub const HOME_GATE: usize = 0x5000_0000_0000;
/// The address of the instructions `syscall; ret`, which reach the kernel of the rank on which the thread is
/// running. Such a call needs no trap, but it may fail with `EFAULT` although its arguments are valid.
pub const LOCAL_GATE: usize = HOME_GATE + 16;
/// The address of a word with the number of the rank on which the reader is running.
pub const RANK_NUMBER: usize = HOME_GATE + 24;

/// Returns the size of the sparse file for a process's memory, given the memory of the cluster. Programs
/// reserve far more addresses than they touch.
pub fn file_bytes(memory_bytes: u64) -> u64 {
    memory_bytes.saturating_mul(8).clamp(128 << 30, 8 << 40).next_multiple_of(1 << 30)
}

/// The environment variable that has the [`Settings`] of a rank in JSON. The program does not see it.
pub const SETTINGS_VARIABLE: &str = "SCIFS_SPREAD_SETTINGS";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Settings {
    pub rank: usize,
    pub size: usize,
    /// A file on the cluster that has the job's key. Its name is the prefix of the files for memory.
    pub job_file: PathBuf,
    /// The pipe on which a process that cannot continue tells its launcher why. Child processes have none.
    pub report: Option<i32>,
    /// The socket on which a rank other than 0 accepts connections.
    pub listener: Option<i32>,
    /// The possible addresses of each rank's socket.
    pub endpoints: Vec<Vec<SocketAddr>>,
    /// What the job's first program has found out, for those that it starts.
    pub cluster: Option<Cluster>,
    /// The user's `RLIMIT_STACK`, if the process had to be started with a lower one.
    pub stack_limit: Option<u64>,
    /// The file that execve(2) has named. The caller's parent may rename or remove it once that call is over.
    pub program_file: Option<i32>,
    pub legacy: Legacy,
    pub options: Options,
}

/// What a process has done before its last execve(2).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Legacy {
    /// The descriptors that it has opened itself, and has shared with no other process.
    pub private_files: Vec<i32>,
    /// It may hold POSIX locks.
    pub uses_record_locks: bool,
}

impl Settings {
    /// Returns whether this is the process that the launcher has started, even if it has called execve(2)
    /// since.
    pub fn is_first_process(&self) -> bool {
        self.report.is_some()
    }
}

/// Returns the path of a file for the memory of a process.
pub fn memory_file(job_file: &Path, suffix: &str) -> PathBuf {
    let mut path = job_file.as_os_str().to_owned();
    path.push(format!("-{suffix}"));
    path.into()
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cluster {
    /// The CPUs that each rank contributes. One whose processor does not fit has none.
    pub cpus: Vec<u32>,
    /// What the processors of the others have in common, if they differ.
    pub processor: Option<Common>,
    pub memory_bytes: u64,
    /// When the job started, in nanoseconds of `CLOCK_MONOTONIC`.
    pub started: i64,
    pub descriptors: JobDescriptors,
    /// The device and the inode of the job's standard error.
    pub stderr: Option<(u64, u64)>,
}

/// The descriptors that all processes of a job inherit on rank 0.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobDescriptors {
    /// The table through which they place themselves.
    pub table: i32,
    /// The pipe that calls them back to rank 0 when the job ends.
    pub pipe: i32,
    /// The roster of a job with `--hosts`. The pipe is then its bell.
    pub roster: Option<i32>,
    /// An instance of inotify, unless the user had none left.
    pub watcher: Option<i32>,
    /// The files that show the host's free memory, unless they could not be opened.
    pub gauge: Option<GaugeDescriptors>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GaugeDescriptors {
    pub meminfo: i32,
    pub groups: Vec<GroupDescriptors>,
}

/// The files of a control group with a limit on its memory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupDescriptors {
    pub limit_bytes: u64,
    pub usage: i32,
    pub statistics: i32,
}

impl JobDescriptors {
    pub fn all(&self) -> Vec<i32> {
        let mut all = vec![self.table, self.pipe];
        all.extend(self.roster);
        all.extend(self.watcher);
        if let Some(gauge) = &self.gauge {
            all.push(gauge.meminfo);
            all.extend(gauge.groups.iter().flat_map(|group| [group.usage, group.statistics]));
        }
        all
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Options {
    pub program: PathBuf,
    /// The path of `libscifs_spread_preload.so`.
    pub library: PathBuf,
    pub threads: Option<u32>,
    pub distribution: Distribution,
    pub mixes_vendors: bool,
    pub prints_profile: bool,
    pub profile_json: Option<PathBuf>,
    /// The runtime directory of this host's node, in a job with `--hosts`. That of rank 0 has the roster.
    pub hosts_dir: Option<PathBuf>,
}

impl Options {
    pub fn is_profiling(&self) -> bool {
        self.prints_profile || self.profile_json.is_some()
    }
}

/// When processes and threads run on other ranks than 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Distribution {
    /// While the program gains from that.
    Auto,
    /// The threads are divided evenly as they are created.
    Always,
    Never,
    /// Every process runs elsewhere. Once the first has threads, it works like [`Self::RemoteThreads`].
    Remote,
    /// All processes keep moving at random. Once the first has threads, it works like [`Self::RandomThreads`].
    Random,
    /// The memory is shared from the start, and even the main thread runs elsewhere. No process moves whole.
    RemoteThreads,
    /// The same, but all threads keep moving at random.
    RandomThreads,
}

/// The numbers of the system calls with which the library talks to the rank. Linux has none of them.
pub mod call {
    /// Returns the address of the [`Board`](super::Board).
    pub const BOARD: i64 = 0x5c1f0;
    /// Takes the rank on which the calling thread should run whenever threads are spread.
    pub const PREFER: i64 = BOARD + 1;
    /// Takes the address that names a barrier, its number of parties, the caller's party, a round and a
    /// value. Notes that the party has reached the round, and waits until all have. Returns the value that
    /// party 0 has passed for that round. Rounds count from 1, and other parties may skip some.
    pub const MEET: i64 = BOARD + 2;
    /// Takes the address that names a barrier, which is no longer in use.
    pub const DISSOLVE: i64 = BOARD + 3;
    /// Does nothing but stop the thread.
    pub const STOP: i64 = BOARD + 4;
    /// Takes the address and length of a message for the user.
    pub const WARN: i64 = BOARD + 5;
    /// Takes the same, and ends the job.
    pub const FAIL: i64 = BOARD + 6;
    /// Takes the ID of a clock, and returns its time on rank 0 in nanoseconds. It moves no page.
    pub const CLOCK: i64 = BOARD + 7;
    /// Takes the first three arguments of [`MEET`]. The party's present or next wait there ends with [`ROUSED`].
    pub const ROUSE: i64 = BOARD + 8;
    /// The same as [`MEET`], but not for a team of OpenMP, so that a child of fork(2) may use it too.
    pub const GATHER: i64 = BOARD + 9;

    /// The result of [`MEET`] if the round is not complete. The party still counts as having reached it.
    pub const ROUSED: usize = isize::MAX as usize;
}

/// A value that shares its pages with no other.
#[derive(Debug, Default)]
#[repr(C, align(4096))]
pub struct OwnPage<T>(pub T);

impl<T> Deref for OwnPage<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// The memory that both the library and the ranks use. It is valid when zeroed.
#[derive(Debug)]
#[repr(C)]
pub struct Board {
    pub machine: OwnPage<Machine>,
    /// Whether some threads are meant to run on other ranks than 0. Only speed depends on it.
    pub is_spread: OwnPage<AtomicBool>,
    pub progress: OwnPage<Progress>,
    pub sites: sites::Sites,
}

/// Rank 0 fills this in before the program starts.
#[derive(Debug)]
#[repr(C)]
pub struct Machine {
    /// The addresses that `malloc` may reserve, and the memory that the cluster has.
    pub heap_bytes: AtomicUsize,
    pub memory_bytes: AtomicUsize,
    /// The CPUs of rank 0.
    pub home_cpus: AtomicU32,
    /// The memory is on the cluster, where freeing pages takes round trips. Only speed depends on it.
    pub is_memory_shared: AtomicBool,
    /// Some of the private memory has been paged out. Only speed depends on it.
    pub is_memory_paged: AtomicBool,
    /// The user has set `OMP_NUM_THREADS`, and not a program that starts one worker for each CPU.
    pub has_thread_count: AtomicBool,
    /// The threads of each rank. Some ranks may have none.
    pub threads: [AtomicU32; RANKS_MAX],
}

/// Only threads on rank 0 use this.
#[derive(Debug)]
#[repr(C)]
pub struct Progress {
    /// The index of the region that last had threads for several ranks.
    pub current: AtomicUsize,
    /// When it started, in nanoseconds of `CLOCK_MONOTONIC`. This is zero once it has ended.
    pub started: AtomicU64,
    pub regions: [RegionRecord; REGIONS_MAX],
}

/// Describes a parallel region of the program's source.
#[derive(Debug)]
#[repr(C)]
pub struct RegionRecord {
    /// The address of the function that the compiler has made of it, or zero in an unused record.
    pub function: AtomicUsize,
    pub calls: AtomicU64,
    pub nanos: AtomicU64,
}
