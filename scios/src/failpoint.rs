//! Lets a test expel one node at once, although the failure timeout is long. Only debug builds have this.
//!
//! The node is stopped or dead, and `scifs expel` then makes the timeout pass for that node alone:
//!
//! 1. It advances the clock that the node shares with its mount guard. The node's lease has now expired, and
//!    so has everything else that would have if the node had been stopped for that long.
//! 2. It waits until the guard has suspended the node's processes, or has exited.
//! 3. It lists the node as silent. The members close their connections to it, and the leader removes it, as
//!    after a real timeout.
//!
//! `cluster/LEASES.md` shows that this is safe. The processes meet in the directory `SCIFS_FAILPOINT_DIR`:
//!
//! | File | Content |
//! |---|---|
//! | `NAME.node` | The [`Registration`] of the node's latest incarnation |
//! | `PID.clock` | The time that a daemon has skipped. Its guard locks the file while processes may run |
//! | `silent` | The IDs of the nodes whose timeout has passed |
//! | `ID.removed` | Nothing. A member creates it when it has applied the node's removal |
//!
//! Nodes only log their errors, since some tests run them where they cannot reach the directory. `scifs
//! expel` fails if it needs such a node.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use crate::NodeId;
use crate::memory::{Region, RegionSlice};

/// A thread that sleeps until a deadline notices after this time that the clock has skipped.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// The clock of this process, if it is a daemon or a guard under test.
static CLOCK: OnceLock<Clock> = OnceLock::new();

/// The directory `SCIFS_FAILPOINT_DIR`.
#[derive(Debug)]
pub struct Directory(PathBuf);

/// What `scifs expel` must know about a node.
#[derive(Clone, Copy, Debug)]
pub struct Registration {
    pub pid: u32,
    pub id: NodeId,
    pub failure_timeout: Duration,
}

impl Directory {
    /// Returns `None` in a release build, and if the variable is not set.
    pub fn get() -> Option<&'static Self> {
        static DIRECTORY: LazyLock<Option<Directory>> =
            LazyLock::new(|| std::env::var_os("SCIFS_FAILPOINT_DIR").map(|path| Directory(path.into())));
        if cfg!(debug_assertions) { DIRECTORY.as_ref() } else { None }
    }

    pub(crate) fn register(&self, name: &str, id: NodeId, failure_timeout: Duration) {
        let pid = std::process::id();
        self.use_clock_of(pid);
        let text = format!("{pid} {} {}", id.get(), failure_timeout.as_millis());
        log_failure(fs::write(self.0.join(format!("{name}.node")), text));
    }

    pub fn registration(&self, name: &str) -> io::Result<Registration> {
        let text = fs::read_to_string(self.0.join(format!("{name}.node")))?;
        let mut numbers = text.split(' ').map(|word| word.parse::<u64>().ok());
        let mut parse = || {
            let pid = u32::try_from(numbers.next()??).ok()?;
            let id = NodeId::new(numbers.next()??)?;
            Some(Registration { pid, id, failure_timeout: Duration::from_millis(numbers.next()??) })
        };
        parse().ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Makes [`Nanos::monotonic`](crate::Nanos::monotonic) skip whenever the clock of this daemon does.
    pub fn use_clock_of(&self, daemon: u32) {
        // Further incarnations keep the clock of the first.
        log_failure(self.clock_of(daemon).map(|clock| drop(CLOCK.set(clock))));
    }

    pub fn clock_of(&self, daemon: u32) -> io::Result<Clock> {
        const BYTES: u64 = size_of::<AtomicU64>() as u64;
        let path = self.0.join(format!("{daemon}.clock"));
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        file.set_len(BYTES)?;
        let region = Region::map(file.try_clone()?.into(), BYTES).map_err(io::Error::other)?;
        Ok(Clock { file, word: region.whole() })
    }

    /// Lets the leader remove a node. The node's lease must have expired.
    pub fn declare_silent(&self, id: NodeId) -> io::Result<()> {
        let mut list = File::options().append(true).create(true).open(self.0.join("silent"))?;
        list.write_all(format!("{}\n", id.get()).as_bytes())
    }

    pub(crate) fn silent_nodes(&self) -> Vec<NodeId> {
        // The list does not exist before the first expulsion.
        let list = fs::read_to_string(self.0.join("silent")).unwrap_or_default();
        list.lines().filter_map(|line| NodeId::new(line.parse().ok()?)).collect()
    }

    pub(crate) fn note_removal(&self, id: NodeId) {
        log_failure(fs::write(self.removal_marker(id), ""));
    }

    pub fn was_removed(&self, id: NodeId) -> bool {
        self.removal_marker(id).exists()
    }

    fn removal_marker(&self, id: NodeId) -> PathBuf {
        self.0.join(format!("{}.removed", id.get()))
    }
}

/// The time that a daemon and its guard have skipped. It is in shared memory, so that every thread of a
/// stopped daemon sees the new time as soon as it continues.
#[derive(Debug)]
pub struct Clock {
    file: File,
    word: RegionSlice,
}

impl Clock {
    pub fn skip(&self, time: Duration) {
        self.skipped_ns().fetch_add(time.as_nanos() as u64, Ordering::SeqCst);
    }

    /// Returns whether the daemon has a guard that still lets processes access their mappings.
    pub fn lets_processes_run(&self) -> bool {
        self.file.try_lock().and_then(|()| self.file.unlock().map_err(fs::TryLockError::Error)).is_err()
    }

    fn skipped_ns(&self) -> &AtomicU64 {
        self.word.atomic().expect("the mapping is one word")
    }
}

fn own_clock() -> Option<&'static Clock> {
    if cfg!(debug_assertions) { CLOCK.get() } else { None }
}

/// Returns how far the clock of this process is ahead of the kernel's.
pub(crate) fn skipped_time() -> Duration {
    Duration::from_nanos(own_clock().map_or(0, |clock| clock.skipped_ns().load(Ordering::SeqCst)))
}

/// Shortens a sleep if the clock may skip during it, because the kernel would then end it late.
pub(crate) fn limit_sleep(time: Duration) -> Duration {
    if own_clock().is_some() { time.min(SLEEP_MAX) } else { time }
}

/// Sets the result of [`Clock::lets_processes_run`]. The guard calls this. It is a lock, so that it also ends
/// with the guard.
pub fn set_processes_running(are_running: bool) {
    if let Some(Clock { file, .. }) = own_clock() {
        log_failure(if are_running { file.lock() } else { file.unlock() });
    }
}

fn log_failure(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(%error, "cannot use SCIFS_FAILPOINT_DIR, so scifs expel will fail");
    }
}
