//! The daemons under test, one in the network namespace of each host. Dropping the cluster kills them.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use rustix::process::Signal;
use scifs_control::Client;
use scifs_control::reports::damage::DamageDetail;
use scifs_harness::{Daemon, Sandbox};

use super::Result;
use super::abort::Abort;
use super::network::Host;

/// The locations that all processes of a run share.
#[derive(Clone)]
pub(super) struct Paths {
    pub(super) scifs: PathBuf,
    /// Contains the mountpoints.
    pub(super) dir: PathBuf,
}

impl Paths {
    pub(super) fn mountpoint(&self, host: Host) -> PathBuf {
        self.dir.join(host.to_string())
    }
}

/// What all nodes of a settled cluster agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Settled {
    epoch: u64,
    pub(super) unavailable_pages: u64,
}

pub(super) struct Cluster<'a> {
    sandbox: &'a Sandbox,
    options: String,
    abort: &'a Abort,
    daemons: BTreeMap<Host, Daemon>,
}

impl<'a> Cluster<'a> {
    pub(super) fn new(sandbox: &'a Sandbox, failure_timeout_ms: u64, replicas: u8, abort: &'a Abort) -> Self {
        // The nodes are reachable only from their own namespaces, so the secret protects nothing.
        let secret = sandbox.file("run/secret", &[b'x'; 32], 0o600);
        let options = format!(
            "memory=256M,spin_us=0,lanes=2,voters=5,failure_timeout_ms={failure_timeout_ms},secret={secret},\
             replicas={replicas},replicate_ms=200,checkpoint_s=0,allow_other"
        );
        Self { sandbox, options, abort, daemons: BTreeMap::new() }
    }

    /// Starts a daemon with `members` in `join=`, without waiting for it.
    pub(super) fn start(&mut self, host: Host, members: &[Host]) -> Result {
        let state = self.sandbox.path(&format!("state-{host}"));
        let mut options = format!("{},listen={}:7000,state={state}", self.options, host.address());
        for member in members {
            options += &format!(",join={}:7000", member.address());
        }
        let log_filter = std::env::var("SCIFS_LOG").unwrap_or_else(|_| "info".into());
        let wrapper =
            ["env".into(), format!("SCIFS_LOG={log_filter}"), "nsenter".into(), host.nsenter_option()];
        self.daemons.insert(host, Daemon::mount(self.sandbox, &host.to_string(), &options, &wrapper)?);
        Ok(())
    }

    /// Unmounts a node gracefully while `meanwhile` runs.
    pub(super) fn leave(&mut self, host: Host, meanwhile: impl FnOnce(&Self) -> Result) -> Result {
        self.stop_with("umount", host, meanwhile)?;
        self.reap(host)
    }

    /// Ends the cluster through one of its nodes.
    pub(super) fn shut_down(&mut self, host: Host) -> Result {
        self.stop_with("shutdown", host, |_| Ok(()))?;
        for host in self.daemons.keys().copied().collect::<Vec<_>>() {
            self.reap(host)?;
        }
        Ok(())
    }

    fn stop_with(&self, subcommand: &str, host: Host, meanwhile: impl FnOnce(&Self) -> Result) -> Result {
        let mut command = self.command(subcommand, host);
        let thread = std::thread::spawn(move || scifs_harness::run(&mut command));
        meanwhile(self)?;
        let is_running = || format!("scifs {subcommand} is still running").into();
        self.abort.retry(|| thread.is_finished().then_some(()).ok_or_else(is_running))?;
        thread.join().map_err(|_| format!("the thread of scifs {subcommand} panicked"))??;
        Ok(())
    }

    /// Waits for a daemon that has left.
    fn reap(&mut self, host: Host) -> Result {
        let mut daemon = self.daemons.remove(&host).ok_or("no such daemon")?;
        let status = self.abort.retry(|| daemon.exit_status().ok_or("the daemon has not left".into()))?;
        if status.success() { Ok(()) } else { Err(format!("{host} left with {status}").into()) }
    }

    /// Removes the mount of a daemon that has been killed.
    pub(super) fn remove(&mut self, host: Host) {
        self.daemons.remove(&host);
    }

    pub(super) fn signal(&self, host: Host, signal: Signal) {
        scifs_harness::signal(self.daemons[&host].pid(), signal);
    }

