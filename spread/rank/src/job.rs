//! The table that all processes of a job share on rank 0.
//!
//! It is a memfd that is handed down through `fork` and `exec`. Any process can be killed at any time, so the
//! table has no locks. It decides only where processes run, how much memory they keep here, and which CPU times
//! they see.

#![allow(unsafe_code)]

use std::fmt::Display;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU64};

use rustix::fs::MemfdFlags;
use rustix::fs::inotify::{self, CreateFlags};
use rustix::io::FdFlags;
use rustix::mm::{self, MapFlags, ProtFlags};
use rustix::process::{Pid, Signal, kill_process};
use scifs_channel::roster::{BELL_FILE, Presence, ROSTER_FILE, Roster};
use scifs_spread_abi::{JobDescriptors, RANKS_MAX, memory_file};
use scifs_spread_policy::Loads;

use crate::memory::budget::{self, Ledger};
use crate::memory::costs::Costs;
use crate::procfs;
use crate::report::{self, OrFail, Outlet};

/// The kernel's `PID_MAX_LIMIT`.
const PROCESS_IDS: usize = 1 << 22;

/// It is valid when zeroed.
#[repr(C)]
pub(crate) struct Table {
    /// The CPU time of all processes on other ranks, in nanoseconds.
    pub(crate) remote_work: AtomicI64,
    pub(crate) traffic: Traffic,
    pub(crate) ledger: Ledger,
    pub(crate) paging_costs: Costs,
    launcher: SharedOutlet,
    console: SharedOutlet,
    /// A process has lost its memory. It may lack the privileges to end the first one.
    pub(crate) has_failed: AtomicBool,
    /// A process other than the first has had threads, and has written the profile if the user wants one.
    pub(crate) has_child_with_threads: AtomicBool,
    /// The first process is exiting.
    pub(crate) is_ending: AtomicBool,
    /// A process has changed its privileges, so the other ranks accept no further ones.
    pub(crate) is_retired: AtomicBool,
    /// The user has started the job with `OMP_NUM_THREADS`.
    pub(crate) has_thread_count: AtomicBool,
    /// The shortest time that a message has taken to another rank and back, or zero.
    round_trip: AtomicI64,
    /// The highest rate at which a process's memory has left rank 0, or zero.
    bytes_per_second: AtomicI64,
    loads: [AtomicU64; Loads::cells(RANKS_MAX)],
    usages: [RemoteUsage; PROCESS_IDS],
}

/// Where the first process has an [`Outlet`].
#[repr(C)]
struct SharedOutlet {
    process: AtomicI32,
    descriptor: AtomicI32,
    inode: AtomicU64,
}

/// What the processes that have moved as a whole have cost, for the profile.
#[repr(C)]
pub(crate) struct Traffic {
    pub(crate) departures: AtomicU64,
    pub(crate) returns: AtomicU64,
    /// The time in which processes have stood still for either.
    pub(crate) moving_nanos: AtomicI64,
    /// The times that a thread has needed rank 0 while its process was away.
    pub(crate) round_trips: AtomicU64,
    /// The CPU time of those processes on other ranks.
    pub(crate) work_nanos: AtomicI64,
}

/// The usage that the kernel of rank 0 does not know of. The times are in nanoseconds. It outlasts `exec`
/// and the death of its process.
#[repr(C)]
pub(crate) struct RemoteUsage {
    pub(crate) own: AtomicI64,
    /// That of the descendants that have been waited for.
    pub(crate) children: AtomicI64,
    /// The most memory that the process, and any of those descendants, has had there.
    pub(crate) peak_kibibytes: AtomicI64,
    pub(crate) peak_kibibytes_of_children: AtomicI64,
}

impl RemoteUsage {
    pub(crate) fn total(&self) -> i64 {
        self.own.load(SeqCst).saturating_add(self.children.load(SeqCst))
    }

    pub(crate) fn clear(&self) {
        for field in [&self.own, &self.children, &self.peak_kibibytes, &self.peak_kibibytes_of_children] {
            field.store(0, SeqCst);
        }
    }
}

