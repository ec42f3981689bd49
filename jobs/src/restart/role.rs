//! The role of a restartable job's supervisor: runs a launcher's ranks as its agent orders, and replaces an
//! agent that has lost the mount.

use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use scifs_command::CliError;
use scifs_control::exit::Exit;
use scifs_control::tools::SELF_EXE;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::agent::{Note, Order};
use super::ranks::{Call, Calls, Ranks};
use super::record::Progress;
use super::{HELPER_COMMAND, Plan};
use crate::MOUNT_VARIABLE;
use crate::error::{IoContext, JobError};
use crate::failure::Failure;
use crate::lines::Link;
use crate::supervisor::{Event, ReceivedSignal, Role, Supervisor, supervise};
use crate::text::{complain, describe_process};

/// How long the ranks may run after a signal that ends the job.
const SIGNAL_GRACE: Duration = Duration::from_secs(10);
/// How long a launcher that is about to exit waits for the others to take note.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the first attempt at pausing the ranks may keep the supervisor from other events.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
const PAUSE_TIMEOUT_MAX: Duration = Duration::from_secs(16);
/// The time between such attempts, and between those at reaching the mount again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Runs one launcher's share of the job, and returns its exit code.
pub(super) fn run(plan: &Plan, mut supervisor: Supervisor<Input, Timer>) -> Result<u8, CliError> {
    supervisor.adopt_orphans()?;
    let inputs = supervisor.inputs();
    let mut role = Restarter {
        supervisor,
        plan,
        calls: Calls::listen(move |call| inputs.send(Input::Call(call)))?,
        agent: None,
        agents_started: 0,
        run: None,
        ranks: None,
        last_output: Vec::new(),
        duty: Duty::None,
        pause_timeout: ATTEMPT_TIMEOUT,
        lingering_since: None,
        cancellation: None,
        loss: None,
        result: None,
    };
    role.start_agent()?;
    supervise(&mut role);
    let Some(failure) = role.result.flatten() else { return Ok(Exit::Success.code()) };
    // It may well explain the failure.
    for (rank, text) in &role.last_output {
        complain(&format!("the output of rank {rank} after its last checkpoint has ended with:\n{text}"));
    }
    complain(&failure.message);
    Ok(failure.code)
}

pub(super) enum Input {
    /// An order from the agent with this number, or `None` after its exit.
    Agent(u64, Option<Order>),
    Call(Call),
}

/// The order that the supervisor is carrying out, with its step.
#[derive(Clone, Copy)]
enum Duty {
    None,
    Stop(u64),
    Run(u64),
    Pause { step: u64, is_final: bool },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timer {
    RetryDuty,
    StartAgent,
    /// The node has not returned.
    GiveUp,
    EndGrace,
    Exit,
}

struct Restarter<'a> {
    supervisor: Supervisor<Input, Timer>,
    plan: &'a Plan,
    calls: Calls,
    agent: Option<Link>,
    /// The number of the latest agent. Earlier ones may still be blocked on the mount.
    agents_started: u64,
    run: Option<u64>,
    ranks: Option<Ranks>,
    /// The end of what each rank of the last attempt has printed since its checkpoint.
    last_output: Vec<(u32, String)>,
    duty: Duty,
    pause_timeout: Duration,
    /// When all commands had succeeded, if they have.
    lingering_since: Option<Instant>,
    /// Set after a signal that ends the job.
    cancellation: Option<Failure>,
    /// The reason why the launcher is not part of the job at present.
    loss: Option<String>,
    /// Set once the job has ended, to its failure if any.
    result: Option<Option<Failure>>,
}

impl Role for Restarter<'_> {
    type Input = Input;
    type Timer = Timer;

    fn supervisor(&mut self) -> &mut Supervisor<Input, Timer> {
        &mut self.supervisor
    }

    fn handle(&mut self, event: Event<Input, Timer>) {
        match event {
            Event::Input(Input::Agent(number, _))
                if number != self.agents_started || self.agent.is_none() => {}
            Event::Input(Input::Agent(_, Some(order))) => self.on_order(order),
            Event::Input(Input::Agent(_, None)) => self.on_loss("its agent has exited".into(), false),
            Event::Input(Input::Call(call)) => {
                if let Some(ranks) = &mut self.ranks {
                    ranks.on_call(call);
                    self.report_ranks();
                }
            }
            Event::Signal(signal) => self.on_signal(signal),
            Event::Exited { pid, status } => self.on_exit(pid, status),
            Event::LauncherKilled => {
                self.leave(Some(Failure::new(format!("{} was killed", self.describe()))))
            }
            Event::Timer(Timer::RetryDuty) => self.do_duty(),
            Event::Timer(Timer::StartAgent) => {
                if let Err(error) = self.start_agent() {
                    self.leave(Some(Failure::fatal(error)));
                }
            }
            Event::Timer(Timer::EndGrace) => self.report_cancellation(),
            Event::Timer(Timer::GiveUp) => self.leave(Some(self.describe_loss())),
            Event::Timer(Timer::Exit) => self.leave(self.result.clone().unwrap_or(self.cancellation.clone())),
        }
    }

    fn is_finished(&self) -> bool {
        self.agent.is_none() && self.result.is_some()
    }
}

