//! The role of the process that the user has started, once the hosts are ready. It passes on signals and output,
//! and waits for all ranks.

use std::convert::Infallible;
use std::io::{self, BufReader, IsTerminal, PipeReader, PipeWriter};
use std::net::{Shutdown, TcpListener};
use std::os::fd::AsRawFd;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{getpid, set_child_subreaper};
use scifs_command::CliError;
use scifs_control::exit::Exit;
use signal_hook::consts::{SIGALRM, SIGINT, SIGTERM, SIGUSR1, SIGUSR2};

use super::output;
use super::protocol::{Assignment, HELPER_COMMAND, offer_own_files};
use super::session::Session;
use super::tether::{Input, Tether};
use crate::cluster::LostRank;
use crate::daemon::Detach;
use crate::error::IoContext;
use crate::failure::{exit_code, pass_on_ctrl_c, signal_code};
use crate::oom::OomWatch;
use crate::supervisor::{Event, JOB_SIGNALS, ReceivedSignal, Role, Supervisor, supervise};
use crate::text::complain;
use crate::with_cluster::{self, Kind};
use crate::{lines, relay, sys};

/// How long a host may stay silent after rank 0 has ended. Its tether does not show whether it is frozen.
/// A healthy host may need some time to free its memory.
const SILENCE_AFTER_EXIT: Duration = Duration::from_secs(30);
const SILENCE_AFTER_ABORT: Duration = Duration::from_secs(5);

/// Starts the ranks, and returns the job's exit code. Each rank but 0 has one of the `tethers`. `hub` is
/// the socket on which rank 0 accepts the others.
pub(super) fn run(
    sessions: Vec<Session>,
    tethers: Vec<Tether>,
    assignments: Vec<Assignment>,
    hub: TcpListener,
    detach: Detach,
) -> Result<u8, CliError> {
    let oom = OomWatch::start();
    let kind = assignments[0].task.kind;
    let signals = sys::unless_ignored(&[&JOB_SIGNALS[..], &[SIGALRM]].concat()).map_err(CliError::Signals)?;
    let mut supervisor = Supervisor::with_signals(signals)?;
    // This keeps the processes of a killed supervisor within reach. They are reaped only at the end, because each
    // ssh has a thread that waits for it.
    set_child_subreaper(Some(getpid())).context("call", "prctl")?;
    // A program writes to a file or a pipe in blocks, in whose middle the lines of other ranks must not land.
    let shares_output = kind != Kind::OneProgram && sessions.len() > 1 && !io::stdout().is_terminal();
    let (output, stdout) = io::pipe().context("create", "a pipe")?;
    let (_, pipe) = relay::spawn_supervisor(&mut supervisor, HELPER_COMMAND, |command| {
        sys::pass_descriptor(command, hub.as_raw_fd()).arg(format!("--listener={}", hub.as_raw_fd()));
        if shares_output {
            command.stdout(stdout);
        }
        if kind != Kind::OneProgram {
            offer_own_files(command);
        }
        command
    })?;
    drop(hub);
    lines::send(&pipe, &assignments[0]);
    let first_exit = Arc::new(FirstExit::default());
    thread::spawn({
        let inputs = supervisor.inputs();
        let first_exit = Arc::clone(&first_exit);
        move || inputs.send(follow_first_rank(output, &first_exit))
    });
    let mut hosts = Vec::new();
    for ((session, assignment), tether) in sessions.into_iter().zip(assignments).skip(1).zip(tethers) {
        let rank = assignment.place.rank;
        // The hub reports the loss of a host, and only the output of rank 0 matters to a single program.
        let host = Host { rank, name: session.name().into(), is_loss_reported: kind != Kind::OneProgram };
        lines::send(&tether.input, &assignment);
        hosts.push(tether.input.clone());
        let inputs = supervisor.inputs();
        let first_exit = Arc::clone(&first_exit);
        thread::spawn(move || {
            let login = session.into_connection();
            let ending = follow(&host, tether, &first_exit);
            drop(login);
            inputs.send(ending);
        });
    }
    let mut launcher = Launcher {
        supervisor,
        kind,
        pipe,
        hosts,
        first_exit,
        has_seen_ctrl_c: false,
        endings: Vec::new(),
        is_cut_short: false,
    };
    supervise(&mut launcher);
    drop(oom);
    let Some(status) = launcher.first_exit.status() else { return Ok(Exit::Internal.code()) };
    let code = launcher.exit_code(with_cluster::conclude(status, 0, detach)?);
    if launcher.has_seen_ctrl_c { pass_on_ctrl_c(code) } else { Ok(code) }
}

/// The status of the supervisor of rank 0 and the time of its exit, once it has exited.
#[derive(Default)]
struct FirstExit(OnceLock<(ExitStatus, Instant)>);

impl FirstExit {
    fn status(&self) -> Option<ExitStatus> {
        self.0.get().map(|(status, _)| *status)
    }

