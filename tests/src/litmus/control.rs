//! Control memory shared by the processes of a run, outside the file system under test. It holds the start
//! barrier, each thread's progress and the final register values.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use rustix::fs::{MemfdFlags, ftruncate, memfd_create};

use super::program::{REGISTERS_MAX, THREADS_MAX};
use crate::shared::clock::{WAKEUP_SLACK_NS, now_ns, sleep_ns};
use crate::shared::mapped::{Access, Mapped, Width};

/// Maximum number of iterations per round.
pub const ROUND_MAX: usize = 1024;
const LINE: usize = 64;
const ARRIVED_OFFSET: usize = 0;
const START_OFFSET: usize = LINE;
/// Number of threads sleeping at the barrier.
const SLEEPERS_OFFSET: usize = 2 * LINE;
/// One cache line per thread, holding its current iteration and instruction.
const PROGRESS_OFFSET: usize = 3 * LINE;
const REGISTERS_OFFSET: usize = PROGRESS_OFFSET + THREADS_MAX * LINE;
const BYTES: usize = REGISTERS_OFFSET + ROUND_MAX * REGISTERS_MAX * 8;
/// Delay from the last arrival to the start, long enough for all spinning threads to see the start time.
const START_DELAY_NS: u64 = 1_500;
/// A thread at the barrier spins, then yields, then sleeps: the other threads and the daemons need the CPU.
const SPINS: u32 = 200;
const YIELDS_END: u32 = SPINS + 30;
const SLEEP_NS: u64 = 20_000;

#[derive(Debug)]
pub struct Control {
    memory: Mapped,
    /// Keeps the `/proc` path returned by `new` valid.
    _file: OwnedFd,
}

impl Control {
    pub fn new() -> io::Result<(Self, PathBuf)> {
        let file = memfd_create("litmus-control", MemfdFlags::CLOEXEC)?;
        ftruncate(&file, BYTES as u64)?;
        let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
        Ok((Self::from_fd(file)?, path.into()))
    }

    pub fn open(path: &Path) -> io::Result<Self> {
        Self::from_fd(File::options().read(true).write(true).open(path)?.into())
    }

    fn from_fd(file: OwnedFd) -> io::Result<Self> {
        Ok(Self { memory: Mapped::shared(&file, BYTES, Access::ReadWrite)?, _file: file })
    }

    /// Clears the state of the previous round.
    pub fn reset(&self) {
        for at in (0..BYTES).step_by(8) {
            self.memory.word(at).store(0, Ordering::SeqCst);
        }
    }

    /// Waits for all threads to reach this iteration and returns their common start time in ns.
    pub fn barrier(&self, threads: u64, iteration: u64) -> u64 {
        let arrived = self.memory.word(ARRIVED_OFFSET);
        let start = self.memory.word(START_OFFSET);
        let sleepers = self.memory.word(SLEEPERS_OFFSET);
        let before = start.load(Ordering::Acquire);
        if arrived.fetch_add(1, Ordering::AcqRel) + 1 == threads * (iteration + 1) {
            let sleep = sleepers.swap(0, Ordering::AcqRel) > 0;
            let at_ns = now_ns() + if sleep { WAKEUP_SLACK_NS } else { START_DELAY_NS };
            start.store(at_ns, Ordering::Release);
            return at_ns;
        }
        let mut polls = 0;
        loop {
            let at_ns = start.load(Ordering::Acquire);
            if at_ns != before {
                return at_ns;
            }
            polls += 1;
            match polls {
                0..SPINS => std::hint::spin_loop(),
                SPINS..YIELDS_END => std::thread::yield_now(),
                _ => {
                    if polls == YIELDS_END {
                        sleepers.fetch_add(1, Ordering::AcqRel);
                    }
                    sleep_ns(SLEEP_NS);
                }
            }
        }
    }

    /// Records the instruction that a thread is about to execute, for hang reports.
    pub fn set_progress(&self, thread: usize, iteration: usize, op: usize) {
        let at = PROGRESS_OFFSET + thread * LINE;
        self.memory.store(at, Width::Eight, (iteration as u64) << 8 | op as u64);
    }

    pub fn progress(&self, thread: usize) -> (usize, usize) {
        let word = self.memory.load(PROGRESS_OFFSET + thread * LINE, Width::Eight);
        ((word >> 8) as usize, (word & 0xff) as usize)
    }

    pub fn set_register(&self, iteration: usize, register: usize, value: u64) {
        self.memory.store(Self::register_at(iteration, register), Width::Eight, value);
    }

    pub fn register(&self, iteration: usize, register: usize) -> u64 {
        self.memory.load(Self::register_at(iteration, register), Width::Eight)
    }

    fn register_at(iteration: usize, register: usize) -> usize {
        REGISTERS_OFFSET + (iteration * REGISTERS_MAX + register) * 8
    }
}