impl Restarter<'_> {
    /// Ends this launcher without waiting for the others.
    fn leave(&mut self, failure: Option<Failure>) {
        self.dismiss_agent();
        self.result = Some(failure);
    }

    fn dismiss_agent(&mut self) {
        self.duty = Duty::None;
        // The other launchers roll the files back as soon as the agent is gone.
        self.kill_ranks();
        self.agent = None;
    }

    fn describe(&self) -> String {
        format!("the launcher of rank {}", self.plan.place.rank)
    }

    fn describe_loss(&self) -> Failure {
        let cause = self.loss.as_deref().unwrap_or_default();
        Failure::new(format!("{} has left the job, which may continue without it: {cause}", self.describe()))
    }

    fn start_agent(&mut self) -> Result<(), JobError> {
        self.agents_started += 1;
        let number = self.agents_started;
        let inputs = self.supervisor.inputs();
        let (link, agents_end) = Link::open(move |order| inputs.send(Input::Agent(number, order)))
            .context("create", "a socket")?;
        let mut command = Command::new(SELF_EXE);
        command.arg0("scifs").arg(HELPER_COMMAND).env(MOUNT_VARIABLE, &self.plan.mountpoint);
        // It may outlive this process, and must not keep the caller's pipe open.
        command.stdin(OwnedFd::from(agents_end)).stderr(Stdio::null());
        self.supervisor.spawn_helper(&mut command).context("start", SELF_EXE)?;
        self.agent = Some(link);
        let launcher = describe_process(std::os::unix::process::parent_id());
        self.tell(&Note::Start { plan: self.plan.clone(), run: self.run, launcher });
        Ok(())
    }

    fn tell(&self, note: &Note) {
        if let Some(agent) = &self.agent {
            agent.send(note);
        }
    }

    fn on_order(&mut self, order: Order) {
        match order {
            Order::Joined { run } => {
                self.run = Some(run);
                self.supervisor.cancel_timer(Timer::GiveUp);
                if self.loss.take().is_some() {
                    complain(&format!("{} has rejoined the job", self.describe()));
                }
            }
            Order::Stop { step } => {
                self.duty = Duty::Stop(step);
                self.do_duty();
            }
            Order::Run { step, run, attempt, restarts, ranks } => {
                self.duty = Duty::Run(step);
                match &mut self.ranks {
                    Some(running) => {
                        if let Err(error) = running.resume() {
                            self.fail(Failure::fatal(error));
                        }
                    }
                    None if self.cancellation.is_some() => {}
                    None => match Ranks::start(
                        &mut self.supervisor,
                        self.plan,
                        &self.calls,
                        run,
                        attempt,
                        restarts,
                        &ranks,
                    ) {
                        Ok(started) => self.ranks = Some(started),
                        Err(failure) => self.fail(failure),
                    },
                }
                self.report_ranks();
            }
            Order::Pause { step, is_final } => {
                self.duty = Duty::Pause { step, is_final };
                self.do_duty();
            }
            Order::Confirm { .. } if self.ranks.as_ref().is_some_and(Ranks::has_escaped) => {
                self.fail(Failure::new("a process of the job received SIGCONT during a checkpoint".into()));
            }
            Order::Confirm { step } => self.tell(&Note::Progress(Progress { step, ..Progress::default() })),
            Order::Warn(text) => complain(&text),
            Order::Lost { cause, is_unmounted } => self.on_loss(cause, is_unmounted),
            Order::End(failure) => {
                self.result = Some(failure);
                self.supervisor.set_timer(Timer::Exit, FAREWELL_TIMEOUT);
            }
        }
    }

    /// Makes an attempt at stopping or pausing the ranks.
    fn do_duty(&mut self) {
        let done = match self.duty {
            Duty::None | Duty::Run(_) => return,
            Duty::Stop(step) => {
                if self.cancellation.is_some() {
                    self.report_cancellation();
                }
                Ok(self.kill_ranks().then_some(step))
            }
            Duty::Pause { step, is_final } => self.pause_ranks(is_final).map(|done| done.then_some(step)),
        };
        match done {
            Ok(Some(step)) => {
                self.duty = Duty::None;
                self.tell(&Note::Progress(Progress { step, ..Progress::default() }));
            }
            Ok(None) => self.supervisor.set_timer(Timer::RetryDuty, RETRY_DELAY),
            Err(error) => self.fail(Failure::fatal(error)),
        }
    }

    /// Returns whether all their processes are gone.
    fn kill_ranks(&mut self) -> bool {
        self.lingering_since = None;
        let are_gone = self.supervisor.kill_commands();
        // Dropping them earlier would let paused processes continue.
        if let Some(ranks) = self.ranks.take() {
            self.last_output = ranks.last_output();
        }
        are_gone
    }

    /// Returns whether no process of the ranks can run any more, and then hands their output to the agent.
    fn pause_ranks(&mut self, is_final: bool) -> Result<bool, JobError> {
        let Some(ranks) = &mut self.ranks else { return Ok(true) };
        let is_quiet = if is_final {
            // A process that a command has left behind may still be writing the results.
            let lingered = self.lingering_since.get_or_insert_with(Instant::now).elapsed();
            if lingered < self.plan.grace && !self.supervisor.command_names().is_empty() {
                return Ok(false);
            }
            self.supervisor.warn_of_leftovers(self.plan.place.rank);
            self.supervisor.kill_commands()
        } else {
            let is_paused = ranks.pause(&self.supervisor, self.pause_timeout)?;
            // A process stops only after its system call, which may be a long write.
            self.pause_timeout =
                if is_paused { ATTEMPT_TIMEOUT } else { PAUSE_TIMEOUT_MAX.min(2 * self.pause_timeout) };
            is_paused
        };
        if is_quiet {
            for (rank, path) in ranks.collect_output()? {
                self.tell(&Note::Output { rank, path });
            }
        }
        Ok(is_quiet)
    }

    fn report_ranks(&self) {
        if let (Duty::Run(step), Some(ranks)) = (self.duty, &self.ranks) {
            self.tell(&Note::Progress(ranks.progress(step)));
        }
    }

    fn fail(&self, failure: Failure) {
        self.tell(&Note::Failed(self.cancellation.clone().unwrap_or(failure)));
    }

    fn on_exit(&mut self, pid: u32, status: ExitStatus) {
        match self.ranks.as_mut().and_then(|ranks| ranks.on_exit(pid, status)) {
            // A program that exits on a signal has not finished its work, whatever its status.
            Some(Ok(())) if self.cancellation.is_some() => self.report_cancellation(),
            Some(Ok(())) => self.report_ranks(),
            Some(Err(failure)) => self.fail(failure),
            None => {}
        }
    }

    fn on_loss(&mut self, cause: String, is_unmounted: bool) {
        self.dismiss_agent();
        if self.result.is_some() {
            return;
        }
        let may_return = self.run.is_some() && (self.plan.may_remount || !is_unmounted);
        if self.loss.is_none() && may_return && self.plan.may_remount {
            let seconds = self.plan.place.timeout.as_secs();
            complain(&format!("{} waits up to {seconds} s for its node: {cause}", self.describe()));
        }
        self.loss.get_or_insert(cause);
        if self.cancellation.is_some() {
            self.result = Some(self.cancellation.take());
        } else if may_return {
            self.supervisor.set_timer(Timer::StartAgent, RETRY_DELAY);
            self.supervisor.set_timer(Timer::GiveUp, self.plan.place.timeout);
        } else {
            self.result = Some(Some(self.describe_loss()));
        }
    }

    fn on_signal(&mut self, mut signal: ReceivedSignal) {
        // The supervisor then ends this rank like one that is lost, and the others carry on.
        if self.plan.is_on_hosts && self.plan.place.rank > 0 && signal.pass_on_shutdown() {
            return;
        }
        // On another host, Ctrl-C looks like any other SIGINT.
        signal.is_from_terminal |= self.plan.is_on_hosts && signal.number == SIGINT;
        if let Some(ranks) = &self.ranks {
            ranks.signal(&self.supervisor, signal);
        }
        if !matches!(signal.number, SIGHUP | SIGINT | SIGTERM) || self.cancellation.is_some() {
            return;
        }
        self.cancellation = Some(Failure::cancelled(&self.describe(), signal.number));
        if self.ranks.is_some() {
            self.supervisor.set_timer(Timer::EndGrace, SIGNAL_GRACE);
        } else if self.run.is_none() || self.loss.is_some() {
            self.supervisor.set_timer(Timer::Exit, Duration::ZERO);
        } else {
            self.report_cancellation();
        }
    }

    fn report_cancellation(&mut self) {
        if let Some(failure) = self.cancellation.clone() {
            self.fail(failure);
            self.supervisor.set_timer(Timer::Exit, FAREWELL_TIMEOUT);
        }
    }
}
