//! The role of the supervisor of `scifs with-cluster`: runs one rank's command on the job's cluster, and
//! cleans up afterwards.

use std::ffi::OsString;
use std::io::Read;
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::thread;
use std::time::Duration;

use nix::unistd::{getpgid, getppid};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use scifs_command::CliError;
use scifs_control::exit::Exit;
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGINT, SIGTERM, SIGUSR1, SIGUSR2};

use super::survivor::{Survivor, SurvivorFile};
use crate::children::Suspended;
use crate::cluster::{Announcement, Change, Config, Input, JobCluster, LostRank, Paths};
use crate::failure::{Failure, exit_code, signal_code};
use crate::supervisor::{Event, ReceivedSignal, Role, Supervisor, on_sigterm, supervise};
use crate::text::complain;
use crate::watch::Label;
use crate::{MOUNT_VARIABLE, children, rank, sys};

/// How long to wait for the processes that a command has left behind before saying so.
const NOTICE_DELAY: Duration = Duration::from_secs(1);
/// How long the other ranks of a program get to exit after rank 0. If that has failed early, they still wait for it.
const DISMISSAL_DELAY: Duration = Duration::from_secs(2);
/// How long rank 0 waits for them in turn. A host may be frozen, although its kernel still answers.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(10);
/// How much later than the news of its effect on another rank Ctrl-C may arrive.
const SIGINT_DELAY: Duration = Duration::from_secs(2);

/// What a rank runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) command: Vec<OsString>,
    pub(crate) kind: Kind,
    pub(crate) grace: Duration,
    pub(crate) label: Label,
}

/// How the commands of a job depend on each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    /// A command that fails ends the others.
    Commands,
    IndependentCommands,
    /// The commands are those of a restartable job, which they [declare](Survivor).
    Restartable,
    /// The commands are the launchers of a runtime. That of rank 0 decides what signals mean and how the job ends.
    OneProgram,
}

/// The life cycle of the command.
enum Stage {
    Waiting,
    /// Contains its PID.
    Running(u32),
    /// It has exited with this code, but processes that it has started may still be writing its results.
    Lingering(u8),
    /// It has exited with this code, or will never start.
    Finished(u8),
}

/// Runs the rank, and returns its exit code.
pub(crate) fn supervise_rank(
    task: &Task,
    config: Config,
    launcher: impl Read + Send + 'static,
    listener: Option<TcpListener>,
) -> Result<u8, CliError> {
    let mut supervisor = Supervisor::behind_with(launcher, |lost: LostRank| Some(lost.into()))?;
    supervisor.adopt_orphans()?;
    let is_remote = config.arrangement().is_some() && config.place.rank > 0;
    if is_remote && matches!(task.kind, Kind::OneProgram | Kind::Restartable) {
        // The launcher's signals arrive through the pipe, so this one comes from the rank's own host.
        let inputs = supervisor.inputs();
        on_sigterm(move || inputs.send(Input::SHUTDOWN))?;
    }
    let mut role = ClusterRank {
        task,
        suspended: None,
        has_seen_sigint: false,
        launcher_group: getpgid(Some(getppid())).map_err(|errno| CliError::Signals(errno.into()))?.as_raw(),
        survivor_file: SurvivorFile::new()?,
        cluster: JobCluster::form(config.clone(), listener, &supervisor)?,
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Timer {
    /// Ends this rank after a failure, even if some commands are still running.
    Grace,
    MentionLeftovers,
    AbandonLeftovers,
    Dismiss,
    Terminate,
}

struct ClusterRank<'a> {
    supervisor: Supervisor<Input, Timer>,
    task: &'a Task,
    config: Config,
    /// The command runs in the launcher's process group, which may be that of a terminal.
    launcher_group: i32,
    survivor_file: SurvivorFile,
    cluster: JobCluster,
    stage: Stage,
    suspended: Option<Suspended>,
    has_seen_sigint: bool,
    /// Other ranks may still use this host's node.
    is_cluster_needed: bool,
    /// The exit code of the job's first failure.
    failure_code: Option<u8>,
    /// The rank no longer waits for its command or for the other ranks.
    is_cut_short: bool,
}

impl Role for ClusterRank<'_> {
    type Input = Input;
    type Timer = Timer;

    fn supervisor(&mut self) -> &mut Supervisor<Input, Timer> {
        &mut self.supervisor
    }

    fn handle(&mut self, event: Event<Input, Timer>) {
        match event {
            Event::Input(input) => {
                for change in self.cluster.handle(input, &mut self.supervisor) {
                    self.on_change(change);
                }
            }
            Event::Signal(signal) => self.on_signal(signal),
            Event::Exited { pid, status } => match self.stage {
                Stage::Running(command) if command == pid => self.on_exit(status),
                _ => {
                    self.cluster.on_exit(pid, status);
                    self.finish_if_alone();
                }
            },
            Event::LauncherKilled => {
                // Whatever has killed the launcher may kill this process next, so there is no grace.
                self.is_cut_short = true;
                self.fail(Failure::new(format!("{} was killed", self.config.describe_rank())));
            }
            Event::Timer(Timer::MentionLeftovers) => {
                let seconds = self.task.grace.as_secs();
                let rank = self.config.place.rank;
                let names = self.supervisor.command_names().join(", ");
                complain(&format!(
                    "waiting up to {seconds} s for what rank {rank} has left running ({names})"
                ));
            }
            Event::Timer(Timer::AbandonLeftovers) => self.stop_lingering(),
            Event::Timer(Timer::Dismiss) => {
                self.supervisor.kill_commands();
                self.finish(0);
            }
            Event::Timer(Timer::Terminate) if self.has_seen_sigint => {}
            Event::Timer(Timer::Terminate) => self.signal_command(SIGTERM),
            Event::Timer(Timer::Grace) => {
                if matches!(self.stage, Stage::Running(_)) {
                    let rank = self.config.describe_rank();
                    complain(&format!("killing the command of {rank}, which has outlasted --grace"));
                }
                self.is_cut_short = true;
            }
        }
    }

    fn is_finished(&self) -> bool {
        self.is_cut_short
            || !(self.is_cluster_needed || matches!(self.stage, Stage::Running(_) | Stage::Lingering(_)))
    }
}

