//! Fixture for one stress case: the shared file, the workers, and the processes that verify the result.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::run::{Config, HammerError};
use super::workload::{LoadRequest, PAGE, PAGES, Request, WORKERS_MAX, Workload};
use crate::shared::clock::now_ns;
use crate::shared::map_mode::MapMode;
use crate::shared::mapped::{Access, Mapped, Width};
use crate::shared::subprocess::Worker;

/// Time for the workers to open the file before their common start.
const START_DELAY: Duration = Duration::from_millis(200);

pub(super) struct Case<'a> {
    pub(super) config: &'a Config,
    pub(super) file: String,
    pub(super) workers: Vec<Worker>,
    /// One verifying process per mapping mode.
    verifiers: Vec<(MapMode, Worker)>,
}

impl<'a> Case<'a> {
    pub(super) fn new(config: &'a Config, processes: usize) -> Result<Self, HammerError> {
        if processes > WORKERS_MAX {
            return Err(HammerError::TooMany(processes));
        }
        let file = format!("hammer-{}-{}", std::process::id(), now_ns());
        let mut case = Self { config, file, workers: Vec::new(), verifiers: Vec::new() };
        let path = case.path(0);
        let create = || File::create_new(&path)?.set_len((PAGES * PAGE) as u64);
        create()
            .map_err(|source| HammerError::Io { operation: format!("create {}", path.display()), source })?;
        for worker in 0..processes {
            let worker = case.start(worker)?;
            case.workers.push(worker);
        }
        for mode in config.modes.distinct() {
            let verifier = case.start_on(mode, "work", &[])?;
            case.verifiers.push((mode, verifier));
        }
        Ok(case)
    }

    pub(super) fn start(&self, worker: usize) -> Result<Worker, HammerError> {
        self.start_on(self.config.modes.for_process(worker, self.nodes()), "work", &[])
    }

    /// Spawns a worker that runs one of this executable's hidden subcommands.
    pub(super) fn start_on(
        &self,
        mode: MapMode,
        subcommand: &str,
        extra_args: &[String],
    ) -> Result<Worker, HammerError> {
        let dirs = self.config.dirs.iter().map(|dir| dir.display().to_string());
        let arguments: Vec<_> = extra_args.iter().cloned().chain(dirs).collect();
        let started = self.config.modes.start(mode, subcommand, &arguments);
        started.map_err(|source| HammerError::Io { operation: "start a process".into(), source })
    }

    pub(super) fn path(&self, node: usize) -> PathBuf {
        self.config.dirs[node].join(&self.file)
    }

    pub(super) fn nodes(&self) -> usize {
        self.config.place.node_count(self.config.dirs.len())
    }

    pub(super) fn node_of(&self, worker: usize) -> usize {
        worker % self.nodes()
    }

    pub(super) fn time_window(&self) -> (u64, u64) {
        let start_ns = now_ns() + START_DELAY.as_nanos() as u64;
        (start_ns, start_ns + self.config.duration.as_nanos() as u64)
    }

    pub(super) fn send(&mut self, work: Workload, worker: usize, start_ns: u64, end_ns: u64) {
        let node = self.node_of(worker);
        let file = self.file.clone();
        self.workers[worker].send(&Request { work, worker, node, start_ns, end_ns, file }.to_line());
    }

    pub(super) fn recv(&mut self, worker: usize, end_ns: u64) -> Result<u64, HammerError> {
        let left = Duration::from_nanos(end_ns.saturating_sub(now_ns())) + self.config.timeout;
        let node = self.node_of(worker);
        recv_number(&mut self.workers[worker], left).map_err(|detail| HammerError::Worker {
            worker,
            node,
            detail,
        })
    }

    /// Sums the `u64` at offset `at` of every page, as seen from `node`.
    pub(super) fn sum(&mut self, node: usize, at: usize) -> Result<u64, HammerError> {
        (0..PAGES).map(|page| self.read_u64(node, page * PAGE + at)).sum()
    }

    pub(super) fn expect(
        &mut self,
        node: usize,
        detail: &'static str,
        at: usize,
        expected: u64,
    ) -> Result<(), HammerError> {
        let found = self.read_u64(node, at)?;
        if found == expected { Ok(()) } else { Err(self.mismatch(node, detail, found, expected)) }
    }

    pub(super) fn mismatch(
        &self,
        node: usize,
        detail: &'static str,
        found: u64,
        expected: u64,
    ) -> HammerError {
        HammerError::Mismatch { location: self.path(node).display().to_string(), detail, found, expected }
    }

    /// Reads a `u64` on `node` with pread and through every mapping mode. Fails if the values differ.
    pub(super) fn read_u64(&mut self, node: usize, at: usize) -> Result<u64, HammerError> {
        let path = self.path(node);
        let with_context = |source| HammerError::Io { operation: format!("read {}", path.display()), source };
        let (read, loaded) = read_and_load(&path, at).map_err(with_context)?;
        if let Some(loaded) = loaded.filter(|loaded| *loaded != read) {
            return Err(self.mismatch(node, "the pread result", read, loaded));
        }
        let load = LoadRequest { node, file: self.file.clone(), at }.to_line();
        for (worker, (mode, verifier)) in self.verifiers.iter_mut().enumerate() {
            verifier.send(&load);
            let with_context =
                |detail| HammerError::Worker { worker, node, detail: format!("{}: {detail}", mode.name()) };
            let seen = recv_number(verifier, self.config.timeout).map_err(with_context)?;
            if seen != read {
                return Err(self.mismatch(node, "the pread result", read, seen));
            }
        }
        Ok(read)
    }

    /// Terminates all processes but keeps the file.
    pub(super) fn stop_workers(&mut self) {
        self.workers.clear();
        self.verifiers.clear();
    }

    pub(super) fn remove_file(self) -> Result<(), HammerError> {
        let path = self.path(0);
        std::fs::remove_file(&path)
            .map_err(|source| HammerError::Io { operation: format!("remove {}", path.display()), source })
    }
}

/// Receives a worker's next reply and parses it as a number.
pub(super) fn recv_number(worker: &mut Worker, timeout: Duration) -> Result<u64, String> {
    let reply = worker.recv(Instant::now() + timeout).map_err(|error| error.to_string())?;
    reply.parse().map_err(|_| reply)
}

/// Reads a `u64` with pread and, if the kernel supports it, through a shared mapping.
fn read_and_load(path: &Path, at: usize) -> io::Result<(u64, Option<u64>)> {
    let file = File::open(path)?;
    let mut bytes = [0; 8];
    file.read_exact_at(&mut bytes, at as u64)?;
    let loaded = match Mapped::shared(&file, PAGES * PAGE, Access::Read) {
        Ok(mapped) => Some(mapped.load(at, Width::Eight)),
        // Linux before 6.6 rejects shared mappings of direct-I/O FUSE files.
        Err(error) if error.raw_os_error() == Some(libc::ENODEV) => None,
        Err(error) => return Err(error),
    };
    Ok((u64::from_le_bytes(bytes), loaded))
}
