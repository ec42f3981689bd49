//! Accesses many non-adjacent pages of one mapping. The kernel limits the VMAs per process
//! (`vm.max_map_count`), so faulting pages in must not split the mapping.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use scifs_client::Segment;

use crate::shared::clock::sleep_ns;
use crate::shared::map_mode::{MapMode, MapModes};
use crate::shared::mapped::{Access, Mapped};
use crate::shared::subprocess;
use crate::shared::syscalls;

const PAGE: u64 = 4096;
/// Number of pages that the parent process also verifies with pread.
const SAMPLES: u64 = 1000;
/// Bound on the worker's VMAs, including its libraries and stacks, regardless of the page count.
const MAPPINGS_MAX: u64 = 1000;
const POLL_INTERVAL_NS: u64 = 20_000_000;

#[derive(Clone, Debug)]
pub struct Config {
    pub dir: PathBuf,
    pub modes: MapModes,
    /// Map through libscifs instead of mmap.
    pub library: bool,
    pub pages: u64,
    /// Distance between accessed pages, in pages.
    pub stride: u64,
    pub timeout: Duration,
}

#[derive(Debug)]
pub struct Stats {
    /// The worker's VMA count after it has accessed all pages.
    pub mappings: u64,
    pub stores_ms: u64,
    pub loads_ms: u64,
    pub memory_bytes: u64,
}

pub fn run(config: &Config) -> io::Result<Stats> {
    let before = syscalls::info(&config.dir)?;
    let path = config.dir.join(format!("scattered-{}", std::process::id()));
    File::create_new(&path)?.set_len(config.pages * config.stride * PAGE)?;
    let stats = touch_and_verify(config, &path, before.memory_used);
    std::fs::remove_file(&path)?;
    let stats = stats?;
    let deadline = Instant::now() + config.timeout;
    loop {
        let now = syscalls::info(&config.dir)?;
        if now.attached <= before.attached && now.memory_used <= before.memory_used {
            return Ok(stats);
        }
        if Instant::now() > deadline {
            let attached = now.attached;
            let bytes = now.memory_used;
            let message = format!(
                "leak: {attached} processes attached, {bytes} bytes used (initially {})",
                before.memory_used
            );
            return Err(io::Error::other(message));
        }
        sleep_ns(POLL_INTERVAL_NS);
    }
}

fn touch_and_verify(config: &Config, path: &Path, before: u64) -> io::Result<Stats> {
    let mode = if config.library { MapMode::File } else { config.modes.at(0) };
    let arguments = [path.display().to_string(), config.pages.to_string(), config.stride.to_string()];
    let mut worker = config.modes.start(mode, "touch", &arguments)?;
    worker.send(if config.library { "library" } else { "mmap" });
    let reply = worker.recv(Instant::now() + config.timeout).map_err(io::Error::other)?;
    let numbers: Option<Vec<u64>> = reply.split(' ').map(|word| word.parse().ok()).collect();
    let Some([mappings, stores_ms, loads_ms]) = numbers.as_deref() else {
        return Err(io::Error::other(reply));
    };
    let file = File::open(path)?;
    for page in (0..config.pages).step_by((config.pages / SAMPLES).max(1) as usize) {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes, page * config.stride * PAGE)?;
        expect(page, u64::from_le_bytes(bytes)).map_err(io::Error::other)?;
    }
    let memory_bytes = syscalls::info(&config.dir)?.memory_used - before;
    let stats = Stats { mappings: *mappings, stores_ms: *stores_ms, loads_ms: *loads_ms, memory_bytes };
    if stats.mappings > MAPPINGS_MAX || stats.memory_bytes < config.pages * PAGE {
        return Err(io::Error::other(format!("too many VMAs or too little memory accounted: {stats:?}")));
    }
    Ok(stats)
}

fn expect(page: u64, found: u64) -> Result<(), String> {
    if found == page + 1 { Ok(()) } else { Err(format!("touched page {page} holds {found}")) }
}

enum Mapping {
    Mapped(Mapped),
    Library(Segment),
}

impl Mapping {
    fn open(mode: MapMode, library: bool, path: &Path, bytes: u64) -> Result<Self, String> {
        let with_context = |error: io::Error| format!("{}: {error}", path.display());
        if library {
            let access = scifs_client::Access::ReadWrite;
            let segment = Segment::map(path, access).map_err(|error| error.to_string())?;
            MapMode::Vm.check(segment.address()).map_err(with_context)?;
            return Ok(Self::Library(segment));
        }
        let file = File::options().read(true).write(true).open(path).map_err(with_context)?;
        mode.map(&file, bytes as usize, Access::ReadWrite).map(Self::Mapped).map_err(with_context)
    }

    fn word(&self, at: u64) -> Result<&AtomicU64, String> {
        match self {
            Self::Mapped(mapped) => Ok(mapped.word(at as usize)),
            Self::Library(segment) => segment.long_word(at as usize).map_err(|error| error.to_string()),
        }
    }
}

/// Runs the worker loop. Replies with the VMA count and the durations of the store and load passes.
pub fn serve(mode: MapMode, path: &Path, pages: u64, stride: u64) -> io::Result<()> {
    subprocess::serve(|line| {
        let mapping = Mapping::open(mode, line == "library", path, pages * stride * PAGE)?;
        let start = Instant::now();
        for page in 0..pages {
            mapping.word(page * stride * PAGE)?.store(page + 1, Ordering::SeqCst);
        }
        let stored = Instant::now();
        for page in 0..pages {
            expect(page, mapping.word(page * stride * PAGE)?.load(Ordering::SeqCst))?;
        }
        let maps = std::fs::read_to_string("/proc/self/maps").map_err(|error| error.to_string())?;
        let stores = stored - start;
        let loads = stored.elapsed();
        Ok(format!("{} {} {}", maps.lines().count(), stores.as_millis(), loads.as_millis()))
    })
}
