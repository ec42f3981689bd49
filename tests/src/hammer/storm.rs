//! Kill storm: kills hundreds of processes (victims) while others (survivors) keep updating the same file.
//! Afterwards the counters must match, every page must be accessible on every node and in every mapping mode,
//! and no attachment or memory may have leaked.

use std::io;
use std::time::{Duration, Instant};

use super::case::{Case, recv_number};
use super::run::{Config, HammerError, until_reached};
use super::victim::{Control, ControlField, SURVIVORS_OFFSET, VICTIMS_OFFSET};
use crate::shared::clock::sleep_ns;
use crate::shared::map_mode::MapMode;
use crate::shared::subprocess::{RecvError, Worker};
use crate::shared::syscalls;

const SURVIVORS: usize = 3;
/// Upper bound on the latency of a survivor's access.
const ACCESS_NS_MAX: u64 = 60_000_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const POLL_INTERVAL_NS: u64 = 5_000_000;

/// Statistics of a completed storm.
#[derive(Debug)]
pub struct Stats {
    pub killed: u64,
    pub added: u64,
    pub survivors: Vec<u64>,
    pub longest_us: u64,
    pub touched_us: Vec<u64>,
}

/// Runs a storm with `kills` divided among the nodes. Calls `on_progress` whenever it makes progress.
pub fn storm(config: &Config, kills: u64, on_progress: impl Fn(&str)) -> Result<Stats, HammerError> {
    until_reached("the victims and all survivors have stored", |_| {
        let stats = one_storm(config, kills, &on_progress)?;
        Ok((stats.added > 0 && !stats.survivors.contains(&0)).then_some(stats))
    })
}

fn one_storm(config: &Config, kills: u64, on_progress: impl Fn(&str)) -> Result<Stats, HammerError> {
    let before = resource_usage(config)?;
    let mut case = Case::new(config, 0)?;
    let control = Control::new()
        .map_err(|source| HammerError::Io { operation: "create the control page".into(), source })?;
    let mut survivors = Vec::new();
    for worker in 0..SURVIVORS {
        let node = case.node_of(worker);
        let mode = config.modes.for_process(worker, case.nodes());
        let mut survivor = case.start_on(mode, "storm", &[control.path()])?;
        survivor.send(&format!("survive {node} {}", case.file));
        survivors.push(survivor);
    }
    run_killers(&mut case, &control, kills, &on_progress)?;
    control.add(ControlField::Stop, 1);
    on_progress("waiting for the survivors");
    let with_context = |worker| move |detail| HammerError::Worker { worker, node: worker, detail };
    let ended = survivors.iter_mut().enumerate();
    let survived: Vec<_> = ended
        .map(|(worker, survivor)| recv_number(survivor, config.timeout).map_err(with_context(worker)))
        .collect::<Result<_, _>>()?;
    survivors.clear();
    on_progress("verifying the counters");
    check_counters(&mut case, &control, survived.iter().sum())?;
    let touched_us = touch(&case, &control)?;
    case.stop_workers();
    case.remove_file()?;
    if let Some(before) = before {
        on_progress("waiting for resources to be released");
        check_no_leaks(config, &before)?;
    }
    let longest_us = control.get(ControlField::LongestNs) / 1000;
    let killed = control.get(ControlField::Killed);
    let added = control.get(ControlField::Added);
    Ok(Stats { killed, added, survivors: survived, longest_us, touched_us })
}

/// Runs one killer per node, which spawns and kills victims.
fn run_killers(
    case: &mut Case<'_>,
    control: &Control,
    kills: u64,
    on_progress: &impl Fn(&str),
) -> Result<(), HammerError> {
    let nodes = case.nodes();
    let mut killers = Vec::new();
    for node in 0..nodes {
        let mut killer =
            case.start_on(case.config.modes.for_process(nodes + node, nodes), "storm", &[control.path()])?;
        let share = kills / nodes as u64;
        let seed = case.config.seed << 8 | node as u64;
        killer.send(&format!("kill {node} {} {share} {seed}", case.file));
        killers.push(killer);
    }
    for (node, killer) in killers.iter_mut().enumerate() {
        let with_context = |detail| HammerError::Worker { worker: SURVIVORS + node, node, detail };
        wait_for_killer(killer, control, case.config.timeout, on_progress).map_err(with_context)?;
    }
    Ok(())
}

