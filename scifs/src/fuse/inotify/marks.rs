//! Finds out which inodes of the mount have inotify watches, which the kernel does not tell a file system.
//!
//! /proc lists the watches, but reading it takes milliseconds. However, inotify_add_watch(2) checks
//! permissions, and so causes a GETATTR. A scan is therefore needed only if another node changes an inode
//! that has had one.

use std::fs;
use std::path::Path;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use fuser::{INodeNo, Request};
use parking_lot::RwLock;
use rustc_hash::FxHashMap;
use rustix::fs::{major, minor};
use rustix::process::{Uid, geteuid};
use rustix::time::{ClockId, clock_gettime};
use scios::Nanos;

use crate::fuse::convert::inode_of;
use crate::namespace::Inode;

/// Inodes are hashed onto this many access times. A collision causes only another scan.
const SLOTS: usize = 8192;

/// Exceeds the time from a GETATTR until its caller has added the watch.
const ADD_DELAY_MAX: Duration = Duration::from_secs(10);

/// After this long, a watch may have been removed.
const SCAN_AGE_MAX: Duration = Duration::from_secs(5);

/// A scan is followed by a pause of this multiple of its CPU time.
const IDLE_FACTOR: u32 = 50;

pub(super) struct Marks {
    /// The time of the last GETATTR, or 0.
    accessed: Box<[AtomicU64]>,
    scan: RwLock<Scan>,
}

#[derive(Default)]
struct Scan {
    /// The events that the watches of each inode ask for.
    masks: FxHashMap<Inode, u32>,
    began: Nanos,
    next_allowed: Nanos,
}

impl Marks {
    pub(super) fn new() -> Self {
        Self { accessed: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(), scan: RwLock::default() }
    }

    fn slot(&self, inode: Inode) -> &AtomicU64 {
        &self.accessed[inode as usize % SLOTS]
    }

    pub(super) fn on_getattr(&self, inode: Inode) {
        self.slot(inode).store(Nanos::monotonic().0, Ordering::Relaxed);
    }

    pub(super) fn was_accessed(&self, inode: Inode) -> bool {
        self.slot(inode).load(Ordering::Relaxed) != 0
    }

    /// Returns whether the last scan has found a watch for one of `events`.
    pub(super) fn is_watched(&self, inode: Inode, events: u32) -> bool {
        self.scan.read().masks.get(&inode).is_some_and(|mask| mask & events != 0)
    }

    pub(super) fn has_any(&self) -> bool {
        !self.scan.read().masks.is_empty()
    }

    /// Returns whether the inode may have a watch that the last scan has not found.
    pub(super) fn may_have_missed(&self, inode: Inode) -> bool {
        let accessed = self.slot(inode).load(Ordering::Relaxed);
        accessed != 0 && Nanos(accessed) + ADD_DELAY_MAX > self.scan.read().began
    }

    pub(super) fn is_outdated(&self) -> bool {
        Nanos::monotonic().since(self.scan.read().began) > SCAN_AGE_MAX
    }

    /// Scans /proc, unless a scan has begun since `time`. Blocks.
    pub(super) fn update(&self, time: Nanos, device: u64) {
        let Scan { began, next_allowed, .. } = *self.scan.read();
        if began > time {
            return;
        }
        std::thread::sleep(next_allowed.since(Nanos::monotonic()));
        let began = Nanos::monotonic();
        let cpu_before = cpu_time();
        let masks = find_watches(device);
        let next_allowed = Nanos::monotonic() + cpu_time().saturating_sub(cpu_before) * IDLE_FACTOR;
        *self.scan.write() = Scan { masks, began, next_allowed };
    }
}

/// Notices processes that use the mount, but whose watches a scan cannot find.
pub(super) struct HiddenUsers {
    daemon: Uid,
    exist: AtomicBool,
    warning: Once,
}

impl HiddenUsers {
    pub(super) fn new() -> Self {
        Self { daemon: geteuid(), exist: AtomicBool::new(false), warning: Once::new() }
    }

    pub(super) fn on_request(&self, request: &Request) {
        // The kernel reports a process outside the daemon's PID namespace as 0.
        let is_outside = request.pid() == 0;
        let is_private = !self.daemon.is_root() && request.uid() != Some(self.daemon.as_raw());
        if is_outside || is_private {
            self.exist.store(true, Ordering::Relaxed);
        }
    }

    /// Warns that a change for which no watch was found may nevertheless have one.
    pub(super) fn warn_once(&self) {
        if self.exist.load(Ordering::Relaxed) {
            self.warning.call_once(|| {
                tracing::warn!(
                    "inotify does not report the changes of other nodes to processes of other users or PID \
                     namespaces, which the daemon cannot inspect; mount with inotify=all if they watch \
                     files, or with inotify=off if nothing does"
                );
            });
        }
    }
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// Lists the watches of the processes that the daemon may inspect. Any of them may exit meanwhile.
fn find_watches(device: u64) -> FxHashMap<Inode, u32> {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    // The kernel prints its internal encoding of device numbers.
    let device = u64::from(major(device)) << 20 | u64::from(minor(device));
    let mut masks = FxHashMap::default();
    for process in entries(Path::new("/proc")) {
        if !process.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit) {
            continue;
        }
        for descriptor in entries(&process.path().join("fd")) {
            if !fs::read_link(descriptor.path()).is_ok_and(|target| target == Path::new("anon_inode:inotify"))
            {
                continue;
            }
            let info = fs::read_to_string(process.path().join("fdinfo").join(descriptor.file_name()));
            for mark in info.unwrap_or_default().lines().filter_map(Mark::parse) {
                if mark.device == device {
                    *masks.entry(inode_of(INodeNo(mark.node))).or_default() |= mark.mask as u32;
                }
            }
        }
    }
    masks
}

struct Mark {
    node: u64,
    device: u64,
    mask: u64,
}

impl Mark {
    /// Parses a line such as `inotify wd:1 ino:2 sdev:2d mask:fc6 ignored_mask:0`.
    fn parse(line: &str) -> Option<Self> {
        let fields = line.strip_prefix("inotify ")?;
        let field = |name| {
            u64::from_str_radix(fields.split(' ').find_map(|field| field.strip_prefix(name))?, 16).ok()
        };
        Some(Self { node: field("ino:")?, device: field("sdev:")?, mask: field("mask:")? })
    }
}
