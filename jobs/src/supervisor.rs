//! The supervision loop, which every process that runs others uses.
//!
//! The [`Supervisor`] catches signals, keeps timers, and starts, reaps and kills children. A [`Role`] decides
//! what these events mean for its kind of job. It must never access a mount, so that it can still kill its
//! commands and exit after the cluster has failed.

use std::io::{self, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use rustix::process::{
    Pid, Signal, WaitOptions, getpid, getppid, kill_process, kill_process_group, set_child_subreaper, wait,
    waitpid,
};
use scifs_command::CliError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use signal_hook::iterator::{Signals, SignalsInfo};

use crate::children::{self, Paused, Suspended};
use crate::text::complain;
use crate::{lines, sys};

/// The signals that users and batch systems send to a job.
pub(crate) const JOB_SIGNALS: [i32; 6] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];
/// How long to wait for processes after SIGKILL. One that is blocked on a mount may exit only after its node.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_millis(500);

/// What a supervising process does about events.
pub(crate) trait Role {
    /// The messages from the role's other threads.
    type Input: Send + 'static;
    /// The names of the role's timers.
    type Timer: Copy + Eq;

    fn supervisor(&mut self) -> &mut Supervisor<Self::Input, Self::Timer>;
    fn handle(&mut self, event: Event<Self::Input, Self::Timer>);
    fn is_finished(&self) -> bool;
}

/// Passes events to a role until it has finished.
pub(crate) fn supervise(role: &mut impl Role) {
    while !role.is_finished() {
        let event = role.supervisor().next_event();
        role.handle(event);
    }
}

/// Performs an action on another thread whenever this very process gets SIGTERM.
pub(crate) fn on_sigterm(action: impl Fn() + Send + 'static) -> Result<(), CliError> {
    let mut signals = Signals::new([SIGTERM]).map_err(CliError::Signals)?;
    thread::spawn(move || {
        for _ in signals.forever() {
            action();
        }
    });
    Ok(())
}

#[derive(Debug)]
pub(crate) enum Event<Input, Timer> {
    Signal(ReceivedSignal),
    /// A command, a helper or an adopted orphan has exited, and has been reaped.
    Exited {
        pid: u32,
        status: ExitStatus,
    },
    /// The pipe of [`Supervisor::behind`] has ended.
    LauncherKilled,
    Input(Input),
    Timer(Timer),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReceivedSignal {
    pub(crate) number: i32,
    /// The terminal has sent it to the whole process group, which may include a command.
    pub(crate) is_from_terminal: bool,
    pub(crate) is_from_parent: bool,
}

impl ReceivedSignal {
    /// Takes a signal in the command of another rank than 0 of `--hosts`, and returns whether it means that the host
    /// is shutting down. The job's own signals come from the rank's supervisor, which then learns of this one.
    pub(crate) fn pass_on_shutdown(self) -> bool {
        let is_shutdown = matches!(self.number, SIGHUP | SIGTERM) && !self.is_from_parent;
        if is_shutdown
            && self.number == SIGTERM
            && let Some(supervisor) = getppid()
        {
            // This process dies with its parent, so that exists.
            let _ = kill_process(supervisor, Signal::TERM);
        }
        is_shutdown
    }
}

/// A line from a launcher.
#[derive(Deserialize)]
#[serde(untagged)]
enum Relayed<Message> {
    Signal(ReceivedSignal),
    Other(Message),
}

/// What other threads tell the loop.
#[derive(Debug)]
enum Notice<Input> {
    Signal(ReceivedSignal),
    ChildExited,
    LauncherKilled,
    Input(Input),
}

/// Lets other threads send inputs to a role.
#[derive(Debug)]
pub(crate) struct Inputs<Input>(Sender<Notice<Input>>);

impl<Input> Inputs<Input> {
    pub(crate) fn send(&self, input: Input) {
        self.notify(Notice::Input(input));
    }

