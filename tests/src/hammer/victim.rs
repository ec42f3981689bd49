//! Worker side of the kill storm: victims, the killers that spawn and kill them, and survivors.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
use rustix::process::{Pid, Signal, set_parent_process_death_signal};

use super::workload::{PAGE, PAGES, open};
use crate::model::random::Random;
use crate::shared::clock::{now_ns, sleep_ns};
use crate::shared::map_mode::MapMode;
use crate::shared::mapped::{Access, Mapped, Width};
use crate::shared::subprocess;
use crate::shared::syscalls;

/// Offsets within each page: the survivors' counter, the victims' counter and the final probe.
pub const SURVIVORS_OFFSET: usize = 0;
pub const VICTIMS_OFFSET: usize = 64;
const TOUCHED_OFFSET: usize = 128;
/// Number of concurrent victims per killer.
const CONCURRENT_VICTIMS: usize = 3;
/// Range of n for the delay of up to 2^n ns before a kill, so that kills hit both startup and steady state.
const KILL_DELAY_LOG2: (u64, u64) = (12, 23);
/// Time allowed for a killed process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of increments made by each short-lived mapping or child.
const BURST_LENGTH: usize = 8;

/// Counters shared by all processes of a storm, in a memfd outside the file system under test.
#[derive(Debug)]
pub struct Control {
    memory: Mapped,
    file: OwnedFd,
}

impl Control {
    pub fn new() -> io::Result<Self> {
        let file = memfd_create("hammer-control", MemfdFlags::CLOEXEC)?;
        ftruncate(&file, PAGE as u64)?;
        Self::from_fd(file)
    }

    fn open(path: &Path) -> io::Result<Self> {
        Self::from_fd(File::options().read(true).write(true).open(path)?.into())
    }

    fn from_fd(file: OwnedFd) -> io::Result<Self> {
        Ok(Self { memory: Mapped::shared(&file, PAGE, Access::ReadWrite)?, file })
    }

    /// Returns a path to the memfd, valid while this process is alive.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd())
    }

    pub fn get(&self, word: ControlField) -> u64 {
        self.memory.word(word.at()).load(Ordering::SeqCst)
    }

    pub fn add(&self, word: ControlField, value: u64) {
        self.memory.word(word.at()).fetch_add(value, Ordering::SeqCst);
    }

    fn update_max(&self, word: ControlField, value: u64) {
        self.memory.word(word.at()).fetch_max(value, Ordering::SeqCst);
    }
}

#[derive(Clone, Copy, Debug)]
pub enum ControlField {
    /// Nonzero tells the survivors to stop.
    Stop,
    Killed,
    /// Increments completed by victims.
    Added,
    /// Worst access latency seen by a survivor.
    LongestNs,
}

impl ControlField {
    fn at(self) -> usize {
        64 * self as usize
    }
}

/// How a victim maps the file.
#[derive(Clone, Copy, Debug)]
enum VictimKind {
    /// Inherits its parent's mapping across fork.
    InheritedMapping,
    /// Creates its own mapping after fork.
    OwnMapping,
    /// Creates its own mapping after fork and exec.
    Exec,
    /// Maps and unmaps in a loop.
    RemapLoop,
    /// Forks short-lived children in a loop.
    ForkLoop,
}

const KINDS: [VictimKind; 5] = [
    VictimKind::InheritedMapping,
    VictimKind::OwnMapping,
    VictimKind::Exec,
    VictimKind::RemapLoop,
    VictimKind::ForkLoop,
];

struct StormWorker<'a> {
    mode: MapMode,
    control: Control,
    control_path: &'a Path,
    dirs: &'a [PathBuf],
}

/// Runs the worker loop. Requests are `kill NODE FILE KILLS SEED`, `survive NODE FILE` and `touch NODE FILE`.
pub fn serve(mode: MapMode, control_path: &Path, dirs: &[PathBuf]) -> io::Result<()> {
    let worker = StormWorker { mode, control: Control::open(control_path)?, control_path, dirs };
    subprocess::serve(|line| {
        let tokens: Vec<_> = line.split(' ').collect();
        let number = |word: &str| word.parse::<u64>().map_err(|error| format!("{word}: {error}"));
        match tokens.as_slice() {
            ["kill", node, file, kills, seed] => {
                worker.kill(number(node)? as usize, file, number(kills)?, number(seed)?)
            }
            ["survive", node, file] => worker.survive(number(node)? as usize, file),
            ["touch", node, file] => worker.touch(number(node)? as usize, file),
            _ => Err(format!("invalid request: {line}")),
        }
    })
}

/// Runs a victim that was started by exec.
pub fn run_exec_victim(mode: MapMode, control: &Path, dir: &Path, file: &str) -> io::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let control = Control::open(control)?;
    let mapped = open(mode, &[dir.to_path_buf()], 0, file).map_err(io::Error::other)?.1;
    add_forever(&control, &mapped)
}

