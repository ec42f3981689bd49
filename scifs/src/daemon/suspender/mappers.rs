//! Finds the processes that map a node's pages. FUSE does not report mappings, so this searches `/proc`.
//!
//! Each process is examined once. A mapping created later is harmless: mmap(2) empties the page cache of a
//! file on the mount, and a new fast-path mapping has no pages until the daemon maps them.

use std::collections::{HashMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};
use rustix::fs::{major, minor};
use rustix::process::{Pid, getpid};
use rustix::thread::gettid;
use scios::WorkerPool;

use super::pids_in;
use super::suspension::Suspension;
use crate::fuse::state_of;

/// Bounds the threads that are blocked reading the mappings of a process.
const PROBES_MAX: usize = 4096;

/// How long a scan waits for a probe before it continues with the next process.
const PROBE_WAIT: Duration = Duration::from_millis(1);

/// Reading the mappings of a process takes its mmap lock, which one thread can hold while it waits for the
/// stopped daemon and the others run. After this many scans, the process is suspended until the read
/// finishes.
const BLOCKED_SCANS_MAX: u32 = 5;

/// The files that contain the node's pages, in the notation of `/proc/PID/maps`.
struct NodeFiles {
    mount_device: String,
    /// The device and inode number of each memfd.
    memfds: HashSet<(String, u64)>,
}

impl NodeFiles {
    fn new(daemon: Pid, mount_minor: u32) -> Self {
        let descriptors = std::fs::read_dir(format!("/proc/{daemon}/fd")).into_iter().flatten().flatten();
        // Filter by name first, because stat(2) would block on a file in the mount.
        let memfds = descriptors
            .map(|entry| entry.path())
            .filter(|path| path.read_link().is_ok_and(|to| to.to_string_lossy().starts_with("/memfd:scifs")))
            .filter_map(|path| path.metadata().ok())
            .map(|file| (format!("{:02x}:{:02x}", major(file.dev()), minor(file.dev())), file.ino()));
        Self { mount_device: format!("00:{mount_minor:02x}"), memfds: memfds.collect() }
    }

    fn are_mapped_by(&self, process: Pid) -> bool {
        // The list is empty for a thread that has exited, which may be the main thread.
        let maps = pids_in(&format!("/proc/{process}/task"))
            .filter_map(|thread| std::fs::read(format!("/proc/{thread}/maps")).ok())
            .find(|maps| !maps.is_empty());
        String::from_utf8_lossy(&maps.unwrap_or_default()).lines().any(|line| {
            let mut fields = line.split_ascii_whitespace().skip(3);
            let (Some(device), Some(Ok(inode))) = (fields.next(), fields.next().map(str::parse)) else {
                return false;
            };
            device == self.mount_device || self.memfds.contains(&(device.into(), inode))
        })
    }
}

/// A process, and the probe that reads its mappings on another thread.
struct Candidate {
    probe_thread: Arc<OnceLock<Pid>>,
    probe_result: Receiver<bool>,
    blocked_scans: u32,
    is_mapper: Option<bool>,
    suspension: Option<Suspension>,
}

impl Candidate {
    fn probe(process: Pid, files: &Arc<NodeFiles>, pool: &WorkerPool) -> Option<Self> {
        let (sender, probe_result) = bounded(1);
        let probe_thread = Arc::new(OnceLock::new());
        let files = Arc::clone(files);
        let thread = Arc::clone(&probe_thread);
        let probe = move || {
            thread.get_or_init(gettid);
            // The suspension may have ended in the meantime.
            let _ = sender.send(files.are_mapped_by(process));
        };
        pool.execute(probe).ok()?;
        Some(Self { probe_thread, probe_result, blocked_scans: 0, is_mapper: None, suspension: None })
    }

    fn update(&mut self, process: Pid) {
        self.is_mapper = self.is_mapper.or_else(|| self.probe_result.recv_timeout(PROBE_WAIT).ok());
        if self.is_mapper.is_none() && self.probe_thread.get().copied().and_then(state_of) == Some(b'D') {
            self.blocked_scans = self.blocked_scans.saturating_add(1);
        }
        if !self.is_mapper.unwrap_or(self.blocked_scans >= BLOCKED_SCANS_MAX) {
            self.suspension = None;
        } else if self.suspension.is_none() {
            self.suspension = Suspension::start(process).ok();
        }
    }
}

/// The processes seen during one suspension. Dropping this resumes the suspended ones.
pub(super) struct Mappers {
    daemon: Pid,
    files: Arc<NodeFiles>,
    probes: WorkerPool,
    processes: HashMap<Pid, Candidate>,
}

impl Mappers {
    pub(super) fn new(daemon: Pid, mount_minor: u32) -> Self {
        let files = Arc::new(NodeFiles::new(daemon, mount_minor));
        Self { daemon, files, probes: WorkerPool::new("probe", PROBES_MAX, 0), processes: HashMap::new() }
    }

    /// Suspends the mappers. Repeated calls find children that were forked meanwhile, and retry after errors.
    pub(super) fn suspend(&mut self) {
        let exempt = [self.daemon, getpid()];
        let mut known = std::mem::take(&mut self.processes);
        for process in pids_in("/proc").filter(|process| !exempt.contains(process)) {
            let probe = || Candidate::probe(process, &self.files, &self.probes);
            if let Some(mut candidate) = known.remove(&process).or_else(probe) {
                candidate.update(process);
                self.processes.insert(process, candidate);
            }
        }
    }

    /// Returns whether the last scan has decided for each process whether to suspend it.
    pub(super) fn are_all_known(&self) -> bool {
        self.processes.values().all(|it| it.is_mapper.is_some() || it.blocked_scans >= BLOCKED_SCANS_MAX)
    }
}
