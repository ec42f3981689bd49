//! The load generator: a process that opens one file through two mounts and uses only POSIX calls. A single
//! thread alternates between the mounts, so the timings include no synchronization overhead.

mod pages;
mod requests;
mod sequential;

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use super::workload::Workload;
use crate::error::{BenchError, io_error};
use crate::sweep::{Measurement, PAGE_BYTES, expected};
use crate::worker::exit_with_parent;

/// Hidden subcommand that runs the load generator.
pub(crate) const COMMAND: &str = "mount-worker";

#[derive(Debug, Args)]
pub(crate) struct Options {
    workload: Workload,
    /// The file on the first mount, created if missing.
    first: PathBuf,
    /// The same file on the second mount.
    second: PathBuf,
    #[arg(long)]
    effort: u32,
}

/// Runs the workload and prints the measurement as JSON.
pub(crate) fn run_worker(options: &Options) -> Result<ExitCode, BenchError> {
    println!("{}", serde_json::to_string(&measure(options)?)?);
    Ok(ExitCode::SUCCESS)
}

fn measure(options: &Options) -> Result<Measurement, BenchError> {
    exit_with_parent().map_err(io_error("set the parent-death signal"))?;
    let shared = SharedFile::new(options)?;
    let measured = match options.workload {
        Workload::ColdFault => pages::cold_faults(&shared),
        Workload::DirtyMigration | Workload::PingPong => pages::dirty_migrations(&shared),
        Workload::CleanMigration => pages::clean_migrations(&shared),
        Workload::WriteUpgrade => pages::write_upgrades(&shared),
        Workload::LockAgain => requests::lock_again(&shared),
        Workload::LockHandOver => requests::lock_hand_over(&shared),
        Workload::ReadSequential => sequential::by_read(&shared),
        Workload::MapSequential => sequential::by_map(&shared),
        Workload::ReadSmall | Workload::ReadPage => requests::reads(&shared, options.workload),
        Workload::WriteSmall | Workload::WritePage | Workload::AppendPage => {
            requests::writes(&shared, options.workload)
        }
    }?;
    std::fs::remove_file(&options.first).map_err(io_error("remove the file"))?;
    Ok(measured)
}

/// The benchmark file, accessible through both mounts.
struct SharedFile<'a> {
    options: &'a Options,
    pages: usize,
    repeats: usize,
}

impl<'a> SharedFile<'a> {
    /// Fills the file through the first mount. Each page starts with its page number plus one.
    fn new(options: &'a Options) -> Result<Self, BenchError> {
        let Options { workload, effort, .. } = *options;
        let shared = Self { options, pages: workload.pages(effort), repeats: workload.repeats(effort) };
        let file = shared.first(OpenOptions::new().read(true).write(true).create(true))?;
        let mut chunk = vec![0; CHUNK_PAGES * PAGE_BYTES];
        for first in (0..shared.pages).step_by(CHUNK_PAGES) {
            let last = (first + CHUNK_PAGES).min(shared.pages);
            for (page, bytes) in (first..last).zip(chunk.chunks_exact_mut(PAGE_BYTES)) {
                bytes.fill(page as u8);
                bytes[..size_of::<u64>()].copy_from_slice(&expected(page, 0).to_ne_bytes());
            }
            let bytes = &chunk[..(last - first) * PAGE_BYTES];
            file.write_all_at(bytes, (first * PAGE_BYTES) as u64).map_err(io_error("write the file"))?;
        }
        Ok(shared)
    }

    fn first(&self, flags: &OpenOptions) -> Result<File, BenchError> {
        open(&self.options.first, flags)
    }

    fn second(&self, flags: &OpenOptions) -> Result<File, BenchError> {
        open(&self.options.second, flags)
    }
}

/// Pages per read(2) or write(2) when transferring a whole file.
const CHUNK_PAGES: usize = (1 << 20) / PAGE_BYTES;

fn open(path: &std::path::Path, flags: &OpenOptions) -> Result<File, BenchError> {
    flags.open(path).map_err(|source| BenchError::Call { what: format!("open {}", path.display()), source })
}

fn for_reading() -> OpenOptions {
    let mut flags = OpenOptions::new();
    flags.read(true);
    flags
}

fn for_writing() -> OpenOptions {
    let mut flags = OpenOptions::new();
    flags.read(true).write(true);
    flags
}
