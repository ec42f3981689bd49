//! The supervisor: runs one rank's command on the job's cluster, and cleans up afterwards.
//!
//! It never accesses the mount, so it cannot be blocked by a cluster that has failed.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, at, never, select};
use nix::unistd::{getpgid, getppid};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process};
use scifs::exit::Exit;
use scifs_command::CliError;
use signal_hook::consts::{SIGTERM, SIGUSR1, SIGUSR2};

use super::{Args, SURVIVOR_VARIABLE};
use crate::cluster::{Config, Event, Failure, JobCluster, Paths};
use crate::error::IoContext;
use crate::relay::{self, Notice, ReceivedSignal, complain, exit_code, signal_code};
use crate::text::signal_name;
use crate::{MOUNT_VARIABLE, children, rank, sys};

/// How long the mount stays for killed processes. One that is blocked on it exits only after the node.
const KILL_TIMEOUT: Duration = Duration::from_millis(500);

/// The life cycle of the command.
enum Stage {
    Waiting,
    Running(Child),
    /// It has exited with this code, or will never start.
    Finished(u8),
}

/// Runs the rank, and returns its exit code.
pub(super) fn run(args: &Args, config: Config, launcher: File) -> Result<u8, CliError> {
    let notices = relay::watch(launcher)?;
    let mut supervisor = Supervisor {
        args,
        launcher_group: getpgid(Some(getppid())).map_err(|errno| CliError::Signals(errno.into()))?.as_raw(),
        survivor_file: memfd_create("scifs-survivor", MemfdFlags::CLOEXEC)
            .context("call", "memfd_create")?
            .into(),
        cluster: JobCluster::form(config.clone())?,
        config,
        stage: Stage::Waiting,
        is_cluster_needed: true,
        failure: None,
    };
    supervisor.supervise(&notices);
    supervisor.clean_up()
}

/// The first failure of the job.
struct Stopping {
    code: u8,
    /// The time at which this rank ends, even if some commands are still running.
    deadline: Instant,
}

struct Supervisor<'a> {
    args: &'a Args,
    config: Config,
    /// The command runs in the launcher's process group, which may be that of a terminal.
    launcher_group: i32,
    /// The file of [`SURVIVOR_VARIABLE`].
    survivor_file: File,
    cluster: JobCluster,
    stage: Stage,
    /// Other ranks may still use this host's node.
    is_cluster_needed: bool,
    failure: Option<Stopping>,
}

