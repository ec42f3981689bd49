//! Runs one round: a new file, a random selection of workers, their disturbance, and the final check.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{io, thread};

use rustix::process::{Pid, Signal, kill_process, setpriority_process};
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

use super::oracle::{Oracle, mode_of};
use super::races::{RaceCounts, RaceDetector};
use super::worker::{Assignment, Role};
use super::{Error, named};
use crate::cluster::Rng;
use crate::shared::map_mode::{MapMode, MapModes};
use crate::shared::subprocess::Worker;

const LOWEST_PRIORITY: i32 = 19;

#[derive(Debug)]
pub struct Config {
    /// The same directory on each node.
    pub dirs: Vec<PathBuf>,
    pub modes: MapModes,
    pub duration: Duration,
    /// A worker that takes longer to start or to finish counts as hung.
    pub timeout: Duration,
}

struct Participant {
    name: String,
    worker: Worker,
}

/// What the workers of a round have done.
#[derive(Debug)]
pub struct Coverage {
    pub steps: u64,
    pub races: RaceCounts,
}

pub fn run(config: &Config, seed: u64) -> Result<Coverage, Error> {
    let mut rng = Rng::new(seed);
    let local = tempfile::TempDir::with_prefix("medley-")?;
    let oracle = Oracle::create(local.path())?;
    let name = format!("medley-{}-{seed}", std::process::id());
    let paths: Vec<_> = config.dirs.iter().map(|dir| dir.join(&name)).collect();
    let creator = rng.between(0, paths.len() as u64) as usize;
    named("create", File::options().write(true).create_new(true).mode(mode_of(0)).open(&paths[creator]))?;

    let mut participants = Vec::new();
    for (node, path) in paths.iter().enumerate() {
        for role in Role::ALL {
            // One role can hide the bugs that another provokes, as when a stat(2) repairs the kernel's size.
            let is_required = role == Role::Appender && node == creator;
            if !is_required && rng.one_in(2) {
                continue;
            }
            let mode = if role.maps() { config.modes.at(rng.next_u64() as usize) } else { MapMode::File };
            let assignment =
                Assignment { role, path: path.clone(), oracle: local.path().into(), seed: rng.next_u64() };
            let mut worker = config.modes.start(mode, "work", &[])?;
            worker.send(&serde_json::to_string(&assignment).map_err(io::Error::other)?);
            participants
                .push(Participant { name: format!("{role:?} ({}) on node {node}", mode.name()), worker });
        }
    }
    let pids = collect_replies(&mut participants, config.timeout)?;
    let pids: Vec<_> = pids.into_iter().filter_map(|pid| Pid::from_raw(pid as i32)).collect();
    for participant in &mut participants {
        participant.worker.send("start");
    }
    // The disturber has its own thread, so that the workers of later rounds do not inherit its affinity.
    let disturbed =
        thread::scope(|scope| scope.spawn(|| disturb(&pids, &oracle, config.duration, rng)).join());
    oracle.end_round();
    let steps = collect_replies(&mut participants, config.timeout)?;
    disturbed.expect("the disturber does not panic")?;

    for path in &paths {
        let file = named("open", File::open(path))?;
        let observation = oracle.observe("the final fstat");
        let found = named("fstat", file.metadata())?;
        observation.check_mode(found.mode(), 0o7777)?;
        let size = observation.check_size(found.len())?;
        oracle.check_bytes("the final pread", 0..size, |data| file.read_exact_at(data, 0))?;
    }
    named("unlink", fs::remove_file(&paths[creator]))?;
    Ok(Coverage { steps: steps.iter().sum(), races: RaceDetector::open(local.path())?.counts() })
}

/// Waits for a number from each worker. A worker that got SIGBUS is reported with its exit status.
fn collect_replies(participants: &mut [Participant], timeout: Duration) -> Result<Vec<u64>, Error> {
    let deadline = Instant::now() + timeout;
    let mut numbers = Vec::new();
    let mut failures = Vec::new();
    for Participant { name, worker } in participants.iter_mut() {
        let reply = worker.recv(deadline).unwrap_or_else(|error| error.to_string());
        match reply.parse() {
            Ok(number) => numbers.push(number),
            Err(_) => failures.push(format!("{name}: {reply}")),
        }
    }
    if failures.is_empty() {
        return Ok(numbers);
    }
    let names: Vec<_> = participants.iter().map(|participant| participant.name.as_str()).collect();
    failures.push(format!("the workers were {}", names.join(", ")));
    Err(Error::Workers(failures))
}

/// Stops and starves workers. SIGSTOP holds a process only between system calls and faults. Starvation also
/// holds it inside the kernel, between the daemon's reply and its effect.
fn disturb(pids: &[Pid], oracle: &Oracle, duration: Duration, mut rng: Rng) -> io::Result<()> {
    let deadline = Instant::now() + duration;
    let mut busy_cpu = CpuSet::new();
    busy_cpu.set(sched_getcpu());
    sched_setaffinity(None, &busy_cpu)?;
    for &pid in pids {
        if rng.one_in(3) {
            sched_setaffinity(Some(pid), &busy_cpu)?;
            setpriority_process(Some(pid), LOWEST_PRIORITY)?;
        }
    }
    while Instant::now() < deadline && !oracle.is_over() {
        let longest_ms = if rng.one_in(100) { 700 } else { 20 };
        let length = Duration::from_millis(rng.between(1, longest_ms));
        match rng.between(0, 3) {
            0 => {
                let victim = pids[rng.between(0, pids.len() as u64) as usize];
                kill_process(victim, Signal::STOP)?;
                thread::sleep(length);
                kill_process(victim, Signal::CONT)?;
            }
            1 => {
                let started = Instant::now();
                while started.elapsed() < length {
                    std::hint::spin_loop();
                }
            }
            _ => thread::sleep(length),
        }
    }
    Ok(())
}
