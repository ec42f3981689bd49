//! Jobs that the benchmark sends to its load generators, and their results.

use std::ops::Range;
use std::time::Instant;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::sweep::{Mismatch, Samples, Words, check, expected, load_all, store_all, strided};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Initializes each page with its expected value, in strided order.
    Write,
    /// Like `Write`, but sequential.
    Fill,
    Load,
    Store,
    /// Loads one word of each page sequentially. The raw TCP reference does not read its payload either.
    Fetch,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) operation: Operation,
    /// Number of times each page has been incremented so far.
    pub(crate) stores: u64,
    first: usize,
    count: usize,
    threads: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct JobResult {
    /// Per-access latencies, for `Load` and `Store` only.
    pub(crate) nanos: Vec<f64>,
    pub(crate) elapsed_ns: f64,
    /// Cumulative CPU time of the process.
    pub(crate) cpu_time_ns: f64,
}

impl Job {
    pub(crate) fn new(operation: Operation, stores: u64, pages: Range<usize>) -> Self {
        Self { operation, stores, first: pages.start, count: pages.len(), threads: 1 }
    }

    /// Divides the pages among `threads` threads.
    pub(crate) fn with_threads(self, threads: usize) -> Self {
        Self { threads, ..self }
    }

    /// Creates an empty job, used to query a process's CPU time.
    pub(crate) fn empty() -> Self {
        Self::new(Operation::Load, 0, 0..0)
    }

    pub(crate) fn pages(&self) -> Range<usize> {
        self.first..self.first + self.count
    }

    pub(crate) fn run(&self, words: &(impl Words + Sync)) -> Result<JobResult, Mismatch> {
        let started = Instant::now();
        let partition = |thread| move || self.run_partition(thread, words);
        let partitions: Vec<Result<Samples, Mismatch>> = match self.threads {
            1 => vec![self.run_partition(0, words)],
            threads => std::thread::scope(|scope| {
                let threads: Vec<_> = (0..threads).map(|thread| scope.spawn(partition(thread))).collect();
                let joined = threads.into_iter().map(std::thread::ScopedJoinHandle::join);
                joined
                    .map(|partition| partition.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                    .collect()
            }),
        };
        let elapsed_ns = started.elapsed().as_nanos() as f64;
        let partitions = partitions.into_iter().collect::<Result<Vec<_>, _>>()?;
        let nanos = partitions.into_iter().flat_map(|times| times.nanos).collect();
        Ok(JobResult { nanos, elapsed_ns, cpu_time_ns: cpu_time_ns() })
    }

    fn run_partition(&self, thread: usize, words: &impl Words) -> Result<Samples, Mismatch> {
        let mut times = Samples::new(self.count / self.threads + 1);
        let pages = strided(self.count).skip(thread).step_by(self.threads).map(|page| self.first + page);
        let put = |page| {
            words.swap(page, expected(page, self.stores));
        };
        match self.operation {
            Operation::Write => pages.for_each(put),
            Operation::Fill => self.pages().for_each(put),
            Operation::Load => load_all(words, pages, self.stores, &mut times)?,
            Operation::Store => store_all(words, pages, self.stores, &mut times)?,
            Operation::Fetch => self
                .pages()
                .try_for_each(|page| check(page, words.load(page), expected(page, self.stores)))?,
        }
        Ok(times)
    }
}

fn cpu_time_ns() -> f64 {
    let cpu_time = clock_gettime(ClockId::ProcessCPUTime);
    cpu_time.tv_sec as f64 * 1e9 + cpu_time.tv_nsec as f64
}
