//! `--profile`: explains where the time of a job went.
//!
//! Each coordinator has a [`meter`] for each of its JVMs, and that of rank 0 also watches the heap's
//! [`contention`]. When the JVM of rank 0 has exited, its coordinator collects the [`report`] before it lets
//! the other ranks end. The mount's extended attributes supply the daemons' counts, so that any user gets them.

mod advice;
mod contention;
mod cost;
mod meter;
mod report;
pub(crate) mod traffic;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam_channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;
use scifs_command::Process;
use serde::de::DeserializeOwned;

pub use advice::advice;
use contention::Contended;
use cost::Cost;
use meter::Meter;
pub(crate) use meter::Usage;
pub(crate) use report::Profile;

/// How long the end of a job waits for the profile. It is less than the other ranks wait for rank 0.
const COLLECTION_TIMEOUT: Duration = Duration::from_secs(5);
const XATTR_SIZE_MAX: usize = 64 << 10;

#[derive(Debug, Default)]
pub(crate) struct Profiler {
    meters: Mutex<BTreeMap<u32, Arc<Meter>>>,
    run: Mutex<Option<Run>>,
}

/// What only the coordinator of rank 0 has.
#[derive(Debug)]
struct Run {
    started: Instant,
    /// Dropping it ends the watch of the heap.
    stop: Sender<()>,
    contended: Pending<Vec<Contended>>,
}

impl Profiler {
    pub(crate) fn add_local(&self, rank: u32, jvm: Process, heap: PathBuf) {
        self.meters.lock().insert(rank, Meter::start(rank, jvm, heap.clone()));
        if rank == 0 {
            let (stop, stopped) = bounded(0);
            let contended = Pending::spawn(move || contention::watch(heap, &stopped));
            *self.run.lock() = Some(Run { started: Instant::now(), stop, contended });
        }
    }

    /// Returns the usage of a local JVM, if it is being profiled.
    pub(crate) fn usage(&self, rank: u32) -> Option<Usage> {
        let meter = self.meters.lock().get(&rank).cloned();
        meter.map(|meter| meter.usage())
    }

    /// Returns the profile of a job of `size` ranks, once, if this coordinator has profiled rank 0.
    pub(crate) fn finish(
        &self,
        size: u32,
        usage_of: impl Fn(u32) -> io::Result<Usage> + Clone + Send + 'static,
    ) -> Option<Profile> {
        let run = self.run.lock().take()?;
        let mut profile =
            Profile { elapsed_seconds: run.started.elapsed().as_secs_f64(), ..Profile::default() };
        let deadline = Instant::now() + COLLECTION_TIMEOUT;
        drop(run.stop);
        let ask = |rank| {
            let usage_of = usage_of.clone();
            Pending::spawn(move || usage_of(rank))
        };
        let usages: Vec<_> = (0..size).map(ask).collect();
        for (rank, usage) in usages.into_iter().enumerate() {
            match usage.wait(deadline) {
                Ok(usage) => profile.jvms.push(usage),
                Err(error) => profile.warnings.push(format!("cannot measure rank {rank}: {error}")),
            }
        }
        profile.largest_cost = Cost::largest(&profile.jvms);
        match run.contended.wait(deadline) {
            Ok(contended) => profile.contended = contended,
            Err(error) => profile.warnings.push(format!("cannot read the contended pages: {error}")),
        }
        Some(profile)
    }
}

/// The result of work that runs on its own thread, because it can block on the mount.
#[derive(Debug)]
struct Pending<T>(Receiver<io::Result<T>>);

impl<T: Send + 'static> Pending<T> {
    fn spawn(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Self {
        let (sender, result) = bounded(1);
        // The receiver is gone after a timeout.
        thread::spawn(move || drop(sender.send(work())));
        Self(result)
    }

    fn wait(self, deadline: Instant) -> io::Result<T> {
        self.0.recv_deadline(deadline).unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }
}

fn read_attribute<T: DeserializeOwned>(path: &Path, name: &str) -> io::Result<T> {
    let mut value = vec![0; XATTR_SIZE_MAX];
    let length = rustix::io::retry_on_intr(|| rustix::fs::getxattr(path, name, &mut value[..]))?;
    Ok(serde_json::from_slice(&value[..length])?)
}