    pub(super) fn leader(&self) -> Result<Host> {
        self.abort.retry(|| {
            for &host in self.daemons.keys() {
                if let Ok(status) = self.client(host).status()
                    && status.node.members.iter().any(|member| member.leads && member.id == status.node.id)
                {
                    return Ok(host);
                }
            }
            Err("there is no leader".into())
        })
    }

    /// Waits until a host has seen a member go.
    pub(super) fn wait_for_expulsion(&self, observer: Host) -> Result {
        self.abort.retry(|| {
            let members = self.client(observer).status()?.node.members.len();
            if members < self.daemons.len() { Ok(()) } else { Err("no node was expelled".into()) }
        })
    }

    /// Waits until all daemons serve in one view and can reach each other.
    pub(super) fn settle(&mut self) -> Result<Settled> {
        let abort = self.abort;
        abort.retry(|| self.agreement())
    }

    /// Asks every daemon once. Fails unless all have settled and agree.
    fn agreement(&mut self) -> Result<Settled> {
        for (host, daemon) in &mut self.daemons {
            if let Some(status) = daemon.exit_status() {
                self.abort.fail(format!("the daemon of {host} exited unexpectedly with {status}"));
            }
        }
        self.check_one_cluster();
        let mut states = Vec::new();
        for &host in self.daemons.keys() {
            states.push(self.settled_state(host)?);
        }
        states.dedup();
        match states[..] {
            [state] => Ok(state),
            _ => Err(format!("the nodes disagree: {states:?}").into()),
        }
    }

    fn settled_state(&self, host: Host) -> Result<Settled> {
        let node = self.client(host).status()?.node;
        let members = node.members.len();
        if !node.is_serving() || !node.voters_settled || members != self.daemons.len() {
            let voters = if node.voters_settled { "settled" } else { "unsettled" };
            return Err(
                format!("{host} is {} with {members} members and {voters} voters", node.standing).into()
            );
        }
        let damage = self.client(host).damage(DamageDetail::Count)?;
        if !damage.silent.is_empty() {
            return Err(format!("{host} gets no answer from {}", damage.silent.join(", ")).into());
        }
        Ok(Settled { epoch: node.epoch, unavailable_pages: damage.unavailable_pages })
    }

    /// Fails the run if the daemons that have started belong to different clusters.
    pub(super) fn check_one_cluster(&self) {
        let mut clusters = BTreeSet::new();
        for &host in self.daemons.keys() {
            if let Ok(status) = self.client(host).status() {
                clusters.insert(status.node.cluster);
            }
        }
        if clusters.len() > 1 {
            self.abort.fail(format!("there are several clusters: {clusters:?}"));
        }
    }

    /// Waits until `scifs status` shows nothing as under-replicated.
    pub(super) fn wait_for_replicas(&self) -> Result {
        for &host in self.daemons.keys() {
            self.abort.retry(|| match self.client(host).status()?.replication {
                Some(totals) if totals.under_replicated_files == 0 => Ok(()),
                totals => Err(format!("{host} reports missing replicas: {totals:?}").into()),
            })?;
        }
        Ok(())
    }

    fn client(&self, host: Host) -> Client {
        Client::new(self.daemons[&host].socket())
    }

    /// Runs `scifs check`, and fails with its output unless the file system is intact. Returns the files that
    /// it lists as rolled back.
    pub(super) fn check(&self, host: Host) -> Result<Vec<PathBuf>> {
        let output = self.command("check", host).output()?;
        if output.status.success() {
            let text = String::from_utf8_lossy(&output.stdout);
            return Ok(text
                .lines()
                .filter_map(|line| Some(line.split_once(": rolled back")?.0.into()))
                .collect());
        }
        let text = [output.stdout, output.stderr].concat();
        Err(format!("scifs check failed on {host}:\n{}", String::from_utf8_lossy(&text).trim_end()).into())
    }

    /// Prepares a subcommand on a host's mount, in its own process group, which Ctrl-C does not reach.
    fn command(&self, subcommand: &str, host: Host) -> Command {
        let mut command = self.sandbox.command(&[subcommand]);
        command.arg(self.daemons[&host].mountpoint()).process_group(0);
        command
    }
}