    /// Returns the limit that a rank's silence has exceeded, if any.
    fn exceeded_limit(&self, silence: Duration) -> Option<Duration> {
        let (status, time) = self.0.get()?;
        let is_aborted =
            [Exit::Failed.code(), signal_code(SIGINT), signal_code(SIGTERM)].contains(&exit_code(*status));
        let limit = if is_aborted { SILENCE_AFTER_ABORT } else { SILENCE_AFTER_EXIT };
        (silence.min(time.elapsed()) >= limit).then_some(limit)
    }
}

/// How a rank's output has ended. The code of rank 0 is in [`FirstExit`] instead.
struct Ending {
    rank: u32,
    code: Option<u8>,
    has_lost_output: bool,
}

fn follow_first_rank(output: PipeReader, first_exit: &FirstExit) -> Ending {
    let result =
        output::forward(&mut BufReader::new(output), |silence| first_exit.exceeded_limit(silence).is_some());
    Ending { rank: 0, code: None, has_lost_output: report_loss("rank 0", &result) }
}

struct Host {
    rank: u32,
    name: String,
    is_loss_reported: bool,
}

/// Copies a host's standard output until its helper exits.
fn follow(host: &Host, mut tether: Tether, first_exit: &FirstExit) -> Ending {
    let is_hopeless = |silence| {
        first_exit.exceeded_limit(silence).is_some_and(|limit| tether.diagnostics.is_silent_for(limit))
    };
    let result = output::forward(&mut tether.output, is_hopeless);
    let has_lost_output = report_loss(&host.name, &result);
    // After an error, the tether passes this on, so that the command gets SIGPIPE. It may be waiting for room before
    // it notices.
    let _ = tether.output.get_ref().shutdown(Shutdown::Read);
    let _ = io::copy(&mut tether.output, &mut io::sink());
    let code = loop {
        match tether.exit.recv_timeout(Duration::from_secs(1)) {
            Err(error) if error.is_timeout() && !is_hopeless(Duration::MAX) => {}
            received => break received.ok(),
        }
    };
    if code.is_none() && host.is_loss_reported {
        complain(&format!("lost the connection to {}", host.name));
    }
    Ending { rank: host.rank, code: code.or(Some(Exit::Failed.code())), has_lost_output }
}

/// Returns whether output is missing that its reader has wanted.
fn report_loss(source: &str, result: &io::Result<()>) -> bool {
    match result {
        Err(error) if !matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::TimedOut) => {
            complain(&format!("cannot write the output of {source}: {error}"));
            true
        }
        _ => false,
    }
}

struct Launcher {
    supervisor: Supervisor<Ending, Infallible>,
    kind: Kind,
    /// The input of the supervisor of rank 0.
    pipe: PipeWriter,
    /// The inputs of the other hosts' helpers.
    hosts: Vec<Input>,
    first_exit: Arc<FirstExit>,
    has_seen_ctrl_c: bool,
    endings: Vec<Ending>,
    /// The launcher no longer waits for the other hosts.
    is_cut_short: bool,
}

impl Role for Launcher {
    type Input = Ending;
    type Timer = Infallible;

    fn supervisor(&mut self) -> &mut Supervisor<Ending, Infallible> {
        &mut self.supervisor
    }

    fn handle(&mut self, event: Event<Ending, Infallible>) {
        match event {
            Event::Signal(signal) => self.on_signal(signal),
            Event::Exited { status, .. } => {
                self.first_exit.0.get_or_init(|| (status, Instant::now()));
                // Its processes must be killed at once.
                self.is_cut_short = status.signal().is_some();
            }
            Event::Input(ending) => {
                // This has no effect after the end of the job.
                if ending.rank > 0 {
                    lines::send(&self.pipe, &LostRank(ending.rank));
                }
                self.endings.push(ending);
            }
            Event::LauncherKilled => {}
        }
    }

    fn is_finished(&self) -> bool {
        self.is_cut_short
            || (self.first_exit.status().is_some() && self.endings.len() == 1 + self.hosts.len())
    }
}

impl Launcher {
    fn on_signal(&mut self, signal: ReceivedSignal) {
        self.has_seen_ctrl_c |= signal.is_from_terminal && signal.number == SIGINT;
        if self.first_exit.status().is_some() {
            self.is_cut_short = !matches!(signal.number, SIGUSR1 | SIGUSR2);
            return;
        }
        lines::send(&self.pipe, &signal);
        // SIGTERM cancels the job, of which rank 0 tells the others itself.
        if self.kind != Kind::OneProgram && signal.number != SIGTERM {
            for host in &self.hosts {
                lines::send(host, &signal);
            }
        }
    }

    /// Returns the job's exit code, given that of rank 0.
    fn exit_code(&self, first: u8) -> u8 {
        let failed = Exit::Failed.code();
        let mut codes = [first].into_iter().chain(self.endings.iter().filter_map(|ending| ending.code));
        let code = match self.kind {
            Kind::OneProgram => first,
            // A rank that has lost its node does not know how the job has ended.
            Kind::Restartable => codes.find(|code| *code != failed).unwrap_or(failed),
            Kind::Commands | Kind::IndependentCommands => codes.find(|code| *code != 0).unwrap_or(0),
        };
        let is_output_complete =
            !self.is_cut_short && !self.endings.iter().any(|ending| ending.has_lost_output);
        if code == 0 && !is_output_complete { failed } else { code }
    }
}
