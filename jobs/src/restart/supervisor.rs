//! The supervisor: runs a launcher's ranks as its agent orders, and replaces an agent that has lost the mount.
//!
//! It never accesses the mount, so it can kill the ranks and exit even if the cluster has failed.

use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, at, never, select, unbounded};
use rustix::process::{WaitOptions, wait};
use scifs::exit::Exit;
use scifs::tools::SELF_EXE;
use scifs_command::CliError;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::agent::{Note, Order};
use super::ranks::{Calls, Ranks};
use super::record::{Failure, Progress};
use super::{HELPER_COMMAND, Plan};
use crate::MOUNT_VARIABLE;
use crate::children;
use crate::error::{IoContext, JobError};
use crate::lines;
use crate::relay::{Notice, ReceivedSignal, complain, signal_code};
use crate::text::{describe_process, signal_name};

/// How long the ranks may run after a signal that ends the job.
const SIGNAL_GRACE: Duration = Duration::from_secs(10);
/// How long a launcher that is about to exit waits for the others to take note.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one attempt at killing or pausing the ranks may keep the supervisor from other events.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
const PAUSE_TIMEOUT_MAX: Duration = Duration::from_secs(16);
/// The time between such attempts, and between those at reaching the mount again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Runs one launcher's share of the job, and returns its exit code.
pub(super) fn run(plan: &Plan, notices: &Receiver<Notice>) -> Result<u8, CliError> {
    children::adopt_orphans()?;
    let mut supervisor = Supervisor {
        plan,
        calls: Calls::listen()?,
        agent: None,
        agent_pids: Vec::new(),
        run: None,
        ranks: None,
        last_output: Vec::new(),
        duty: Duty::None,
        pause_timeout: ATTEMPT_TIMEOUT,
        cancellation: None,
        loss: None,
        timers: Vec::new(),
        result: None,
    };
    supervisor.start_agent()?;
    let result = supervisor.supervise(notices);
    // The other launchers roll the files back as soon as the agent is gone.
    supervisor.kill_ranks();
    let Some(failure) = result? else { return Ok(Exit::Success.code()) };
    // It may well explain the failure.
    for (rank, text) in &supervisor.last_output {
        complain(&format!("the output of rank {rank} after its last checkpoint has ended with:\n{text}"));
    }
    complain(&failure.message);
    Ok(failure.code)
}

/// The connection to an agent, which exits when this is dropped.
struct AgentLink {
    socket: UnixStream,
    orders: Receiver<Order>,
}

impl Drop for AgentLink {
    fn drop(&mut self) {
        // This fails only if the agent has exited.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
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
enum Timer {
    RetryDuty,
    StartAgent,
    /// The node has not returned.
    GiveUp,
    EndGrace,
    Exit,
}

struct Supervisor<'a> {
    plan: &'a Plan,
    calls: Calls,
    agent: Option<AgentLink>,
    /// Includes the earlier agents that are still blocked on the mount.
    agent_pids: Vec<u32>,
    run: Option<u64>,
    ranks: Option<Ranks>,
    /// The end of what each rank of the last attempt has printed since its checkpoint.
    last_output: Vec<(u32, String)>,
    duty: Duty,
    pause_timeout: Duration,
    /// Set after a signal that ends the job.
    cancellation: Option<Failure>,
    /// The reason why the launcher is not part of the job at present.
    loss: Option<String>,
    timers: Vec<(Instant, Timer)>,
    /// Set once the job has ended, to its failure if any.
    result: Option<Option<Failure>>,
}

impl Supervisor<'_> {
    /// Handles events until the launcher must exit, and returns the failure if there is one.
    fn supervise(&mut self, notices: &Receiver<Notice>) -> Result<Option<Failure>, JobError> {
        let calls = self.calls.receiver();
        loop {
            if self.agent.is_none()
                && let Some(result) = self.result.take()
            {
                return Ok(result);
            }
            let orders = self.agent.as_ref().map_or_else(never, |agent| agent.orders.clone());
            let next = self.timers.iter().copied().min_by_key(|(due, _)| *due);
            select! {
                recv(orders) -> order => match order {
                    Ok(order) => self.on_order(order),
                    Err(_) => self.on_loss("its agent has exited".into(), false),
                },
                recv(calls) -> call => {
                    if let (Ok(call), Some(ranks)) = (call, &mut self.ranks) {
                        ranks.on_call(call);
                        self.report_ranks();
                    }
                }
                recv(notices) -> notice => match notice {
                    Ok(Notice::Signal(signal)) => self.on_signal(&signal),
                    Ok(Notice::ChildExited) => self.reap(),
                    Ok(Notice::LauncherKilled) | Err(_) => {
                        return Ok(Some(Failure::new(format!("{} was killed", self.describe()))));
                    }
                },
                recv(next.map_or_else(never, |(due, _)| at(due))) -> _ => {
                    self.timers.retain(|timer| Some(*timer) != next);
                    match next.map(|(_, timer)| timer) {
                        Some(Timer::RetryDuty) => self.do_duty(),
                        Some(Timer::StartAgent) => self.start_agent()?,
                        Some(Timer::EndGrace) => self.report_cancellation(),
                        Some(Timer::GiveUp) => return Ok(Some(self.describe_loss())),
                        Some(Timer::Exit) | None => {
                            return Ok(self.result.take().unwrap_or(self.cancellation.take()));
                        }
                    }
                }
            }
        }
    }

