//! The stress workloads, their file layout, and the worker loop that runs them.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use rustix::fs::{FlockOperation, flock, syncfs};

use crate::shared::clock::{now_ns, wait_until};
use crate::shared::map_mode::MapMode;
use crate::shared::mapped::{Access, Mapped, Width};
use crate::shared::subprocess;

pub const PAGE: usize = 4096;
/// Offset of the counter shared by all workers.
pub const COUNTER_OFFSET: usize = 0;
/// Offset of the per-worker counters, which are adjacent to cause false sharing of cache lines and pages.
pub const SLOTS_OFFSET: usize = 64;
pub const WORKERS_MAX: usize = 16;
const TICKETS_OFFSET: usize = 1024;
const SERVING_OFFSET: usize = 1088;
const GUARDED_OFFSET: usize = 1152;
/// Offset of the depth of the `Stack` workload's stack. Its entries occupy the second and third pages.
pub const DEPTH_OFFSET: usize = 2048;
pub const ENTRIES_OFFSET: usize = PAGE;
pub const ENTRIES_MAX: u64 = 512;
pub const SUM_OFFSET: usize = DEPTH_OFFSET + 8;
/// File size in pages. `Wander` cycles through all of them.
pub const PAGES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// `lock xadd` on one shared counter.
    Add,
    /// Non-atomic increments of adjacent per-worker counters.
    Slots,
    /// A non-atomic counter protected by a ticket lock in the mapping.
    Tickets,
    /// A stack protected by flock.
    Stack,
    /// `lock xadd` on each page in turn.
    Wander,
    /// Like `Add`, with syncfs after each increment to cause writeback that no invalidation requested.
    Synced,
}

impl Workload {
    pub const ALL: [Workload; 6] = [
        Workload::Add,
        Workload::Slots,
        Workload::Tickets,
        Workload::Stack,
        Workload::Wander,
        Workload::Synced,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Workload::Add => "add",
            Workload::Slots => "slots",
            Workload::Tickets => "tickets",
            Workload::Stack => "stack",
            Workload::Wander => "wander",
            Workload::Synced => "synced",
        }
    }

    /// Returns the offset of the total, for workloads that have a single counter.
    pub fn total_at(self) -> usize {
        match self {
            Workload::Tickets => GUARDED_OFFSET,
            _ => COUNTER_OFFSET,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub work: Workload,
    pub worker: usize,
    pub node: usize,
    pub start_ns: u64,
    pub end_ns: u64,
    pub file: String,
}

impl Request {
    pub fn to_line(&self) -> String {
        let Request { work, worker, node, start_ns, end_ns, file } = self;
        format!("{} {worker} {node} {start_ns} {end_ns} {file}", work.name())
    }

    pub fn parse(line: &str) -> Option<Self> {
        let mut tokens = line.split(' ');
        let name = tokens.next()?;
        Some(Self {
            work: Workload::ALL.into_iter().find(|work| work.name() == name)?,
            worker: tokens.next()?.parse().ok()?,
            node: tokens.next()?.parse().ok()?,
            start_ns: tokens.next()?.parse().ok()?,
            end_ns: tokens.next()?.parse().ok()?,
            file: tokens.next()?.into(),
        })
    }
}

/// Runs the worker loop. Replies with the operation count of a workload, or the value for a `LoadRequest`.
pub fn serve(mode: MapMode, dirs: &[PathBuf]) -> io::Result<()> {
    let mut cache = None;
    subprocess::serve(|line| match LoadRequest::parse(line) {
        Some(load) => load.handle(mode, dirs, &mut cache),
        None => work(mode, dirs, line),
    })
}

fn work(mode: MapMode, dirs: &[PathBuf], line: &str) -> Result<String, String> {
    let request = Request::parse(line).ok_or_else(|| format!("invalid request: {line}"))?;
    let (file, mapped) = open(mode, dirs, request.node, &request.file)?;
    wait_until(request.start_ns);
    let mut done = 0;
    while now_ns() < request.end_ns {
        run_once(&request, &file, &mapped, done)?;
        done += 1;
    }
    Ok(done.to_string())
}

pub(super) fn open(
    mode: MapMode,
    dirs: &[PathBuf],
    node: usize,
    name: &str,
) -> Result<(File, Mapped), String> {
    let path = dirs.get(node).ok_or("no such node")?.join(name);
    let with_context = |error: io::Error| format!("{}: {error}", path.display());
    let file = File::options().read(true).write(true).open(&path).map_err(with_context)?;
    let mapped = mode.map(&file, PAGES * PAGE, Access::ReadWrite).map_err(with_context)?;
    Ok((file, mapped))
}

/// A verifier's most recent mapping, with its node and file name.
type CachedMapping = Option<(usize, String, Mapped)>;

/// Asks a worker to load a `u64` through its mapping.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadRequest {
    pub node: usize,
    pub file: String,
    pub at: usize,
}

