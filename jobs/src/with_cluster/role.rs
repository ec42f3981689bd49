//! The role of the supervisor of `scifs with-cluster`: runs one rank's command on the job's cluster, and
//! cleans up afterwards.

use std::fs::File;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use nix::unistd::{getpgid, getppid};
use scifs_command::CliError;
use scifs_control::exit::Exit;
use signal_hook::consts::{SIGTERM, SIGUSR1, SIGUSR2};

use super::Args;
use super::survivor::{Survivor, SurvivorFile};
use crate::cluster::{Change, Config, Input, JobCluster, Paths};
use crate::failure::{Failure, exit_code};
use crate::supervisor::{Event, ReceivedSignal, Role, Supervisor, supervise};
use crate::text::complain;
use crate::{MOUNT_VARIABLE, children, rank};

/// The life cycle of the command.
enum Stage {
    Waiting,
    /// Contains its PID.
    Running(u32),
    /// It has exited with this code, or will never start.
    Finished(u8),
}

/// Runs the rank, and returns its exit code.
pub(super) fn run(args: &Args, config: Config, launcher: File) -> Result<u8, CliError> {
    let mut supervisor = Supervisor::behind(launcher)?;
    supervisor.adopt_orphans()?;
    let mut role = ClusterRank {
        args,
        launcher_group: getpgid(Some(getppid())).map_err(|errno| CliError::Signals(errno.into()))?.as_raw(),
        survivor_file: SurvivorFile::new()?,
        cluster: JobCluster::form(config.clone(), &supervisor)?,
        supervisor,
        config,
        stage: Stage::Waiting,
        is_cluster_needed: true,
        failure_code: None,
        is_cut_short: false,
    };
    supervise(&mut role);
    role.clean_up()
}

/// The timer that ends this rank after a failure, even if some commands are still running.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Grace;

struct ClusterRank<'a> {
    supervisor: Supervisor<Input, Grace>,
    args: &'a Args,
    config: Config,
    /// The command runs in the launcher's process group, which may be that of a terminal.
    launcher_group: i32,
    survivor_file: SurvivorFile,
    cluster: JobCluster,
    stage: Stage,
    /// Other ranks may still use this host's node.
    is_cluster_needed: bool,
    /// The exit code of the job's first failure.
    failure_code: Option<u8>,
    /// The rank no longer waits for its command or for the other ranks.
    is_cut_short: bool,
}

impl Role for ClusterRank<'_> {
    type Input = Input;
    type Timer = Grace;

    fn supervisor(&mut self) -> &mut Supervisor<Input, Grace> {
        &mut self.supervisor
    }

    fn handle(&mut self, event: Event<Input, Grace>) {
        match event {
            Event::Input(input) => {
                for change in self.cluster.handle(input, &mut self.supervisor) {
                    self.on_change(change);
                }
            }
            Event::Signal(signal) => self.on_signal(signal),
            Event::Exited { pid, status } => match self.stage {
                Stage::Running(command) if command == pid => self.on_exit(status),
                _ => self.cluster.on_exit(pid, status),
            },
            Event::LauncherKilled => {
                // Whatever has killed the launcher may kill this process next, so there is no grace.
                self.is_cut_short = true;
                self.fail(Failure::new(format!("{} was killed", self.config.describe_rank())));
            }
            Event::Timer(Grace) => {
                if matches!(self.stage, Stage::Running(_)) {
                    let rank = self.config.describe_rank();
                    complain(&format!("killing the command of {rank}, which has outlasted --grace"));
                }
                self.is_cut_short = true;
            }
        }
    }

    fn is_finished(&self) -> bool {
        self.is_cut_short || !(self.is_cluster_needed || matches!(self.stage, Stage::Running(_)))
    }
}

