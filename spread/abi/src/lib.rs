//! What the launcher, the processes of the ranks and the OpenMP library agree on. See `spread/DESIGN.md`.

pub mod sites;

use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};

use serde::{Deserialize, Serialize};

pub const PAGE_BYTES: usize = 4096;
pub const RANKS_MAX: usize = 1024;
/// Further regions share the last record.
pub const REGIONS_MAX: usize = 4096;

/// The address of the instructions `syscall; ret`, which always reach the kernel of rank 0. On that rank they
/// are faster than other system calls, but they may fail with `EFAULT` although their arguments are valid.
pub const HOME_GATE: usize = 0x5000_0000_0000;
/// The same for the kernel of the rank on which the thread is running.
pub const LOCAL_GATE: usize = HOME_GATE + 16;

/// The environment variable that has the [`Settings`] of a rank in JSON. The program does not see it.
pub const SETTINGS_VARIABLE: &str = "SCIFS_OMP_RANK";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Settings {
    pub rank: usize,
    pub size: usize,
    /// The file that holds all of the program's memory.
    pub memory: PathBuf,
    /// The pipe on which a process that cannot continue tells its launcher why.
    pub report: i32,
    /// The program has replaced an earlier one with execve(2).
    pub is_successor: bool,
    /// The user's `RLIMIT_STACK`, if the process had to be started with a lower one.
    pub stack_limit: Option<u64>,
    pub options: Options,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Options {
    pub program: PathBuf,
    /// The path of `libscifs_gomp.so`.
    pub library: PathBuf,
    pub threads: Option<u32>,
    pub distribution: Distribution,
    pub prints_profile: bool,
    pub profile_json: Option<PathBuf>,
}

/// Which regions run on all ranks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Distribution {
    /// Those that gain from it.
    Auto,
    Always,
    Never,
}

/// The numbers of the system calls with which the library talks to the rank. Linux has none of them.
pub mod call {
    /// Returns the address of the [`Board`](super::Board).
    pub const BOARD: i64 = 0x5c1f0;
    /// Takes the calling thread's rank, and moves the thread to where the placement wants it.
    pub const MOVE: i64 = BOARD + 1;
    /// Takes the index of a region that is about to start, and chooses the placement.
    pub const BEGIN: i64 = BOARD + 2;
    /// Reports the end of a distributed region.
    pub const END: i64 = BOARD + 3;
    /// Takes a number of parties and the index of the running region. Waits for one thread of each party.
    pub const BARRIER: i64 = BOARD + 4;
    /// Takes the address and length of a message for the user.
    pub const WARN: i64 = BOARD + 5;
    /// Takes the same, and ends the job.
    pub const FAIL: i64 = BOARD + 6;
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
    pub placement: OwnPage<Placement>,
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
    /// The threads of each rank, followed by zeros.
    pub threads: [AtomicU32; RANKS_MAX],
}

/// Says whether threads run on their own ranks or all on rank 0. Only speed depends on it.
#[derive(Debug)]
#[repr(C)]
pub struct Placement {
    changes: AtomicU32,
}

impl Placement {
    pub fn changes(&self) -> u32 {
        self.changes.load(SeqCst)
    }

    pub fn is_distributed(&self) -> bool {
        self.changes() % 2 == 1
    }

    /// Only one thread at a time may call this.
    pub fn set_distributed(&self, is_distributed: bool) {
        if is_distributed != self.is_distributed() {
            self.changes.fetch_add(1, SeqCst);
        }
    }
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
    /// The region starts on rank 0.
    pub stays_home: AtomicBool,
}