impl LoadRequest {
    pub fn to_line(&self) -> String {
        format!("load {} {} {}", self.node, self.file, self.at)
    }

    pub fn parse(line: &str) -> Option<Self> {
        let mut tokens = line.strip_prefix("load ")?.split(' ');
        Some(Self {
            node: tokens.next()?.parse().ok()?,
            file: tokens.next()?.into(),
            at: tokens.next()?.parse().ok()?,
        })
    }

    fn handle(self, mode: MapMode, dirs: &[PathBuf], cache: &mut CachedMapping) -> Result<String, String> {
        let mapped = match cache.take() {
            Some((node, file, mapped)) if node == self.node && file == self.file => mapped,
            _ => open(mode, dirs, self.node, &self.file)?.1,
        };
        let value = mapped.load(self.at, Width::Eight);
        *cache = Some((self.node, self.file, mapped));
        Ok(value.to_string())
    }
}

fn run_once(request: &Request, file: &File, mapped: &Mapped, done: u64) -> Result<(), String> {
    match request.work {
        Workload::Add => drop(mapped.add(COUNTER_OFFSET, Width::Eight, 1)),
        Workload::Slots => {
            let slot = SLOTS_OFFSET + 8 * request.worker;
            let before = mapped.load(slot, Width::Eight);
            if before != done {
                return Err(format!("slot {} holds {before} after {done} increments", request.worker));
            }
            mapped.store(slot, Width::Eight, before + 1);
        }
        Workload::Tickets => increment_under_ticket_lock(mapped, request.end_ns),
        Workload::Stack => {
            flock(file, FlockOperation::LockExclusive).map_err(|error| format!("flock: {error}"))?;
            let result = push_or_pop(mapped, request.worker as u64 + 31 * done);
            flock(file, FlockOperation::Unlock).map_err(|error| format!("flock: {error}"))?;
            result?;
        }
        Workload::Wander => drop(mapped.add((done as usize % PAGES) * PAGE, Width::Eight, 1)),
        Workload::Synced => {
            mapped.add(COUNTER_OFFSET, Width::Eight, 1);
            syncfs(file).map_err(|error| format!("syncfs: {error}"))?;
        }
    }
    Ok(())
}

/// Increments the counter under the ticket lock. A ticket must be used even after `end_ns`, because later
/// tickets wait for it.
fn increment_under_ticket_lock(mapped: &Mapped, end_ns: u64) {
    let ticket = mapped.word(TICKETS_OFFSET).fetch_add(1, Ordering::AcqRel);
    while mapped.word(SERVING_OFFSET).load(Ordering::Acquire) != ticket {
        // A lost unlock would block all workers forever. Give up; the final count reveals the failure.
        if now_ns() > end_ns + 10_000_000_000 {
            return;
        }
        std::thread::yield_now();
    }
    let before = mapped.load(GUARDED_OFFSET, Width::Eight);
    mapped.store(GUARDED_OFFSET, Width::Eight, before + 1);
    mapped.word(SERVING_OFFSET).store(ticket + 1, Ordering::Release);
}

/// Pushes or pops one entry, keeping the value at `SUM_OFFSET` equal to the sum of all entries.
fn push_or_pop(mapped: &Mapped, seed: u64) -> Result<(), String> {
    let depth = mapped.load(DEPTH_OFFSET, Width::Eight);
    let sum = mapped.load(SUM_OFFSET, Width::Eight);
    if depth > ENTRIES_MAX {
        return Err(format!("invalid stack depth {depth}"));
    }
    let entry = |index: u64| ENTRIES_OFFSET + 16 * index as usize;
    let pushes = depth == 0 || (depth < ENTRIES_MAX && seed.count_ones().is_multiple_of(2));
    if pushes {
        let value = seed + 1;
        mapped.store(entry(depth), Width::Eight, value);
        mapped.store(SUM_OFFSET, Width::Eight, sum.wrapping_add(value));
        mapped.store(DEPTH_OFFSET, Width::Eight, depth + 1);
        return Ok(());
    }
    let value = mapped.swap(entry(depth - 1), Width::Eight, 0);
    if value == 0 {
        return Err(format!("entry {} of {depth} is empty", depth - 1));
    }
    mapped.store(SUM_OFFSET, Width::Eight, sum.wrapping_sub(value));
    mapped.store(DEPTH_OFFSET, Width::Eight, depth - 1);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_round_trips() {
        let request =
            Request { work: Workload::Slots, worker: 1, node: 0, start_ns: 5, end_ns: 9, file: "f".into() };
        assert_eq!(Request::parse(&request.to_line()), Some(request));
        assert_eq!(Request::parse("dance 1 0 5 9 f"), None);
        let load = LoadRequest { node: 1, file: "f".into(), at: 8 };
        assert_eq!(LoadRequest::parse(&load.to_line()), Some(load));
    }
}
