//! The daemons under test. Dropping the cluster kills them and removes everything except their logs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::mount::UnmountFlags;
use rustix::process::{Pid, Signal, kill_process};
use scifs::daemon::DamageDetail;
use scifs::daemon::control::Client;
use serde_json::Value;

use super::Result;
use super::abort::Abort;
use super::network::Host;
use crate::hostile::cluster::run;

/// The locations that all processes of a run share.
#[derive(Clone)]
pub(super) struct Paths {
    pub(super) scifs: PathBuf,
    /// Contains the mountpoints, control sockets and logs.
    pub(super) dir: PathBuf,
}

impl Paths {
    pub(super) fn mountpoint(&self, host: Host) -> PathBuf {
        self.dir.join(host.to_string())
    }

    fn runtime(&self) -> PathBuf {
        self.dir.join("run")
    }
}

struct Daemon {
    process: Child,
    mountpoint: PathBuf,
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // The daemon may have unmounted and exited. If not, `FORCE` releases threads blocked on its mount.
        let _ = self.process.kill();
        let _ = rustix::mount::unmount(&self.mountpoint, UnmountFlags::FORCE | UnmountFlags::DETACH);
        let _ = self.process.wait();
        let _ = fs::remove_dir(&self.mountpoint);
    }
}

pub(super) struct Cluster {
    paths: Paths,
    options: String,
    abort: Abort,
    daemons: BTreeMap<Host, Daemon>,
}

impl Cluster {
    pub(super) fn new(paths: &Paths, failure_timeout_ms: u64, replicas: u8, abort: &Abort) -> Result<Self> {
        let secret = paths.runtime().join("secret");
        fs::DirBuilder::new().mode(0o700).create(paths.runtime())?;
        // The nodes are reachable only from their own namespaces, so the secret protects nothing.
        File::options().write(true).create_new(true).mode(0o600).open(&secret)?.write_all(&[b'x'; 32])?;
        let options = format!(
            "memory=128M,spin_us=0,voters=5,failure_timeout_ms={failure_timeout_ms},secret={},\
             replicas={replicas},replicate_ms=200,checkpoint_s=0",
            secret.display()
        );
        Ok(Self { paths: paths.clone(), options, abort: abort.clone(), daemons: BTreeMap::new() })
    }

    /// Starts a daemon with `members` in `join=`, without waiting for it.
    pub(super) fn start(&mut self, host: Host, members: &[Host]) -> Result {
        let mountpoint = self.paths.mountpoint(host);
        fs::create_dir(&mountpoint)?;
        let log = File::options().append(true).create(true).open(mountpoint.with_extension("log"))?;
        let mut command = self.command(Path::new("nsenter"));
        command.arg(host.nsenter_option()).args(["setpriv", "--pdeathsig=KILL"]);
        command.arg(&self.paths.scifs).arg(&mountpoint).args(["-f", "-o", &self.options]);
        command.arg(format!("-oname={host},listen={}:7000", host.address()));
        command.arg(format!("-ostate={}/state-{host}", self.paths.runtime().display()));
        command.args(members.iter().map(|member| format!("-ojoin={}:7000", member.address())));
        command.env("SCIFS_LOG", std::env::var_os("SCIFS_LOG").unwrap_or_else(|| "info".into()));
        let process = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        self.daemons.insert(host, Daemon { process, mountpoint });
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
        let mut command = self.command(&self.paths.scifs);
        command.arg(subcommand).arg(self.paths.mountpoint(host));
        let thread = std::thread::spawn(move || run(&mut command));
        meanwhile(self)?;
        let is_running = || format!("scifs {subcommand} is still running").into();
        self.abort.retry(|| thread.is_finished().then_some(()).ok_or_else(is_running))?;
        thread.join().map_err(|_| format!("the thread of scifs {subcommand} panicked"))??;
        Ok(())
    }

    /// Waits for a daemon that has left.
    fn reap(&mut self, host: Host) -> Result {
        let mut daemon = self.daemons.remove(&host).ok_or("no such daemon")?;
        let status =
            self.abort.retry(|| daemon.process.try_wait()?.ok_or("the daemon has not left".into()))?;
        if status.success() { Ok(()) } else { Err(format!("{host} left with {status}").into()) }
    }

    /// Removes the mount of a daemon that has been killed.
    pub(super) fn remove(&mut self, host: Host) {
        self.daemons.remove(&host);
    }

