//! The processes of the ranks that one launcher runs in one attempt, and their calls for checkpoints.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustix::net::sockopt::socket_peercred;
use rustix::process::geteuid;

use super::Plan;
use super::output::HeldOutput;
use super::record::Progress;
use crate::children::Paused;
use crate::error::{IoContext, JobError};
use crate::failure::Failure;
use crate::supervisor::{ReceivedSignal, Supervisor};
use crate::text::describe_process;
use crate::{MOUNT_VARIABLE, rank, sys};

pub(crate) const STATE_VARIABLE: &str = "SCIFS_STATE";
/// A number that differs between all starts of the ranks in one state directory.
pub(crate) const ATTEMPT_VARIABLE: &str = "SCIFS_ATTEMPT";
const RESTARTS_VARIABLE: &str = "SCIFS_RESTARTS";
const TICKET_BYTES_MAX: u64 = 64;

/// A call of `scifs_checkpoint`.
pub(super) struct Call {
    ticket: String,
    stream: UnixStream,
}

/// The socket that [`scifs_client::JOB_VARIABLE`] describes.
pub(super) struct Calls {
    name: String,
}

impl Calls {
    pub(super) fn listen(deliver: impl Fn(Call) + Send + Sync + 'static) -> Result<Self, JobError> {
        let name = format!("scifs-run-{:016x}", crate::random_id()?);
        let listener =
            SocketAddr::from_abstract_name(&name).and_then(|address| UnixListener::bind_addr(&address));
        let listener = listener.context("listen on", &name)?;
        let deliver = Arc::new(deliver);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // Every user of the machine can connect to an abstract socket.
                if !socket_peercred(&stream).is_ok_and(|peer| peer.uid == geteuid() || geteuid().is_root()) {
                    continue;
                }
                let deliver = Arc::clone(&deliver);
                // The caller may be paused before it has sent its ticket.
                thread::spawn(move || {
                    let mut ticket = String::new();
                    if BufReader::new((&stream).take(TICKET_BYTES_MAX)).read_line(&mut ticket).is_ok() {
                        deliver(Call { ticket: ticket.trim_end().into(), stream });
                    }
                });
            }
        });
        Ok(Self { name })
    }
}

struct Rank {
    number: u32,
    /// A random string, so that neither another user nor a process of an earlier attempt can call.
    ticket: String,
    /// Set until the command has exited.
    pid: Option<u32>,
    has_succeeded: bool,
    /// A checkpoint answers one call of each rank.
    calls: VecDeque<UnixStream>,
    /// The first call had arrived when the rank was paused.
    is_call_served: bool,
    output: Option<HeldOutput>,
}

pub(super) struct Ranks {
    ranks: Vec<Rank>,
    paused: Option<Paused>,
}

impl Ranks {
    pub(super) fn start<I, T>(
        supervisor: &mut Supervisor<I, T>,
        plan: &Plan,
        calls: &Calls,
        run: u64,
        attempt: u64,
        restarts: u32,
        numbers: &[u32],
    ) -> Result<Self, Failure> {
        // The user's name for the job need not be unique. The attempt is part of this one, because the
        // processes of an earlier attempt may still exist on a node that was cut off.
        let job = format!("run-{run:016x}.{attempt}");
        let mut ranks = Vec::new();
        for &number in numbers {
            let ticket = format!("{:016x}", crate::random_id().map_err(Failure::fatal)?);
            let mut command = Command::new(&plan.command[0]);
            sys::in_background(&mut command)
                .args(&plan.command[1..])
                .env(STATE_VARIABLE, &plan.state)
                .env(MOUNT_VARIABLE, &plan.mountpoint)
                .env(ATTEMPT_VARIABLE, attempt.to_string())
                .env(RESTARTS_VARIABLE, restarts.to_string())
                .env(scifs_client::JOB_VARIABLE, format!("{}:{ticket}", calls.name));
            rank::export(&mut command, &job, number, plan.place.size);
            for variable in rank::inherited_variables() {
                command.env(variable, number.to_string());
            }
            // A process in the background is stopped if it reads from the terminal.
            if number != plan.place.rank || io::stdin().is_terminal() {
                command.stdin(Stdio::null());
            }
            let mut output = None;
            if plan.policy.hold_output {
                let (held, pipe) = HeldOutput::new().context("create", "a pipe").map_err(Failure::fatal)?;
                command.stdout(pipe);
                output = Some(held);
            }
            let child = supervisor
                .spawn_command(&mut command)
                .map_err(|error| Failure::cannot_run(&format!("rank {number}"), &plan.command[0], &error))?;
            let pid = Some(child.id());
            let calls = VecDeque::new();
            ranks.push(Rank {
                number,
                ticket,
                pid,
                has_succeeded: false,
                calls,
                is_call_served: false,
                output,
            });
        }
        Ok(Self { ranks, paused: None })
    }