impl ClusterRank<'_> {
    fn on_change(&mut self, change: Change) {
        match change {
            Change::Ready(paths) if matches!(self.stage, Stage::Waiting) => self.start_command(&paths),
            Change::Ready(_) => {}
            Change::Failed(failure) if !failure.is_fatal && self.is_survivor() => complain(&failure.message),
            Change::Failed(failure) => self.fail(failure),
            Change::Ended => self.is_cluster_needed = false,
        }
    }

    /// Returns whether the command has declared that it handles failures itself.
    fn is_survivor(&self) -> bool {
        self.survivor_file.read().is_some()
    }

    fn start_command(&mut self, paths: &Paths) {
        let program = &self.args.command[0];
        let mut command = Command::new(program);
        command
            .args(&self.args.command[1..])
            .env(MOUNT_VARIABLE, &paths.mountpoint)
            .env("SCIFS_RUNTIME_DIR", &paths.runtime)
            .process_group(self.launcher_group);
        self.survivor_file.export(&mut command);
        rank::export(&mut command, &self.config.place.name, self.config.place.rank, self.config.place.size);
        match self.supervisor.spawn_command(&mut command) {
            Ok(child) => self.stage = Stage::Running(child.id()),
            Err(error) => self.fail(Failure::cannot_run(&self.config.describe_rank(), program, &error)),
        }
    }

    fn on_signal(&mut self, signal: ReceivedSignal) {
        let is_running = matches!(self.stage, Stage::Running(_));
        match signal.number {
            number if is_running && number != SIGTERM => {
                if !signal.is_from_terminal {
                    self.signal_command(number);
                }
            }
            // These are meant for the commands that are running.
            SIGUSR1 | SIGUSR2 => {}
            number => self.fail(Failure::cancelled(&self.config.describe_rank(), number)),
        }
    }

    fn signal_command(&self, number: i32) {
        if let Stage::Running(pid) = self.stage {
            self.supervisor.signal(pid, number);
        }
    }

    fn on_exit(&mut self, status: ExitStatus) {
        let code = exit_code(status);
        self.stage = Stage::Finished(code);
        if status.signal().is_some() && self.survivor_file.read() == Some(Survivor::Supervisor) {
            // The rest of the job is about to replace the ranks that it has left behind.
            self.supervisor.kill_commands();
            let supervisor = format!("the supervisor of {}", self.config.describe_rank());
            complain(&Failure::of_exit(&supervisor, status).message);
        }
        // The ranks exit together, so the job's launcher cannot see this failure and end the other commands,
        // which may be waiting for this one. A lone command has said itself why it exits.
        let has_failed = status.signal().is_some() || (code != 0 && self.config.place.size > 1);
        if has_failed && !self.args.keep_going && !self.survivor_file.covers_failure() {
            let command = format!("the command of {}", self.config.describe_rank());
            self.fail(Failure { is_fatal: true, ..Failure::of_exit(&command, status) });
        }
        self.is_cluster_needed = self.cluster.finish();
    }

    /// Reports the first failure, and tells the command to exit.
    fn fail(&mut self, failure: Failure) {
        if self.failure_code.is_some() {
            return;
        }
        self.failure_code = Some(failure.code);
        self.supervisor.set_timer(Grace, Duration::from_secs(self.args.grace.into()));
        complain(&failure.message);
        self.cluster.fail(failure.clone());
        // A restartable job that is about to be killed would take the signal for the cancellation of all its
        // ranks, although the others can continue.
        if !self.is_cut_short {
            self.signal_command(SIGTERM);
        }
        if matches!(self.stage, Stage::Waiting) {
            self.stage = Stage::Finished(failure.code);
            self.is_cluster_needed = self.cluster.finish();
        }
    }

    fn clean_up(mut self) -> Result<u8, CliError> {
        self.supervisor.kill_commands();
        let closed = self.cluster.close();
        children::kill_all();
        closed?;
        Ok(match (self.failure_code, self.stage) {
            (Some(code), _) | (None, Stage::Finished(code)) => code,
            (None, Stage::Waiting | Stage::Running(_)) => Exit::Internal.code(),
        })
    }
}
