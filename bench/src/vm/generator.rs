//! The load generator: a process that maps SciFS or baseline memory and runs the jobs it reads from stdin.

use std::fs::OpenOptions;
use std::io::BufRead;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use clap::Subcommand;
use scifs_client::{Access, Segment};

use super::baseline;
use super::job::Job;
use crate::sweep::{Mismatch, PAGE_BYTES, WORD_BYTES, Words};
use crate::worker::{exit_with_parent, print_ready};

#[derive(Debug, Subcommand)]
pub(crate) enum Generator {
    /// Map a SciFS file through libscifs.
    Program {
        #[arg(long)]
        pages: usize,
        /// Create the file, and remove it when stdin closes.
        #[arg(long)]
        make: bool,
        file: PathBuf,
    },
    /// Run the baseline node that initially owns all pages.
    BaselineFirst {
        #[arg(long)]
        pages: usize,
        #[arg(long)]
        spin_us: u64,
    },
    /// Run the baseline node that starts without pages.
    BaselineSecond {
        #[arg(long)]
        pages: usize,
        #[arg(long)]
        spin_us: u64,
        address: String,
    },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum GeneratorError {
    #[error("cannot {what}: {source}")]
    Call { what: &'static str, source: std::io::Error },
    #[error("cannot {what} {path}: {source}")]
    File { what: &'static str, path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Segment(#[from] scifs_client::Error),
    #[error("cannot measure the fast path: the mapping of {path} fell back to FUSE: {why:?}")]
    NotFastPath { path: PathBuf, why: scifs_client::Why },
    #[error(transparent)]
    Mismatch(#[from] Mismatch),
    #[error("cannot decode a job or encode its result: {0}")]
    Job(#[from] serde_json::Error),
}

pub(super) fn io_error<E: Into<std::io::Error>>(what: &'static str) -> impl Fn(E) -> GeneratorError {
    move |error| GeneratorError::Call { what, source: error.into() }
}

pub(super) fn run(generator: &Generator) -> Result<(), GeneratorError> {
    exit_with_parent().map_err(io_error("set the parent-death signal"))?;
    match generator {
        Generator::Program { pages, make, file } => program(file, *pages, *make),
        Generator::BaselineFirst { pages, spin_us } => {
            let (side, address) = baseline::first(*pages, Duration::from_micros(*spin_us))?;
            run_jobs(side.memory(), &[address])
        }
        Generator::BaselineSecond { pages, spin_us, address } => {
            let side = baseline::second(*pages, Duration::from_micros(*spin_us), address)?;
            run_jobs(side.memory(), &[])
        }
    }
}

fn program(path: &Path, pages: usize, make: bool) -> Result<(), GeneratorError> {
    let failed = |what| move |source| GeneratorError::File { what, path: path.into(), source };
    if make {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(true)
            .open(path)
            .map_err(failed("create"))?;
        file.set_len((pages * PAGE_BYTES) as u64).map_err(failed("set the size of"))?;
    }
    let segment = Segment::map(path, Access::ReadWrite)?;
    if let Some(why) = segment.by_kernel() {
        return Err(GeneratorError::NotFastPath { path: path.into(), why });
    }
    run_jobs(&ScifsMemory(segment), &[])?;
    if make { std::fs::remove_file(path).map_err(failed("remove")) } else { Ok(()) }
}

struct ScifsMemory(Segment);

impl Words for ScifsMemory {
    fn word(&self, page: usize, index: usize) -> &AtomicU64 {
        match self.0.long_word(page * PAGE_BYTES + index * WORD_BYTES) {
            Ok(word) => word,
            Err(error) => panic!("page {page}: {error}"),
        }
    }
}

/// Prints the ready line and runs jobs until stdin closes.
fn run_jobs(words: &(impl Words + Sync), ready_fields: &[String]) -> Result<(), GeneratorError> {
    print_ready(ready_fields);
    for line in std::io::stdin().lock().lines() {
        let job: Job = serde_json::from_str(&line.map_err(io_error("read a job"))?)?;
        println!("{}", serde_json::to_string(&job.run(words)?)?);
    }
    Ok(())
}
