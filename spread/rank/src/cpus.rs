//! Shows the program the CPUs of all ranks, numbered in the order of the ranks.
//!
//! A thread can set its affinity and read it back, but that does not bind it.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::fmt::Write;
use std::sync::Mutex;

use rustix::io::{Errno, Result};
use scifs_spread_abi::Settings;

use crate::cpu::{self, Call};
use crate::{lock, memory};

const WORD_BITS: usize = usize::BITS as usize;

pub(crate) fn usable() -> u32 {
    std::thread::available_parallelism().map_or(1, |count| count.get() as u32)
}

pub(crate) fn contributed(settings: &Settings) -> u32 {
    settings.options.threads.unwrap_or_else(usable)
}

/// Returns the ranks that run threads, given the CPUs of each. The first is rank 0.
pub(crate) fn working_ranks(cpus: &[u32]) -> Vec<usize> {
    (0..cpus.len()).filter(|rank| cpus[*rank] > 0).collect()
}

/// Answers getcpu(2).
pub(crate) fn getcpu(call: Call, number: u32) -> Result<()> {
    let [cpu, node, ..] = call.arguments;
    memory::write_optional(cpu, &number).and_then(|()| memory::write_optional(node, &0_u32))
}

#[derive(Debug)]
pub(crate) struct Cpus {
    by_rank: Vec<u32>,
    total: usize,
    /// The CPUs of each thread that has chosen some.
    affinities: Mutex<BTreeMap<i32, Vec<usize>>>,
}

impl Cpus {
    pub(crate) fn new(by_rank: &[u32]) -> Self {
        let total = by_rank.iter().sum::<u32>() as usize;
        Self { by_rank: by_rank.into(), total, affinities: Mutex::default() }
    }

    pub(crate) fn total(&self) -> usize {
        self.total
    }

    /// Takes the lock that a forked child needs.
    pub(crate) fn lock_for_fork(&self) -> impl Sized {
        lock(&self.affinities)
    }

    /// Returns the number of the CPU on which a thread seems to run.
    pub(crate) fn current(&self, thread: i32, rank: usize) -> u32 {
        match lock(&self.affinities).get(&thread) {
            Some(chosen) => chosen[thread as usize % chosen.len()] as u32,
            None => self.by_rank[..rank].iter().sum::<u32>() + thread as u32 % self.by_rank[rank],
        }
    }

    pub(crate) fn inherit(&self, parent: i32, child: i32) {
        let mut affinities = lock(&self.affinities);
        match affinities.get(&parent).cloned() {
            Some(chosen) => affinities.insert(child, chosen),
            None => affinities.remove(&child),
        };
    }

    pub(crate) fn forget(&self, thread: i32) {
        lock(&self.affinities).remove(&thread);
    }

    /// Answers sched_getaffinity(2) or sched_setaffinity(2). Returns `None` for a thread of another process.
    pub(crate) fn affinity(&self, call: Call) -> Option<Result<usize>> {
        let [thread, bytes, address, ..] = call.arguments;
        let thread = if thread as i32 == 0 { cpu::thread_id() } else { thread as i32 };
        Call::new(libc::SYS_tgkill, &[std::process::id() as usize, thread as usize, 0]).make().ok()?;
        let bytes = bytes as u32 as usize;
        Some(match call.number {
            libc::SYS_sched_getaffinity => self.get_affinity(thread, bytes, address),
            _ => self.set_affinity(thread, bytes, address).map(|()| 0),
        })
    }

    fn get_affinity(&self, thread: i32, bytes: usize, address: usize) -> Result<usize> {
        if bytes * 8 < self.total || !bytes.is_multiple_of(size_of::<usize>()) {
            return Err(Errno::INVAL);
        }
        let chosen = lock(&self.affinities).get(&thread).cloned();
        let mut words = vec![0_usize; self.total.div_ceil(WORD_BITS)];
        for cpu in chosen.unwrap_or_else(|| (0..self.total).collect()) {
            words[cpu / WORD_BITS] |= 1 << (cpu % WORD_BITS);
        }
        memory::write(address, &words[..]).map(|()| size_of_val(&words[..]))
    }

    fn set_affinity(&self, thread: i32, bytes: usize, address: usize) -> Result<()> {
        let mut mask = vec![0; bytes.min(self.total.div_ceil(8))];
        memory::read_bytes(address, &mut mask)?;
        let is_chosen = |cpu: &usize| mask.get(cpu / 8).is_some_and(|byte| byte >> (cpu % 8) & 1 == 1);
        let chosen: Vec<_> = (0..self.total).filter(is_chosen).collect();
        match chosen.len() {
            0 => return Err(Errno::INVAL),
            all if all == self.total => lock(&self.affinities).remove(&thread),
            _ => lock(&self.affinities).insert(thread, chosen),
        };
        Ok(())
    }

    /// Returns the contents for a file from which programs learn the number of CPUs.
    pub(crate) fn file(&self, path: &CStr) -> Option<String> {
        let path = path.to_str().ok()?;
        match path.rsplit_once('/')? {
            ("/sys/devices/system/cpu", "online" | "possible" | "present") => {
                Some(if self.total == 1 { "0\n".into() } else { format!("0-{}\n", self.total - 1) })
            }
            ("/proc", "cpuinfo") => {
                Some(self.describe(std::fs::read_to_string(path).ok()?.split_once("\n\n")?.0))
            }
            // Rust, Go and joblib would limit themselves to the quota of rank 0.
            (dir, "cpu.max") if dir.starts_with("/sys/fs/cgroup") => Some("max 100000\n".into()),
            (dir, "cpu.cfs_quota_us") if dir.starts_with("/sys/fs/cgroup") => Some("-1\n".into()),
            _ => None,
        }
    }

    /// Repeats the first entry of `/proc/cpuinfo`, for one package with a core for each CPU.
    fn describe(&self, first: &str) -> String {
        let mut text = String::new();
        for cpu in 0..self.total {
            for line in first.lines() {
                let (label, _) = line.split_once(':').unwrap_or_default();
                let _ = match label.trim_end() {
                    "processor" | "core id" | "apicid" | "initial apicid" => writeln!(text, "{label}: {cpu}"),
                    "siblings" | "cpu cores" => writeln!(text, "{label}: {}", self.total),
                    _ => writeln!(text, "{line}"),
                };
            }
            text.push('\n');
        }
        text
    }
}
