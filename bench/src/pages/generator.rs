//! The load generator: a process that maps a file and runs the jobs that it reads from stdin.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use clap::Args;
use rustix::fs::{FlockOperation, flock};
use scifs_client::Access;

use super::job::{Job, Operation, Pages};
use super::mapping::Mapping;
use crate::error::{BenchError, io_error};
use crate::measurement::PAGE_BYTES;
use crate::worker::{exit_with_parent, print_ready};

/// The hidden subcommand that runs a load generator.
pub(crate) const COMMAND: &str = "pages-worker";

const WORD_BYTES: usize = size_of::<u64>();
const PAGE_WORDS: usize = PAGE_BYTES / WORD_BYTES;
/// The size of a pread(2) or pwrite(2).
const CALL_BYTES: usize = 1024;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Map the file with libscifs instead of mmap.
    #[arg(long)]
    libscifs: bool,
    #[arg(long)]
    read_only: bool,
    file: PathBuf,
}

#[derive(Debug, thiserror::Error)]
#[error("page {page} contains {found}, expected {expected}")]
pub(crate) struct Mismatch {
    page: usize,
    found: u64,
    expected: u64,
}

pub(crate) fn run_worker(options: &Options) -> Result<ExitCode, BenchError> {
    exit_with_parent().map_err(io_error("set the parent-death signal"))?;
    let path = &options.file;
    let file =
        File::options().read(true).write(!options.read_only).open(path).map_err(io_error("open the file"))?;
    let access = if options.read_only { Access::Read } else { Access::ReadWrite };
    let mapping = if options.libscifs {
        Mapping::with_libscifs(path, access)?
    } else {
        Mapping::with_mmap(&file, access)?
    };
    let generator = Generator { file, words: mapping.words() };
    print_ready();
    for line in std::io::stdin().lines() {
        let job = serde_json::from_str(&line.map_err(io_error("read a job"))?)?;
        println!("{}", serde_json::to_string(&generator.run(job)?)?);
    }
    Ok(ExitCode::SUCCESS)
}

struct Generator<'a> {
    file: File,
    words: &'a [AtomicU64],
}

impl Generator<'_> {
    fn run(&self, job: Job) -> Result<Vec<f64>, BenchError> {
        Ok(match job {
            Job::Pass { operation, pages, increments } => self.pass(operation, pages, increments)?,
            Job::TakeTurns { side, turns } => vec![self.take_turns(side, turns)],
            Job::Hogwild { milliseconds } => vec![self.hogwild(Duration::from_millis(milliseconds))],
            Job::Lock => vec![self.lock()?],
        })
    }

    fn pass(&self, operation: Operation, pages: Pages, increments: u64) -> Result<Vec<f64>, BenchError> {
        if let Pages::Sparse(count) = pages {
            let mut times = Vec::with_capacity(count);
            for page in pages.numbers() {
                let started = Instant::now();
                self.apply(operation, page, increments)?;
                times.push(nanos_since(started));
            }
            return Ok(times);
        }
        let started = Instant::now();
        for page in pages.numbers() {
            self.apply(operation, page, increments)?;
        }
        Ok(vec![nanos_since(started) / (pages.span() * PAGE_BYTES) as f64])
    }

    /// Accesses one page. Each word holds its position in the file, counted from 1 so that it differs from a
    /// hole. The increments of a page are added to its first word.
    fn apply(&self, operation: Operation, page: usize, increments: u64) -> Result<(), BenchError> {
        let words = &self.words[page * PAGE_WORDS..][..PAGE_WORDS];
        let offset = (page * PAGE_BYTES) as u64;
        let position = (page * PAGE_WORDS) as u64 + 1;
        let first = position + increments;
        let check = |found, expected| {
            if found == expected { Ok(()) } else { Err(Mismatch { page, found, expected }) }
        };
        match operation {
            Operation::Fill => {
                words[0].store(first, Relaxed);
                for (word, value) in words[1..].iter().zip(position + 1..) {
                    word.store(value, Relaxed);
                }
            }
            Operation::Verify => {
                check(words[0].load(Relaxed), first)?;
                for (word, value) in words[1..].iter().zip(position + 1..) {
                    check(word.load(Relaxed), value)?;
                }
            }
            Operation::Load => check(words[0].load(Relaxed), first)?,
            Operation::Increment => check(words[0].swap(first + 1, Relaxed), first)?,
            Operation::Update => {
                check(words[0].load(Relaxed), first)?;
                words[0].store(first + 1, Relaxed);
            }
            Operation::Read => {
                let mut buffer = [[0; WORD_BYTES]; CALL_BYTES / WORD_BYTES];
                self.file.read_exact_at(buffer.as_flattened_mut(), offset).map_err(io_error("read"))?;
                check(u64::from_ne_bytes(buffer[0]), first)?;
            }
            Operation::Write => {
                let buffer = [(first + 1).to_ne_bytes(); CALL_BYTES / WORD_BYTES];
                self.file.write_all_at(buffer.as_flattened(), offset).map_err(io_error("write"))?;
            }
        }
        Ok(())
    }

    fn take_turns(&self, side: u64, turns: u64) -> f64 {
        let counter = &self.words[0];
        let take = |round: u64| {
            let turn = 2 * round + side;
            while counter.load(Relaxed) != turn {
                std::hint::spin_loop();
            }
            counter.store(turn + 1, Relaxed);
        };
        // Both sides have started by their second turn.
        take(0);
        take(1);
        let started = Instant::now();
        for round in 2..2 + turns {
            take(round);
        }
        nanos_since(started) / (2 * turns) as f64
    }

    /// Runs stochastic gradient descent on a dense model. Each step is a dot product and then an update.
    fn hogwild(&self, duration: Duration) -> f64 {
        let weight = |word: &AtomicU64| f64::from_bits(word.load(Relaxed));
        let started = Instant::now();
        let mut steps = 0;
        while steps == 0 || started.elapsed() < duration {
            let error = 1.0 - self.words.iter().map(weight).sum::<f64>() / self.words.len() as f64;
            for word in self.words {
                word.store((weight(word) + error / 1000.0 + 1e-9).to_bits(), Relaxed);
            }
            steps += 1;
        }
        nanos_since(started) / f64::from(steps)
    }

    fn lock(&self) -> Result<f64, BenchError> {
        let started = Instant::now();
        flock(&self.file, FlockOperation::LockExclusive).map_err(io_error("lock"))?;
        let nanos = nanos_since(started);
        flock(&self.file, FlockOperation::Unlock).map_err(io_error("unlock"))?;
        Ok(nanos)
    }
}

fn nanos_since(started: Instant) -> f64 {
    started.elapsed().as_nanos() as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_that_reads_notices_a_lost_increment() {
        use Operation::{Fill, Increment, Load, Read, Update, Verify};
        let file = tempfile::tempfile().unwrap();
        file.set_len(PAGE_BYTES as u64).unwrap();
        let mapping = Mapping::with_mmap(&file, Access::ReadWrite).unwrap();
        let generator = Generator { file, words: mapping.words() };
        for operation in [Verify, Load, Increment, Update, Read] {
            generator.apply(Fill, 0, 0).unwrap();
            assert!(
                matches!(generator.apply(operation, 0, 1), Err(BenchError::Mismatch(_))),
                "{operation:?}"
            );
        }
    }
}