    fn notify(&self, notice: Notice<Input>) {
        // The receiver is gone only if the process is about to exit.
        let _ = self.0.send(notice);
    }
}

/// The children, signals and timers of this process. It must stay on the main thread, because commands are
/// killed when the thread that has started them exits.
#[derive(Debug)]
pub(crate) struct Supervisor<Input, Timer> {
    sender: Sender<Notice<Input>>,
    notices: Receiver<Notice<Input>>,
    timers: Vec<(Instant, Timer)>,
    /// The children that run the user's program. They have not been reaped, so their PIDs are valid.
    commands: Vec<Pid>,
    /// The children that serve the job, such as a node. They are neither paused nor killed with the commands.
    helpers: Vec<u32>,
    /// The exits that the role has yet to learn of, from the last to the next.
    exits: Vec<(u32, ExitStatus)>,
    adopts_orphans: bool,
}

/// Waiting for events.
impl<Input: Send + 'static, Timer: Copy + Eq> Supervisor<Input, Timer> {
    /// Creates a supervisor that reports the [`JOB_SIGNALS`] of this process.
    pub(crate) fn new() -> Result<Self, CliError> {
        Self::with_signals(sys::unless_ignored(&JOB_SIGNALS).map_err(CliError::Signals)?)
    }

    pub(crate) fn with_signals(signals: Vec<i32>) -> Result<Self, CliError> {
        Self::catch(signals, true)
    }

    /// Creates a supervisor that reports the signals which a launcher [relays](crate::relay) through a pipe.
    pub(crate) fn behind(launcher: impl Read + Send + 'static) -> Result<Self, CliError> {
        Self::behind_with(launcher, |()| None)
    }

    /// Works like [`Self::behind`] for a launcher that also sends other messages, which `wrap` turns into inputs.
    pub(crate) fn behind_with<Message: DeserializeOwned + 'static>(
        launcher: impl Read + Send + 'static,
        wrap: fn(Message) -> Option<Input>,
    ) -> Result<Self, CliError> {
        // Batch systems signal every process of a job, but only the signals of the launcher count.
        let supervisor = Self::catch(sys::unless_ignored(&JOB_SIGNALS).map_err(CliError::Signals)?, false)?;
        let inputs = supervisor.inputs();
        thread::spawn(move || {
            for relayed in lines::receive(launcher) {
                match relayed {
                    Relayed::Signal(signal) => inputs.notify(Notice::Signal(signal)),
                    Relayed::Other(message) => {
                        if let Some(input) = wrap(message) {
                            inputs.send(input);
                        }
                    }
                }
            }
            inputs.notify(Notice::LauncherKilled);
        });
        Ok(supervisor)
    }

    fn catch(mut signals: Vec<i32>, reports_them: bool) -> Result<Self, CliError> {
        signals.push(SIGCHLD);
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(signals).map_err(CliError::Signals)?;
        let (sender, notices) = unbounded();
        let inputs = Inputs(sender.clone());
        thread::spawn(move || {
            for info in signals.forever() {
                let number = info.si_signo;
                if number == SIGCHLD {
                    inputs.notify(Notice::ChildExited);
                } else if reports_them {
                    let is_from_terminal = info.si_code == libc::SI_KERNEL && number != SIGHUP;
                    let is_from_parent = sys::is_from_parent(&info);
                    inputs.notify(Notice::Signal(ReceivedSignal {
                        number,
                        is_from_terminal,
                        is_from_parent,
                    }));
                }
            }
        });
        Ok(Self {
            sender,
            notices,
            timers: Vec::new(),
            commands: Vec::new(),
            helpers: Vec::new(),
            exits: Vec::new(),
            adopts_orphans: false,
        })
    }

    /// Starts a timer, unless it is already running.
    pub(crate) fn set_timer(&mut self, timer: Timer, delay: Duration) {
        if self.timers.iter().all(|(_, other)| *other != timer) {
            self.timers.push((Instant::now() + delay, timer));
        }
    }

    pub(crate) fn cancel_timer(&mut self, timer: Timer) {
        self.timers.retain(|(_, other)| *other != timer);
    }

    fn next_event(&mut self) -> Event<Input, Timer> {
        loop {
            if let Some((pid, status)) = self.exits.pop() {
                return Event::Exited { pid, status };
            }
            let notice = match self.timers.iter().copied().min_by_key(|(due, _)| *due) {
                Some((due, timer)) if due <= Instant::now() => {
                    self.cancel_timer(timer);
                    return Event::Timer(timer);
                }
                Some((due, _)) => self.notices.recv_deadline(due).ok(),
                None => self.notices.recv().ok(),
            };
            match notice {
                Some(Notice::Signal(signal)) => return Event::Signal(signal),
                Some(Notice::ChildExited) => self.reap(),
                Some(Notice::LauncherKilled) => return Event::LauncherKilled,
                Some(Notice::Input(input)) => return Event::Input(input),
                None => {}
            }
        }
    }
}