/// Waits for a killer to finish. The timeout restarts whenever the kill count advances.
fn wait_for_killer(
    killer: &mut Worker,
    control: &Control,
    timeout: Duration,
    on_progress: &impl Fn(&str),
) -> Result<(), String> {
    let mut seen = 0;
    let mut since = Instant::now();
    loop {
        match killer.recv(Instant::now() + POLL_INTERVAL) {
            Ok(reply) => return reply.parse::<u64>().map(drop).map_err(|_| reply),
            Err(RecvError::Timeout) => {
                let killed = control.get(ControlField::Killed);
                if killed != seen {
                    seen = killed;
                    since = Instant::now();
                    on_progress(&format!("running the storm, {killed} killed"));
                } else if since.elapsed() > timeout {
                    return Err(format!("no progress for {timeout:?} after {killed} kills"));
                }
            }
            Err(error) => return Err(error.to_string()),
        }
    }
}

fn check_counters(case: &mut Case<'_>, control: &Control, survived: u64) -> Result<(), HammerError> {
    let added = control.get(ControlField::Added);
    let killed = control.get(ControlField::Killed);
    for node in 0..case.config.dirs.len() {
        let found = case.sum(node, SURVIVORS_OFFSET)?;
        if found != survived {
            return Err(case.mismatch(node, "the survivors' total", found, survived));
        }
        let found = case.sum(node, VICTIMS_OFFSET)?;
        if found < added || found > added + killed {
            return Err(case.mismatch(node, "the victims' total", found, added));
        }
    }
    let longest_ns = control.get(ControlField::LongestNs);
    if longest_ns > ACCESS_NS_MAX {
        return Err(case.mismatch(0, "the longest access in ns", longest_ns, ACCESS_NS_MAX));
    }
    Ok(())
}

/// Checks that new processes can access every page. Returns the worst latency in µs per mode and node.
fn touch(case: &Case<'_>, control: &Control) -> Result<Vec<u64>, HammerError> {
    let mut slowest_us = Vec::new();
    for mode in [MapMode::File].into_iter().chain(case.config.modes.distinct()) {
        let mut worker = case.start_on(mode, "storm", &[control.path()])?;
        for node in 0..case.config.dirs.len() {
            worker.send(&format!("touch {node} {}", case.file));
            let with_context = |detail| HammerError::Worker {
                worker: 0,
                node,
                detail: format!("{}: {detail}", mode.name()),
            };
            slowest_us.push(recv_number(&mut worker, case.config.timeout).map_err(with_context)? / 1000);
        }
    }
    Ok(slowest_us)
}

/// Number of attached processes and bytes of memory in use, per node.
type ResourceUsage = Vec<(u64, u64)>;

/// Queries each node's resource usage. Returns `None` unless the fast path is in use, because the directories
/// may then belong to any file system.
fn resource_usage(config: &Config) -> Result<Option<ResourceUsage>, HammerError> {
    if !config.modes.distinct().contains(&MapMode::Vm) {
        return Ok(None);
    }
    let with_context =
        |source: io::Error| HammerError::Io { operation: "query resource usage".into(), source };
    let query =
        |dir| syscalls::info(dir).map(|info| (info.attached.into(), info.memory_used)).map_err(with_context);
    config.dirs.iter().map(|dir| query(dir)).collect::<Result<_, _>>().map(Some)
}

fn check_no_leaks(config: &Config, before: &ResourceUsage) -> Result<(), HammerError> {
    let deadline = Instant::now() + config.timeout;
    loop {
        let now = resource_usage(config)?.unwrap_or_default();
        let mut pairs = now.iter().zip(before).enumerate();
        let left = pairs.find_map(|(node, (now, before))| match (now.0 > before.0, now.1 > before.1) {
            (true, _) => Some((node, "attached processes", now.0)),
            (_, true) => Some((node, "bytes of memory", now.1 - before.1)),
            _ => None,
        });
        match left {
            None => return Ok(()),
            Some((node, detail, left)) if Instant::now() > deadline => {
                return Err(HammerError::Leak { node, detail, left });
            }
            Some(_) => sleep_ns(POLL_INTERVAL_NS),
        }
    }
}