    pub(super) fn signal(&self, host: Host, signal: Signal) -> Result {
        Ok(kill_process(Pid::from_child(&self.daemons[&host].process), signal)?)
    }

    pub(super) fn leader(&self) -> Result<Host> {
        let leads = |host: &Host| {
            let status = self.status(*host).unwrap_or_default();
            let mut members = status["members"].as_array().into_iter().flatten();
            members.any(|member| member["leads"] == true && member["id"] == status["id"])
        };
        self.abort.retry(|| self.daemons.keys().copied().find(leads).ok_or("there is no leader".into()))
    }

    /// Waits until all daemons serve in one view and can reach each other. Returns the view's epoch and the
    /// number of unavailable pages.
    pub(super) fn settle(&mut self) -> Result<(u64, u64)> {
        self.abort.clone().retry(|| {
            for (host, daemon) in &mut self.daemons {
                if let Some(status) = daemon.process.try_wait()? {
                    self.abort.fail(format!("the daemon of {host} exited unexpectedly with {status}"));
                }
            }
            self.check_one_cluster();
            let states = self.daemons.keys().map(|host| Ok((self.epoch(*host)?, self.unavailable(*host)?)));
            let mut states = states.collect::<Result<Vec<_>>>()?;
            states.dedup();
            match states[..] {
                [state] => Ok(state),
                _ => {
                    Err(format!("the nodes disagree on the epoch or the unavailable pages: {states:?}")
                        .into())
                }
            }
        })
    }

    /// Fails the run if the daemons that have started belong to different clusters.
    pub(super) fn check_one_cluster(&self) {
        let statuses = self.daemons.keys().filter_map(|host| self.status(*host).ok());
        let clusters: BTreeSet<_> =
            statuses.filter_map(|status| status["cluster"].as_str().map(String::from)).collect();
        if clusters.len() > 1 {
            self.abort.fail(format!("there are several clusters: {clusters:?}"));
        }
    }

    /// Waits until `scifs status` shows nothing as under-replicated.
    pub(super) fn wait_for_replicas(&self) -> Result {
        self.daemons.keys().try_for_each(|host| {
            self.abort.retry(|| match &self.status(*host)?["replication"] {
                totals if totals["under_replicated_files"] == 0 => Ok(()),
                totals => Err(format!("{host} reports missing replicas: {totals}").into()),
            })
        })
    }

    fn epoch(&self, host: Host) -> Result<u64> {
        let status = self.status(host)?;
        let (standing, voters) = (&status["standing"], &status["voters_settled"]);
        let members = status["members"].as_array().map_or(0, Vec::len);
        let settled = standing == "serving" && voters == true && members == self.daemons.len();
        let error =
            || format!("{host} is {standing} with {members} members (voters settled: {voters})").into();
        status["epoch"].as_u64().filter(|_| settled).ok_or_else(error)
    }

    fn unavailable(&self, host: Host) -> Result<u64> {
        let report = serde_json::to_value(self.client(host).damage(DamageDetail::Count)?)?;
        let pages = report["unavailable_pages"].as_u64().filter(|_| report["silent"][0].is_null());
        pages.ok_or_else(|| format!("{host} cannot query all members: {report}").into())
    }

    /// Runs `scifs check`, and fails with its output unless the file system is intact.
    pub(super) fn check(&self, host: Host) -> Result {
        let output =
            self.command(&self.paths.scifs).arg("check").arg(self.paths.mountpoint(host)).output()?;
        if output.status.success() {
            return Ok(());
        }
        let text = [output.stdout, output.stderr].concat();
        Err(format!("scifs check failed on {host}:\n{}", String::from_utf8_lossy(&text).trim_end()).into())
    }

    fn client(&self, host: Host) -> Client {
        Client::new(self.paths.runtime().join(format!("{host}.sock")))
    }

    fn status(&self, host: Host) -> Result<Value> {
        Ok(serde_json::to_value(self.client(host).status()?)?)
    }

    /// Prepares a command in its own process group, which Ctrl-C does not reach.
    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.env("SCIFS_RUNTIME_DIR", self.paths.runtime()).stdin(Stdio::null()).process_group(0);
        command
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.daemons.clear();
        // A failure leaves only stale sockets beside the logs.
        let _ = fs::remove_dir_all(self.paths.runtime());
    }
}