struct Job {
    table: &'static Table,
    file: OwnedFd,
    /// The job's file on the cluster.
    path: PathBuf,
    pipe: OwnedFd,
    roster: Option<Roster>,
    watcher: Option<OwnedFd>,
}

static JOB: OnceLock<Job> = OnceLock::new();

/// Creates and maps the table in the job's first program.
pub(crate) fn create(path: &Path, hosts_dir: Option<&Path>) -> JobDescriptors {
    let file = rustix::fs::memfd_create("scifs-spread-job", MemfdFlags::CLOEXEC).or_fail("create a table");
    rustix::fs::ftruncate(&file, size_of::<Table>() as u64).or_fail("create a table");
    let table = report::keep(&file);
    let watcher = inotify::init(CreateFlags::CLOEXEC).ok().map(|watcher| report::keep(&watcher));
    // One description for both directions never blocks an open, and never causes SIGPIPE.
    let open = |path: PathBuf| {
        let file = File::options().read(true).write(true).open(&path);
        report::keep(&file.or_fail(&format!("open {}", path.display())))
    };
    let (end, _) = rustix::pipe::pipe().or_fail("create a pipe");
    let pipe = open(hosts_dir.map_or_else(|| procfs::link_to(end.as_raw_fd()), |dir| dir.join(BELL_FILE)));
    let roster = hosts_dir.map(|dir| open(dir.join(ROSTER_FILE)));
    let descriptors = JobDescriptors {
        table: table.as_raw_fd(),
        pipe: pipe.as_raw_fd(),
        roster: roster.as_ref().map(AsRawFd::as_raw_fd),
        watcher: watcher.as_ref().map(AsRawFd::as_raw_fd),
        gauge: budget::open_gauge(),
    };
    adopt(path, table, pipe, roster, watcher);
    descriptors
}

/// Takes what the previous program has passed.
pub(crate) fn inherit(path: &Path, descriptors: &JobDescriptors) {
    let take = |number| {
        let file = report::inherit(number);
        rustix::io::fcntl_setfd(&file, FdFlags::CLOEXEC).or_fail("inherit the job's descriptors");
        report::guard(&file);
        file
    };
    let roster = descriptors.roster.map(take);
    adopt(path, take(descriptors.table), take(descriptors.pipe), roster, descriptors.watcher.map(take));
    if let Some(gauge) = &descriptors.gauge {
        budget::inherit_gauge(gauge, |number| take(number).into());
    }
}

fn adopt(path: &Path, file: OwnedFd, pipe: OwnedFd, roster: Option<OwnedFd>, watcher: Option<OwnedFd>) {
    let protection = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the mapping replaces no other.
    let table =
        unsafe { mm::mmap(std::ptr::null_mut(), size_of::<Table>(), protection, MapFlags::SHARED, &file, 0) }
            .or_fail("map the job's table");
    // SAFETY: the table consists of atomics, and is never unmapped.
    let table = unsafe { &*table.cast() };
    let roster = roster.map(|file| Roster(file.into()));
    JOB.get_or_init(|| Job { table, file, path: path.into(), pipe, roster, watcher });
}

fn job() -> &'static Job {
    JOB.get().expect("the table is mapped first")
}

/// Returns the pipe of the [curfew](crate::curfew).
pub(crate) fn pipe() -> &'static OwnedFd {
    &job().pipe
}

/// Returns the roster, on rank 0 of a job with `--hosts`. Any other job ends when one of its ranks does.
pub(crate) fn roster() -> Option<&'static Roster> {
    JOB.get()?.roster.as_ref()
}

pub(crate) fn presence(rank: usize) -> Presence {
    roster().map_or(Presence::Present, |roster| roster.presence(rank))
}

pub(crate) fn is_any_host_silent() -> bool {
    roster().is_some_and(Roster::is_any_host_silent)
}

/// Ends a process that has needed a host which is gone. The hub has told the user of that.
pub(crate) fn die_with_rank(rank: usize) -> ! {
    if report::has_launcher() {
        report::fail(format_args!("it was running on rank {rank}, whose host is gone"));
    }
    report::die()
}

