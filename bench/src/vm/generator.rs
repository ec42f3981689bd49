//! The load generator: a process that maps a file and runs the jobs it reads from stdin.

use std::fs::File;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::AtomicU64;

use clap::Args;
use scifs_client::Segment;

use super::job::Job;
use crate::error::{BenchError, io_error};
use crate::mapped::{Access, Mapping};
use crate::sweep::{PAGE_BYTES, WORD_BYTES, Words};
use crate::worker::{exit_with_parent, print_ready};

/// Hidden subcommand that runs a load generator.
pub(crate) const COMMAND: &str = "vm-worker";

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[arg(long)]
    pages: usize,
    /// Create the file, and remove it when stdin closes.
    #[arg(long)]
    make: bool,
    /// The file is on tmpfs, so map it with mmap instead of libscifs.
    #[arg(long)]
    tmpfs: bool,
    /// Use only a few pages of each extent, so that every load is a miss of its own.
    #[arg(long)]
    sparse: bool,
    file: PathBuf,
}

/// With more faults than this, the daemon would soon fetch the whole extent.
const SPARSE_PAGES_PER_EXTENT: usize = 8;

/// A mapping of which only one page in `spacing` is used.
struct Spaced<W> {
    words: W,
    spacing: usize,
}

impl<W: Words> Words for Spaced<W> {
    fn word(&self, page: usize, index: usize) -> &AtomicU64 {
        self.words.word(page * self.spacing, index)
    }
}

pub(crate) fn run_worker(options: &Options) -> Result<ExitCode, BenchError> {
    exit_with_parent().map_err(io_error("set the parent-death signal"))?;
    let path = &options.file;
    let spacing = if options.sparse { 512 / SPARSE_PAGES_PER_EXTENT } else { 1 };
    let pages = options.pages * spacing;
    if options.make {
        let file = File::create_new(path).map_err(io_error("create the file"))?;
        file.set_len((pages * PAGE_BYTES) as u64).map_err(io_error("resize the file"))?;
    }
    if options.tmpfs {
        let file = File::options().read(true).write(true).open(path).map_err(io_error("open the file"))?;
        let words = Mapping::new(&file, pages, Access::ReadWrite).map_err(io_error("mmap"))?;
        run_jobs(&Spaced { words, spacing })?;
    } else {
        let segment = Segment::map(path, scifs_client::Access::ReadWrite)?;
        if let Some(why) = segment.by_kernel() {
            return Err(BenchError::NotFastPath(why));
        }
        run_jobs(&Spaced { words: segment, spacing })?;
    }
    if options.make {
        std::fs::remove_file(path).map_err(io_error("remove the file"))?;
    }
    Ok(ExitCode::SUCCESS)
}

impl Words for Segment {
    fn word(&self, page: usize, index: usize) -> &AtomicU64 {
        match self.long_word(page * PAGE_BYTES + index * WORD_BYTES) {
            Ok(word) => word,
            Err(error) => panic!("page {page}: {error}"),
        }
    }
}

/// Prints the ready line and runs jobs until stdin closes.
fn run_jobs(words: &(impl Words + Sync)) -> Result<(), BenchError> {
    print_ready();
    for line in std::io::stdin().lines() {
        let job: Job = serde_json::from_str(&line.map_err(io_error("read a job"))?)?;
        println!("{}", serde_json::to_string(&job.run(words)?)?);
    }
    Ok(())
}