impl ClusterRank<'_> {
    fn on_change(&mut self, change: Change) {
        match change {
            Change::Ready(paths) if matches!(self.stage, Stage::Waiting) => self.start_command(&paths),
            Change::Ready(_) => {}
            Change::Failed(failure) if !failure.is_fatal && self.is_survivor() => self.mention(&failure),
            // The program is over, and has reported any failure that mattered to it.
            Change::Failed(_) if self.is_the_program() && self.has_command_exited() => {}
            Change::Failed(failure) => self.fail(failure),
            Change::Announced(Announcement::Stopped) => {
                self.suspended.get_or_insert_with(|| self.supervisor.suspend_commands(self.launcher_group));
            }
            Change::Announced(Announcement::Continued) => self.suspended = None,
            Change::Announced(Announcement::Exited) => {
                self.suspended = None;
                if self.is_the_program() {
                    self.cluster.give_up_silent_hosts();
                }
                if self.task.kind == Kind::OneProgram && self.is_remote() {
                    self.supervisor.set_timer(Timer::Dismiss, DISMISSAL_DELAY);
                }
            }
            Change::ShuttingDown if self.task.kind == Kind::Restartable => {
                self.is_cut_short = true;
                self.fail(Failure::new(format!("{} has received SIGTERM", self.config.describe_rank())));
            }
            Change::ShuttingDown => self.cluster.ask_to_leave(None),
            Change::Evacuated => {
                self.suspended = None;
                self.supervisor.kill_commands();
                self.stage = Stage::Finished(0);
                self.cluster.hand_over(&self.supervisor);
            }
            Change::Ended => {
                self.is_cluster_needed = false;
                // Nobody could see or end a rank that continued without the user's machine.
                self.is_cut_short |= self.is_remote();
            }
        }
    }

    /// Returns whether ssh has started this rank.
    fn is_remote(&self) -> bool {
        self.config.arrangement().is_some() && self.config.place.rank > 0
    }

    /// Returns whether this rank's command is what the user regards as the program.
    fn is_the_program(&self) -> bool {
        self.task.kind == Kind::OneProgram && self.config.place.rank == 0
    }

    fn has_command_exited(&self) -> bool {
        matches!(self.stage, Stage::Lingering(_) | Stage::Finished(_))
    }

    /// Prints a failure, unless rank 0 prints it to the same place.
    fn mention(&self, failure: &Failure) {
        let is_unheard = matches!(self.stage, Stage::Waiting) && !self.cluster.is_connected();
        if !self.is_remote() || is_unheard {
            complain(&failure.message);
        }
    }

    /// Returns whether the command has declared that it handles failures itself.
    fn is_survivor(&self) -> bool {
        self.survivor_file.read().is_some()
    }

    fn start_command(&mut self, paths: &Paths) {
        if let Some(socket) = paths.socket() {
            self.task.label.publish(&paths.mountpoint, &socket, self.config.place.rank, std::process::id());
        }
        let program = &self.task.command[0];
        let mut command = Command::new(program);
        command
            .args(&self.task.command[1..])
            .env(MOUNT_VARIABLE, &paths.mountpoint)
            .env("SCIFS_RUNTIME_DIR", &paths.runtime);
        // On another host, the command leads a group, to which this process sends the terminal's signals.
        sys::in_foreground(&mut command, if self.is_remote() { 0 } else { self.launcher_group });
        self.survivor_file.export(&mut command);
        rank::export(&mut command, &self.config.place.name, self.config.place.rank, self.config.place.size);
        match self.supervisor.spawn_command(&mut command) {
            Ok(child) => {
                self.stage = Stage::Running(child.id());
                if self.config.arrangement().is_some() && self.config.place.rank == 0 {
                    self.announce_changes(Pid::from_child(&child));
                }
            }
            Err(error) => self.fail(Failure::cannot_run(&self.config.describe_rank(), program, &error)),
        }
    }

    /// Makes all ranks stop and continue with the command. Catching SIGTSTP instead would race with `fg`.
    fn announce_changes(&self, command: Pid) {
        let inputs = self.supervisor.inputs();
        thread::spawn(move || {
            // This never reaps the command, and fails once it has exited.
            let wait = || waitid(WaitId::Pid(command), WaitIdOptions::STOPPED | WaitIdOptions::CONTINUED);
            while let Ok(Some(change)) = rustix::io::retry_on_intr(wait) {
                inputs.send(
                    if change.stopped() { Announcement::Stopped } else { Announcement::Continued }.into(),
                );
            }
            inputs.send(Announcement::Exited.into());
        });
    }

    fn on_signal(&mut self, signal: ReceivedSignal) {
        self.has_seen_sigint |= signal.number == SIGINT;
        let cancels_job = signal.number == SIGTERM && !self.is_the_program();
        match signal.number {
            number
                if let Stage::Running(pid) = self.stage
                    && !cancels_job =>
            {
                if !signal.is_from_terminal {
                    self.supervisor.signal(pid, number);
                } else if self.is_remote() {
                    self.supervisor.signal_group(pid, number);
                }
            }
            // These are meant for the commands that are running.
            SIGUSR1 | SIGUSR2 => {}
            _ if self.is_remote() && matches!(self.stage, Stage::Finished(_)) => {}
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
        self.stage = Stage::Lingering(code);
        if status.signal().is_some() && self.survivor_file.read() == Some(Survivor::Supervisor) {
            // The rest of the job is about to replace the ranks that it has left behind.
            self.supervisor.kill_commands();
            let supervisor = format!("the supervisor of {}", self.config.describe_rank());
            complain(&Failure::of_exit(&supervisor, status).message);
        }
        // The ranks exit together, so the job's launcher cannot see this failure and end the other commands,
        // which may be waiting for this one. A lone command has said itself why it exits.
        let is_alone = self.config.place.size == 1 || self.is_the_program();
        let has_failed = status.signal().is_some() || (code != 0 && !is_alone);
        if has_failed && self.task.kind != Kind::IndependentCommands && !self.survivor_file.covers_failure() {
            let command = format!("the command of {}", self.config.describe_rank());
            self.fail(Failure { is_fatal: true, ..Failure::of_exit(&command, status) });
        }
        if self.failure_code.is_some() {
            return self.stop_lingering();
        }
        self.supervisor.set_timer(Timer::MentionLeftovers, NOTICE_DELAY);
        self.supervisor.set_timer(Timer::AbandonLeftovers, self.task.grace);
        self.finish_if_alone();
    }

    fn finish_if_alone(&mut self) {
        if matches!(self.stage, Stage::Lingering(_)) && self.supervisor.command_names().is_empty() {
            self.stop_lingering();
        }
    }

    fn stop_lingering(&mut self) {
        if let Stage::Lingering(code) = self.stage {
            self.finish(code);
        }
    }

    fn finish(&mut self, code: u8) {
        self.stage = Stage::Finished(code);
        self.supervisor.cancel_timer(Timer::MentionLeftovers);
        if self.is_the_program() {
            self.supervisor.set_timer(Timer::Grace, FAREWELL_TIMEOUT);
        }
        self.is_cluster_needed = self.cluster.finish();
    }

    /// Reports the first failure, and tells the command to exit.
    fn fail(&mut self, failure: Failure) {
        if self.failure_code.is_some() {
            return;
        }
        self.failure_code = Some(failure.code);
        self.supervisor.set_timer(Timer::Grace, self.task.grace);
        self.suspended = None;
        // A program that has lost a part of its memory must not run its handlers.
        self.is_cut_short |= self.task.kind == Kind::OneProgram;
        self.mention(&failure);
        self.cluster.fail(failure.clone());
        if self.config.arrangement().is_some() && failure.code == signal_code(SIGINT) {
            // With `--hosts`, Ctrl-C reaches all commands, and the slower ones may still be handling it.
            self.supervisor.set_timer(Timer::Terminate, SIGINT_DELAY);
        } else if !self.is_cut_short {
            // A restartable job that is about to be killed would take the signal for the cancellation of all
            // its ranks, although the others can continue.
            self.signal_command(SIGTERM);
        }
        if matches!(self.stage, Stage::Waiting | Stage::Lingering(_)) {
            self.finish(failure.code);
        }
    }

    fn clean_up(mut self) -> Result<u8, CliError> {
        if self.failure_code.is_none() && self.has_command_exited() {
            self.supervisor.warn_of_leftovers(self.config.place.rank);
        }
        self.supervisor.kill_commands();
        let closed = self.cluster.close();
        children::kill_all();
        closed?;
        Ok(match (self.failure_code, self.stage) {
            (Some(code), _) | (None, Stage::Lingering(code) | Stage::Finished(code)) => code,
            (None, Stage::Waiting | Stage::Running(_)) => Exit::Failed.code(),
        })
    }
}