impl Supervisor<'_> {
    fn supervise(&mut self, notices: &Receiver<Notice>) {
        let inputs = self.cluster.inputs();
        while self.is_cluster_needed || matches!(self.stage, Stage::Running(_)) {
            let deadline = self.failure.as_ref().map_or_else(never, |failure| at(failure.deadline));
            select! {
                recv(inputs) -> input => {
                    for event in input.map(|input| self.cluster.handle(input)).unwrap_or_default() {
                        self.on_event(event);
                    }
                }
                recv(notices) -> notice => match notice {
                    Ok(Notice::Signal(signal)) => self.on_signal(&signal),
                    Ok(Notice::ChildExited) => self.reap(),
                    Ok(Notice::LauncherKilled) | Err(_) => {
                        // Whatever has killed the launcher may kill this process next, so there is no grace.
                        let message = format!("{} was killed", self.config.describe_rank());
                        return self.fail(Failure { message, code: Exit::Failed.code(), is_loss: true });
                    }
                },
                recv(deadline) -> _ => {
                    if matches!(self.stage, Stage::Running(_)) {
                        let rank = self.config.describe_rank();
                        complain(&format!("killing the command of {rank}, which has outlasted --grace"));
                    }
                    return;
                }
            }
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Ready(paths) if matches!(self.stage, Stage::Waiting) => self.start_command(&paths),
            Event::Ready(_) => {}
            Event::Failed(failure) if failure.is_loss && self.is_survivor() => complain(&failure.message),
            Event::Failed(failure) => self.fail(failure),
            Event::Ended => self.is_cluster_needed = false,
        }
    }

    /// Returns whether the command has declared that it handles failures itself.
    fn is_survivor(&self) -> bool {
        self.survivor_file.metadata().is_ok_and(|metadata| metadata.len() > 0)
    }

    fn start_command(&mut self, paths: &Paths) {
        let survivor_path = format!("/proc/{}/fd/{}", std::process::id(), self.survivor_file.as_raw_fd());
        let program = &self.args.command[0];
        let mut command = Command::new(program);
        command
            .args(&self.args.command[1..])
            .env(MOUNT_VARIABLE, &paths.mountpoint)
            .env(SURVIVOR_VARIABLE, survivor_path)
            .env("SCIFS_RUNTIME_DIR", &paths.runtime)
            .process_group(self.launcher_group);
        rank::export(&mut command, &self.config.name, self.config.rank, self.config.size);
        match sys::tie_to_parent(&mut command, None).spawn() {
            Ok(child) => self.stage = Stage::Running(child),
            Err(error) => {
                let code = relay::spawn_error_code(&error);
                let message =
                    format!("{} cannot run {}: {error}", self.config.describe_rank(), program.display());
                self.fail(Failure { message, code, is_loss: false });
            }
        }
    }

    fn on_signal(&mut self, signal: &ReceivedSignal) {
        let is_running = matches!(self.stage, Stage::Running(_));
        match signal.number {
            number if is_running && number != SIGTERM => {
                if !signal.is_from_terminal {
                    self.signal_command(number);
                }
            }
            // These are meant for the commands that are running.
            SIGUSR1 | SIGUSR2 => {}
            number => {
                let rank = self.config.describe_rank();
                let message = format!("the job was cancelled: {rank} received {}", signal_name(number));
                self.fail(Failure { message, code: signal_code(number), is_loss: false });
            }
        }
    }

    fn signal_command(&self, number: i32) {
        if let Stage::Running(child) = &self.stage
            && let Some(signal) = Signal::from_named_raw(number)
        {
            // A child that has not been reaped always exists.
            let _ = kill_process(Pid::from_child(child), signal);
        }
    }

    fn reap(&mut self) {
        let mut spared = Vec::from_iter(self.cluster.node_pid());
        if let Stage::Running(child) = &mut self.stage {
            match child.try_wait() {
                Ok(Some(status)) => self.on_exit(status),
                _ => spared.push(child.id()),
            }
        }
        children::reap(&spared);
    }

    fn on_exit(&mut self, status: ExitStatus) {
        let code = exit_code(status);
        self.stage = Stage::Finished(code);
        // The ranks exit together, so the job's launcher cannot see this failure and end the other commands,
        // which may be waiting for this one. A lone command has said itself why it exits.
        let cause = match status.signal() {
            Some(signal) => Some(format!("was killed by {}", signal_name(signal))),
            None if code != 0 && self.config.size > 1 => Some(format!("exited with status {code}")),
            None => None,
        };
        if let Some(cause) = cause
            && !self.args.keep_going
            && !self.is_survivor()
        {
            let message = format!("the command of {} {cause}", self.config.describe_rank());
            self.fail(Failure { message, code, is_loss: false });
        }
        self.is_cluster_needed = self.cluster.finish();
    }

    /// Reports the first failure, and tells the command to exit.
    fn fail(&mut self, failure: Failure) {
        if self.failure.is_some() {
            return;
        }
        let deadline = Instant::now() + Duration::from_secs(self.args.grace.into());
        self.failure = Some(Stopping { code: failure.code, deadline });
        complain(&failure.message);
        self.cluster.fail(failure.clone());
        self.signal_command(SIGTERM);
        if matches!(self.stage, Stage::Waiting) {
            self.stage = Stage::Finished(failure.code);
            self.is_cluster_needed = self.cluster.finish();
        }
    }

    fn clean_up(self) -> Result<u8, CliError> {
        children::kill(self.cluster.node_pid().as_slice(), KILL_TIMEOUT);
        let closed = self.cluster.close();
        children::kill_all();
        closed?;
        Ok(match (self.failure, self.stage) {
            (Some(Stopping { code, .. }), _) | (None, Stage::Finished(code)) => code,
            (None, Stage::Waiting | Stage::Running(_)) => Exit::Internal.code(),
        })
    }
}