    fn describe(&self) -> String {
        format!("the launcher of rank {}", self.plan.rank)
    }

    fn describe_loss(&self) -> Failure {
        let cause = self.loss.as_deref().unwrap_or_default();
        Failure::new(format!("{} has left the job, which may continue without it: {cause}", self.describe()))
    }

    fn set_timer(&mut self, timer: Timer, delay: Duration) {
        if self.timers.iter().all(|(_, other)| *other != timer) {
            self.timers.push((Instant::now() + delay, timer));
        }
    }

    fn start_agent(&mut self) -> Result<(), JobError> {
        let (socket, agents_end) = UnixStream::pair().context("create", "a socket")?;
        let mut command = Command::new(SELF_EXE);
        command.arg0("scifs").arg(HELPER_COMMAND).env(MOUNT_VARIABLE, &self.plan.mountpoint);
        // It may outlive this process, and must not keep the caller's pipe open.
        command.stdin(OwnedFd::from(agents_end)).stderr(Stdio::null());
        self.agent_pids.push(command.spawn().context("start", SELF_EXE)?.id());
        let reader = socket.try_clone().context("duplicate", "a socket")?;
        let (sender, orders) = unbounded();
        thread::spawn(move || {
            for order in lines::receive(reader) {
                // The receiver is gone if the agent has been replaced.
                let _ = sender.send(order);
            }
        });
        self.agent = Some(AgentLink { socket, orders });
        let launcher = describe_process(std::os::unix::process::parent_id());
        self.tell(&Note::Start { plan: self.plan.clone(), run: self.run, launcher });
        Ok(())
    }

    fn tell(&self, note: &Note) {
        if let Some(agent) = &self.agent {
            lines::send(&agent.socket, note);
        }
    }

    fn on_order(&mut self, order: Order) {
        match order {
            Order::Joined { run } => {
                self.run = Some(run);
                self.timers.retain(|(_, timer)| *timer != Timer::GiveUp);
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
                    None => match Ranks::start(self.plan, &self.calls, run, attempt, restarts, &ranks) {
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
                self.set_timer(Timer::Exit, FAREWELL_TIMEOUT);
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
            Ok(None) => self.set_timer(Timer::RetryDuty, RETRY_DELAY),
            Err(error) => self.fail(Failure::fatal(error)),
        }
    }

    /// Returns whether all their processes are gone.
    fn kill_ranks(&mut self) -> bool {
        let are_gone = children::kill(&self.agent_pids, ATTEMPT_TIMEOUT).is_empty();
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
            children::kill(&self.agent_pids, ATTEMPT_TIMEOUT).is_empty()
        } else {
            let is_paused = ranks.pause(&self.agent_pids, self.pause_timeout)?;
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

    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            self.agent_pids.retain(|agent| *agent != pid.as_raw_pid() as u32);
            let status = ExitStatus::from_raw(status.as_raw());
            match self.ranks.as_mut().and_then(|ranks| ranks.on_exit(pid, status)) {
                // A program that exits on a signal has not finished its work, whatever its status.
                Some(Ok(())) if self.cancellation.is_some() => self.report_cancellation(),
                Some(Ok(())) => self.report_ranks(),
                Some(Err(failure)) => self.fail(failure),
                None => {}
            }
        }
    }

    fn on_loss(&mut self, cause: String, is_unmounted: bool) {
        self.duty = Duty::None;
        self.kill_ranks();
        self.agent = None;
        if self.result.is_some() {
            return;
        }
        let may_return = self.run.is_some() && (self.plan.may_remount || !is_unmounted);
        if self.loss.is_none() && may_return && self.plan.may_remount {
            let seconds = self.plan.timeout.as_secs();
            complain(&format!("{} waits up to {seconds} s for its node: {cause}", self.describe()));
        }
        self.loss.get_or_insert(cause);
        if self.cancellation.is_some() {
            self.result = Some(self.cancellation.take());
        } else if may_return {
            self.set_timer(Timer::StartAgent, RETRY_DELAY);
            self.set_timer(Timer::GiveUp, self.plan.timeout);
        } else {
            self.result = Some(Some(self.describe_loss()));
        }
    }

    fn on_signal(&mut self, signal: &ReceivedSignal) {
        if let Some(ranks) = &self.ranks {
            ranks.signal(signal);
        }
        if !matches!(signal.number, SIGHUP | SIGINT | SIGTERM) || self.cancellation.is_some() {
            return;
        }
        let message =
            format!("the job was cancelled: {} received {}", self.describe(), signal_name(signal.number));
        self.cancellation = Some(Failure { message, code: signal_code(signal.number), is_fatal: true });
        if self.ranks.is_some() {
            self.set_timer(Timer::EndGrace, SIGNAL_GRACE);
        } else if self.run.is_none() || self.loss.is_some() {
            self.set_timer(Timer::Exit, Duration::ZERO);
        } else {
            self.report_cancellation();
        }
    }

    fn report_cancellation(&mut self) {
        if let Some(failure) = self.cancellation.clone() {
            self.fail(failure);
            self.set_timer(Timer::Exit, FAREWELL_TIMEOUT);
        }
    }
}
