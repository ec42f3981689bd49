//! Checks that a node which has lost its locks grants none, and that its former holders cannot write.
//!
//! Before each fault, every node gets a *probe*: a process that holds a lock, another that is queued for it,
//! and a third that holds a lock of its own and has a data file open. A rival on the next node keeps trying
//! the first lock. If it succeeds, the node has been expelled. The holder then unlocks, which must not grant
//! the lock to the waiter, and the third process writes, which must fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::Result;
use super::abort::{Abort, POLL_INTERVAL};
use super::cluster::Paths;
use super::network::Host;
use super::program::{Program, Reply, Role};
use super::task::Task;

const LOCK_APIS: [&str; 3] = ["flock", "posix", "ofd"];

struct Probe {
    host: Host,
    api: &'static str,
    holder: Program,
    waiter: Program,
    writer: Program,
    rival: Program,
}

struct RunningProbe {
    /// The hosts of the holder and the rival.
    hosts: [Host; 2],
    task: Task,
}

pub(super) struct Exclusion {
    paths: Paths,
    abort: Abort,
    probes: Vec<RunningProbe>,
    rounds: usize,
    /// The number of probes whose rival got the lock.
    takeovers: Arc<AtomicU64>,
}

impl Exclusion {
    pub(super) fn new(paths: &Paths, abort: &Abort) -> Self {
        Self {
            paths: paths.clone(),
            abort: abort.clone(),
            probes: Vec::new(),
            rounds: 0,
            takeovers: Arc::default(),
        }
    }

    /// Starts a probe on each member. Its lock is new, so that the lock table is on that node.
    pub(super) fn start(&mut self, members: &[Host]) -> Result {
        self.rounds += 1;
        for (&host, &next) in members.iter().zip(members.iter().cycle().skip(1)) {
            let probe = self.prepare(host, next)?;
            let abort = self.abort.clone();
            let takeovers = Arc::clone(&self.takeovers);
            let task =
                Task::spawn(&self.abort, move |should_stop| probe.run(&abort, &takeovers, should_stop));
            self.probes.push(RunningProbe { hosts: [host, next], task });
        }
        Ok(())
    }

    fn prepare(&self, host: Host, rival_host: Host) -> Result<Probe> {
        let spawn = |host| Program::spawn(&self.paths, &self.abort, host, Role::Locker);
        let api = LOCK_APIS[(self.rounds + host.0) % LOCK_APIS.len()];
        let mut probe = Probe {
            host,
            api,
            holder: spawn(host)?,
            waiter: spawn(host)?,
            writer: spawn(host)?,
            rival: spawn(rival_host)?,
        };
        for name in ["contended", "own", "data"] {
            probe.writer.run(&format!("create probe-{host}-{name}"))?;
        }
        for program in [&mut probe.holder, &mut probe.waiter, &mut probe.rival] {
            program.run(&format!("open probe-{host}-contended"))?;
        }
        probe.writer.run(&format!("open probe-{host}-own"))?;
        probe.writer.run(&format!("open_data probe-{host}-data"))?;
        probe.writer.run(&format!("lock {api} wait"))?;
        probe.holder.run(&format!("lock {api} wait"))?;
        probe.waiter.send(&format!("lock {api} wait"));
        Ok(probe)
    }

    /// Ends the probes that have a process on a host.
    pub(super) fn stop(&mut self, host: Host) -> Result {
        let probes = self.probes.extract_if(.., |probe| probe.hosts.contains(&host));
        Task::stop_all(probes.map(|probe| probe.task).collect(), &self.abort)
    }

    /// Ends all probes, after those with a takeover have completed their checks.
    pub(super) fn verify(&mut self) -> Result {
        Task::stop_all(self.probes.drain(..).map(|probe| probe.task).collect(), &self.abort)
    }

    pub(super) fn takeovers(&self) -> u64 {
        self.takeovers.load(Ordering::SeqCst)
    }
}

impl Probe {
    fn run(mut self, abort: &Abort, takeovers: &AtomicU64, should_stop: &dyn Fn() -> bool) -> Result {
        let Self { host, api, .. } = self;
        while !matches!(self.rival.call(&format!("lock {api} try"))?, Reply::Done(_)) {
            if should_stop() {
                return Ok(());
            }
            abort.sleep(POLL_INTERVAL)?;
        }
        takeovers.fetch_add(1, Ordering::SeqCst);
        self.holder.send(&format!("lock {api} unlock"));
        self.writer.send("write");
        if let Reply::Done(_) = self.waiter.recv()? {
            return Err(format!("{host} granted a lock ({api}) that had passed to another node").into());
        }
        if let Reply::Done(_) = self.writer.recv()? {
            return Err(format!("a process on {host} could write after it had lost its lock ({api})").into());
        }
        Ok(())
    }
}