    pub(super) fn progress(&self, step: u64) -> Progress {
        let waiting = self.ranks.iter().filter(|rank| !rank.has_succeeded && !rank.calls.is_empty()).count();
        let exited = self.ranks.iter().filter(|rank| rank.has_succeeded).count();
        Progress { step, waiting: waiting as u32, exited: exited as u32 }
    }

    pub(super) fn on_call(&mut self, call: Call) {
        if let Some(rank) = self.ranks.iter_mut().find(|rank| rank.ticket == call.ticket) {
            rank.calls.push_back(call.stream);
        }
    }

    /// Returns how a rank has ended, or `None` if the process was no rank's command.
    pub(super) fn on_exit(&mut self, pid: u32, status: ExitStatus) -> Option<Result<(), Failure>> {
        let rank = self.ranks.iter_mut().find(|rank| rank.pid == Some(pid))?;
        rank.pid = None;
        rank.has_succeeded = status.success();
        if status.success() {
            return Some(Ok(()));
        }
        Some(Err(Failure::of_exit(&format!("rank {} ({})", rank.number, describe_process(pid)), status)))
    }

    pub(super) fn signal<I, T>(&self, supervisor: &Supervisor<I, T>, signal: ReceivedSignal) {
        for pid in self.ranks.iter().filter_map(|rank| rank.pid) {
            if signal.is_from_terminal {
                supervisor.signal_group(pid, signal.number);
            } else {
                supervisor.signal(pid, signal.number);
            }
        }
    }

    /// Stops all processes of the ranks. Returns false, and lets them continue, after the timeout.
    pub(super) fn pause<I, T>(
        &mut self,
        supervisor: &Supervisor<I, T>,
        timeout: Duration,
    ) -> Result<bool, JobError> {
        self.paused = supervisor.pause_commands(timeout).context("pause", "the processes of the job")?;
        for rank in &mut self.ranks {
            rank.is_call_served = !rank.calls.is_empty();
        }
        Ok(self.paused.is_some())
    }

    /// Returns whether somebody else has continued a process since the pause.
    pub(super) fn has_escaped(&self) -> bool {
        self.paused.as_ref().is_some_and(|paused| !paused.is_halted())
    }

    /// Returns the files with all that the ranks have printed since the last checkpoint.
    pub(super) fn collect_output(&self) -> Result<Vec<(u32, PathBuf)>, JobError> {
        let mut files = Vec::new();
        for rank in &self.ranks {
            if let Some(output) = &rank.output {
                files.push((rank.number, output.collect().context("hold", "the standard output")?));
            }
        }
        Ok(files)
    }

    /// Returns the end of the output of each rank that has any since the last checkpoint.
    pub(super) fn last_output(&self) -> Vec<(u32, String)> {
        let tail = |rank: &Rank| Some((rank.number, rank.output.as_ref()?.tail()?));
        self.ranks.iter().filter_map(tail).collect()
    }

    /// Lets the ranks continue after a checkpoint.
    pub(super) fn resume(&mut self) -> Result<(), JobError> {
        for rank in &mut self.ranks {
            if let Some(output) = &rank.output {
                output.clear().context("hold", "the standard output")?;
            }
            if std::mem::take(&mut rank.is_call_served)
                && let Some(mut call) = rank.calls.pop_front()
            {
                // The caller may have been killed.
                let _ = call.write_all(&[0]);
            }
        }
        self.paused = None;
        Ok(())
    }
}