fn add_forever(control: &Control, mapped: &Mapped) -> ! {
    let mut iteration = 0;
    loop {
        add(control, mapped, iteration);
        iteration += 1;
    }
}

/// Increments a counter in the file, then records that. A kill in between leaves one increment unrecorded.
fn add(control: &Control, mapped: &Mapped, iteration: usize) {
    mapped.add((iteration % PAGES) * PAGE + VICTIMS_OFFSET, Width::Eight, 1);
    control.add(ControlField::Added, 1);
}

impl StormWorker<'_> {
    fn kill(&self, node: usize, file: &str, kills: u64, seed: u64) -> Result<String, String> {
        let mapped = open(self.mode, self.dirs, node, file)?.1;
        let mut random = Random::new(seed);
        let mut victims = Vec::new();
        let mut killed = 0;
        while killed < kills || !victims.is_empty() {
            while victims.len() < CONCURRENT_VICTIMS && killed + (victims.len() as u64) < kills {
                let kind = *random.pick(&KINDS);
                victims.push((kind, self.spawn_victim(kind, node, file, &mapped)?));
            }
            let max_delay_ns = 1 << random.between(KILL_DELAY_LOG2.0, KILL_DELAY_LOG2.1 + 1);
            sleep_ns(random.between(0, max_delay_ns));
            let (kind, victim) = victims.swap_remove(random.between(0, victims.len() as u64) as usize);
            let with_context = |error: io::Error| format!("kill {killed} ({kind:?}): {error}");
            if !syscalls::kill(victim, Instant::now() + EXIT_TIMEOUT).map_err(with_context)? {
                return Err(format!("kill {killed}: {kind:?} did not exit after SIGKILL"));
            }
            killed += 1;
            self.control.add(ControlField::Killed, 1);
        }
        Ok(killed.to_string())
    }

    fn spawn_victim(
        &self,
        kind: VictimKind,
        node: usize,
        file: &str,
        mapped: &Mapped,
    ) -> Result<Pid, String> {
        let remap = || open(self.mode, self.dirs, node, file);
        let started = match kind {
            VictimKind::InheritedMapping => syscalls::fork(|| add_forever(&self.control, mapped)),
            VictimKind::OwnMapping => syscalls::fork(|| match remap() {
                Ok((_, mapped)) => add_forever(&self.control, &mapped),
                Err(detail) => abort_with(&detail),
            }),
            VictimKind::Exec => self.exec(node, file),
            VictimKind::RemapLoop => syscalls::fork(|| {
                loop {
                    match remap() {
                        Ok((_, mapped)) => {
                            (0..BURST_LENGTH).for_each(|iteration| add(&self.control, &mapped, iteration))
                        }
                        Err(detail) => abort_with(&detail),
                    }
                }
            }),
            VictimKind::ForkLoop => syscalls::fork(|| {
                loop {
                    let child = syscalls::fork(|| {
                        (0..BURST_LENGTH).for_each(|iteration| add(&self.control, mapped, iteration))
                    });
                    if let Err(error) = child.and_then(syscalls::wait) {
                        abort_with(&error.to_string());
                    }
                }
            }),
        };
        started.map_err(|error| format!("start {kind:?}: {error}"))
    }

    fn exec(&self, node: usize, file: &str) -> io::Result<Pid> {
        let dir = self.dirs.get(node).ok_or(io::ErrorKind::NotFound)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["stranger", "--surface", self.mode.name()]).arg(self.control_path).arg(dir).arg(file);
        let child = command.stdin(Stdio::null()).spawn()?;
        Ok(Pid::from_child(&child))
    }

    fn survive(&self, node: usize, file: &str) -> Result<String, String> {
        let mapped = open(self.mode, self.dirs, node, file)?.1;
        let mut done = 0;
        while self.control.get(ControlField::Stop) == 0 {
            let start_ns = now_ns();
            mapped.add((done % PAGES) * PAGE + SURVIVORS_OFFSET, Width::Eight, 1);
            self.control.update_max(ControlField::LongestNs, now_ns() - start_ns);
            done += 1;
        }
        Ok(done.to_string())
    }

    /// Stores to every page and reads the value back. Returns the worst latency in ns.
    fn touch(&self, node: usize, file: &str) -> Result<String, String> {
        let mapped = open(self.mode, self.dirs, node, file)?.1;
        let mut slowest_ns = 0;
        for page in 0..PAGES {
            let at = page * PAGE + TOUCHED_OFFSET;
            let start_ns = now_ns();
            mapped.store(at, Width::Eight, start_ns);
            if mapped.load(at, Width::Eight) != start_ns {
                return Err(format!("page {page} lost the value just stored"));
            }
            slowest_ns = slowest_ns.max(now_ns() - start_ns);
        }
        Ok(slowest_ns.to_string())
    }
}

/// Prints the error and aborts. The killer ignores exit statuses, so stderr is the only record.
fn abort_with(detail: &str) {
    eprintln!("hammer: victim failed: {detail}");
    std::process::abort();
}