/// Returns the job's instance of inotify. A user may have only 128, and so not one for each process. Nobody reads
/// its events.
pub(crate) fn watcher() -> Option<&'static OwnedFd> {
    job().watcher.as_ref()
}

pub(crate) fn table() -> &'static Table {
    job().table
}

pub(crate) fn table_descriptor() -> RawFd {
    job().file.as_raw_fd()
}

/// Returns a new path on the cluster, and the suffix by which it differs from that of the job's file.
pub(crate) fn name_memory_file() -> (PathBuf, String) {
    let suffix = format!("{:016x}", RandomState::new().hash_one(std::process::id()));
    (memory_file(&job().path, &suffix), suffix)
}

/// Lets the other processes [`fail`] the job and [`say`] something. The first process calls this in each of its
/// programs.
pub(crate) fn publish_outlets() {
    table().launcher.publish(&report::LAUNCHER);
    table().console.publish(&report::CONSOLE);
}

impl SharedOutlet {
    fn publish(&self, outlet: &Outlet) {
        // A regular file that is opened again has a position of its own, so texts would overwrite each other.
        let stream = procfs::link_to(outlet.number()).metadata().ok().filter(|status| !status.is_file());
        self.process.store(std::process::id().cast_signed(), SeqCst);
        self.descriptor.store(outlet.number(), SeqCst);
        self.inode.store(stream.map_or(0, |status| status.ino()), SeqCst);
    }

    /// Returns whether the text has been written.
    fn write(&self, text: &str) -> bool {
        let path = format!("/proc/{}/fd/{}", self.process.load(SeqCst), self.descriptor.load(SeqCst));
        let open = || File::options().write(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(&path);
        // The first process may have ended, and another may have its ID.
        Path::new(&path).metadata().is_ok_and(|status| status.ino() == self.inode.load(SeqCst))
            && open().and_then(|mut stream| stream.write_all(text.as_bytes())).is_ok()
    }
}

/// Says something that concerns the whole job, even if a parent has captured this process's standard error.
pub(crate) fn say(message: &str) {
    if report::has_stderr_of_job() {
        report::say(message);
    } else {
        table().console.write(&report::line(message));
    }
}

/// Ends the whole job, from any of its processes. A script would otherwise go on without the one that has failed.
pub(crate) fn fail(reason: impl Display) -> ! {
    let launcher = &table().launcher;
    table().has_failed.store(true, SeqCst);
    if launcher.write(&format!("{reason}\n"))
        && let Some(first) = Pid::from_raw(launcher.process.load(SeqCst))
        && kill_process(first, Signal::KILL).is_ok()
    {
        report::die();
    }
    report::fail(reason)
}

impl Table {
    pub(crate) fn loads<'a>(&'a self, cpus: &'a [u32]) -> Loads<'a> {
        Loads::new(&self.loads[..Loads::cells(cpus.len())], cpus)
    }

    pub(crate) fn usage_of(&self, process: u32) -> &RemoteUsage {
        &self.usages[process as usize % PROCESS_IDS]
    }

    pub(crate) fn own_usage(&self) -> &RemoteUsage {
        self.usage_of(std::process::id())
    }

    pub(crate) fn round_trip(&self) -> Option<i64> {
        Some(self.round_trip.load(SeqCst)).filter(|nanos| *nanos > 0)
    }

    pub(crate) fn bytes_per_second(&self) -> Option<f64> {
        Some(self.bytes_per_second.load(SeqCst) as f64).filter(|rate| *rate > 0.0)
    }

    pub(crate) fn note_rate(&self, bytes_per_second: f64) {
        self.bytes_per_second.fetch_max(bytes_per_second as i64, SeqCst);
    }

    pub(crate) fn note_round_trip(&self, nanos: i64) {
        if self.round_trip().is_none_or(|shortest| nanos < shortest) {
            self.round_trip.store(nanos, SeqCst);
        }
    }
}