/// Managing children and threads.
impl<Input, Timer> Supervisor<Input, Timer> {
    pub(crate) fn inputs(&self) -> Inputs<Input> {
        Inputs(self.sender.clone())
    }

    /// Makes this process the parent of every descendant whose own parent exits. The supervisor then reaps
    /// all children, so no other thread may wait for one.
    pub(crate) fn adopt_orphans(&mut self) -> Result<(), CliError> {
        self.adopts_orphans = true;
        set_child_subreaper(Some(getpid())).map_err(|errno| CliError::Signals(errno.into()))
    }

    /// Starts a command, which is killed if this process dies. The caller must not wait for it.
    pub(crate) fn spawn_command(&mut self, command: &mut Command) -> io::Result<Child> {
        let child = sys::tie_to_parent(command).spawn()?;
        self.commands.push(Pid::from_child(&child));
        Ok(child)
    }

    /// Starts a helper. The caller must not wait for it.
    pub(crate) fn spawn_helper(&mut self, command: &mut Command) -> io::Result<Child> {
        let child = command.spawn()?;
        self.helpers.push(child.id());
        Ok(child)
    }

    /// Signals a command, unless it has exited.
    pub(crate) fn signal(&self, command: u32, number: i32) {
        self.signal_with(kill_process, command, number);
    }

    /// Signals the process group that a command leads, unless the command has exited.
    pub(crate) fn signal_group(&self, command: u32, number: i32) {
        self.signal_with(kill_process_group, command, number);
    }

    fn signal_with(&self, kill: fn(Pid, Signal) -> rustix::io::Result<()>, command: u32, number: i32) {
        if let Some(pid) = Pid::from_raw(command as i32)
            && self.commands.contains(&pid)
            && let Some(signal) = Signal::from_named_raw(number)
        {
            // A child that has not been reaped always exists.
            let _ = kill(pid, signal);
        }
    }

    /// Stops all descendants except the helpers. Returns `None`, and lets them continue, after the timeout.
    pub(crate) fn pause_commands(&self, timeout: Duration) -> io::Result<Option<Paused>> {
        debug_assert!(self.adopts_orphans, "a daemon would escape");
        children::pause(&self.helpers, timeout)
    }

    /// Stops the descendants that Ctrl-Z does not reach, except the helpers.
    pub(crate) fn suspend_commands(&self, shells_group: i32) -> Suspended {
        children::suspend(&self.helpers, shells_group)
    }

    /// Returns the names of the children that are not helpers. There are none only if they have no descendants
    /// either, because a child is listed until this thread reaps it.
    pub(crate) fn command_names(&self) -> Vec<String> {
        debug_assert!(self.adopts_orphans, "a daemon would escape");
        children::names(&self.helpers)
    }

    /// Says that the descendants of a rank's command, if there are any, are about to be killed.
    pub(crate) fn warn_of_leftovers(&self, rank: u32) {
        let names = self.command_names().join(", ");
        if !names.is_empty() {
            complain(&format!(
                "warning: killing what rank {rank} has left running ({names}), whose output may be incomplete; \
                 to wait longer, raise --grace"
            ));
        }
    }

    /// Kills all descendants except the helpers, without reporting their exits. Returns whether all are gone.
    pub(crate) fn kill_commands(&mut self) -> bool {
        debug_assert!(self.adopts_orphans, "a daemon would escape");
        self.commands.clear();
        children::kill(&self.helpers, KILL_TIMEOUT).is_empty()
    }

    fn reap(&mut self) {
        let mut known = self.commands.clone();
        known.extend(self.helpers.iter().filter_map(|pid| Pid::from_raw(*pid as i32)));
        let mut reaped = Vec::new();
        if self.adopts_orphans {
            while let Ok(Some(exit)) = wait(WaitOptions::NOHANG) {
                reaped.push(exit);
            }
        } else {
            for pid in &known {
                reaped.extend(waitpid(Some(*pid), WaitOptions::NOHANG).unwrap_or_default());
            }
        }
        for (pid, status) in reaped.into_iter().rev() {
            let number = pid.as_raw_pid() as u32;
            self.commands.retain(|command| *command != pid);
            self.helpers.retain(|helper| *helper != number);
            self.exits.push((number, ExitStatus::from_raw(status.as_raw())));
        }
        // A process that was killed is reported first, because the others may have exited as a result.
        self.exits.sort_by_key(|(_, status)| status.signal().is_some());
    }
}
