//! The agent: a launcher's only process that accesses the mount. It follows the job's [`Record`], copies the
//! files, and leads the job if no other agent does.
//!
//! Its supervisor replaces it after any error of the mount, and the successor joins the job as a new launcher.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, unbounded};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use scifs_command::CliError;
use scifs_control::mounts;
use serde::{Deserialize, Serialize};
use signal_hook::iterator::Signals;

use super::board::Board;
use super::error::RunError;
use super::record::{Checkpoint, Condition, Decision, Phase, Progress, Record};
use super::store::Store;
use super::{Plan, venue};
use crate::error::JobError;
use crate::failure::Failure;
use crate::lines;
use crate::monitor::LocalNode;
use crate::rendezvous::{Gathering, Rendezvous};
use crate::supervisor::JOB_SIGNALS;

/// The interval grows while nothing happens, so that the steps of a checkpoint follow each other quickly.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);

/// Held from claiming the job's output until it is printed, during which the agent must not exit.
static PRINTING: Mutex<()> = Mutex::new(());

/// A message from the supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Note {
    /// The first message. `run` is the one that an earlier agent has joined.
    Start {
        plan: Plan,
        run: Option<u64>,
        launcher: String,
    },
    /// An order has been carried out, or a rank has called for a checkpoint or exited.
    Progress(Progress),
    /// Precedes the progress of a pause, and names the file with a rank's output.
    Output {
        rank: u32,
        path: PathBuf,
    },
    Failed(Failure),
}

/// A message to the supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Order {
    Joined {
        run: u64,
    },
    Stop {
        step: u64,
    },
    Run {
        step: u64,
        run: u64,
        attempt: u64,
        restarts: u32,
        ranks: Vec<u32>,
    },
    Pause {
        step: u64,
        is_final: bool,
    },
    /// Report the step as done if the ranks have stayed paused.
    Confirm {
        step: u64,
    },
    Warn(String),
    /// The agent exits, and another may be able to continue.
    Lost {
        cause: String,
        is_unmounted: bool,
    },
    End(Option<Failure>),
}

/// Runs the agent of the supervisor whose socket is the standard input.
pub(super) fn run() -> Result<(), CliError> {
    // Batch systems signal every process of a job, but the ranks may still want a checkpoint.
    let _caught = Signals::new(JOB_SIGNALS).map_err(CliError::Signals)?;
    let (sender, notes) = unbounded();
    thread::spawn(move || {
        for note in lines::receive(io::stdin()) {
            // The receiver is gone only if the process is about to exit.
            let _ = sender.send(note);
        }
        exit()
    });
    let Ok(Note::Start { plan, run, launcher }) = notes.recv() else { return Ok(()) };
    let is_mounted = mounts::containing(&plan.state).map_err(CliError::MountTable)?.is_some();
    if !is_mounted {
        send(&Order::Lost {
            cause: format!("{} is not mounted", plan.mountpoint.display()),
            is_unmounted: true,
        });
        return Ok(());
    }
    let node = LocalNode::of(&plan.mountpoint);
    thread::spawn(move || {
        // The other launchers are about to replace this one's ranks, which must not outlive that.
        send(&Order::Lost { cause: node.wait_for_loss(|_| {}), is_unmounted: false });
        exit()
    });
    let order = match Agent::join(&plan, run, launcher, notes) {
        Ok(agent) => match agent.follow() {
            Ok(()) => return Ok(()),
            Err(error) => describe_loss(&error),
        },
        Err(error @ RunError::Launch(JobError::Io { .. })) if run.is_some() => describe_loss(&error),
        Err(error) => Order::End(Some(Failure::fatal(error))),
    };
    send(&order);
    Ok(())
}

fn describe_loss(error: &RunError) -> Order {
    let is_unmounted = matches!(error, RunError::Launch(JobError::Io { source, .. })
        if matches!(source.kind(), io::ErrorKind::NotConnected | io::ErrorKind::ConnectionAborted));
    Order::Lost { cause: error.to_string(), is_unmounted }
}

fn send(order: &Order) {
    // The supervisor takes the agent's exit for a loss, and so learns of a failure here too.
    if let Ok(socket) = io::stdin().as_fd().try_clone_to_owned() {
        lines::send(UnixStream::from(socket), order);
    }
}

/// Has the supervisor print a message.
pub(super) fn warn(text: String) {
    send(&Order::Warn(text));
}

/// Writes to the standard output, even if another process has made it non-blocking.
fn print(mut text: &[u8]) -> io::Result<()> {
    let output = io::stdout();
    while !text.is_empty() {
        match rustix::io::write(&output, text) {
            Ok(written) => text = &text[written..],
            // After a signal, the next write finds out whether there is room.
            Err(Errno::AGAIN) => _ = poll(&mut [PollFd::new(&output, PollFlags::OUT)], None),
            Err(Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

fn exit() -> ! {
    let _printed = PRINTING.lock();
    std::process::exit(0)
}

struct Agent<'a> {
    plan: &'a Plan,
    notes: Receiver<Note>,
    board: Board,
    rendezvous: Rendezvous<Condition>,
    /// The time of the last change, from which the interval between polls follows.
    active_at: Instant,
    /// The step that the agent is taking part in, and its phase.
    current: Option<(u64, Phase)>,
    /// The files with the output of the paused ranks.
    outputs: Vec<(u32, PathBuf)>,
    /// The last checkpoint whose output is known to have been released.
    released: Option<Checkpoint>,
    has_warned_of_single_node: bool,
}

impl<'a> Agent<'a> {
    fn join(
        plan: &'a Plan,
        run: Option<u64>,
        launcher: String,
        notes: Receiver<Note>,
    ) -> Result<Self, RunError> {
        let board = if run.is_some() { Board::open(&plan.state)? } else { Board::create(&plan.state)? };
        let (rendezvous, joined) = venue::join(plan, &board, run, launcher)?;
        send(&Order::Joined { run: joined });
        Ok(Self {
            plan,
            notes,
            board,
            rendezvous,
            active_at: Instant::now(),
            current: None,
            outputs: Vec::new(),
            released: None,
            has_warned_of_single_node: run.is_some(),
        })
    }

    fn follow(mut self) -> Result<(), RunError> {
        let gathering = Gathering::new(&self.plan.place);
        let leader_file = self.board.leader_file()?;
        let mut is_leader = false;
        loop {
            let record = self.board.record()?.filter(|record| Some(record.run) == self.rendezvous.own().run);
            let record = record.ok_or(RunError::Gone)?;
            if record.phase == Phase::Ended {
                return self.end(&record);
            }
            self.take_part(&record)?;
            self.active_at = Instant::now();
            while self.board.step()? == record.step {
                // Without its file and its lock, this launcher is dead to the others.
                if !self.rendezvous.file().try_own()? {
                    return Err(RunError::Superseded);
                }
                is_leader = is_leader || leader_file.try_lock()?;
                if is_leader && self.lead(&record, &gathering)? {
                    break;
                }
                self.wait()?;
            }
        }
    }

    /// Proposes the next step if that is due, and returns whether it was.
    fn lead(&mut self, record: &Record, gathering: &Gathering) -> Result<bool, RunError> {
        let mut reports = self.rendezvous.members()?;
        reports.retain(|report| report.run == Some(record.run));
        let decision = match record.decide(&reports) {
            Some(decision) => decision,
            None if record.phase != Phase::Gathering => return Ok(false),
            None => match gathering.is_complete(|rank| reports.iter().any(|it| it.place.rank == rank)) {
                Ok(true) => record.resume(),
                Ok(false) => return Ok(false),
                Err(absence) => {
                    let failure = Failure::fatal(JobError::Absent(absence));
                    Decision { record: record.abort(failure), announcement: None }
                }
            },
        };
        if self.board.propose(&decision.record)?
            && let Some(text) = decision.announcement
        {
            warn(text);
        }
        Ok(true)
    }

    /// Sleeps between two polls, and passes on what the supervisor says.
    fn wait(&mut self) -> Result<(), RunError> {
        let interval = (self.active_at.elapsed() / 8).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        match self.notes.recv_timeout(interval) {
            Ok(Note::Progress(progress)) => self.on_progress(progress)?,
            Ok(Note::Output { rank, path }) => self.outputs.push((rank, path)),
            Ok(Note::Failed(failure)) => self.fail(failure)?,
            Ok(Note::Start { .. }) | Err(_) => return Ok(()),
        }
        self.active_at = Instant::now();
        Ok(())
    }

    fn on_progress(&mut self, progress: Progress) -> Result<(), RunError> {
        match self.current {
            // The failures until now are those of the ranks that have just been killed.
            Some((step, Phase::Stopping { .. })) if step == progress.step => {
                self.rendezvous.state_mut().failure.take_if(|failure| !failure.is_fatal);
                // A slow pause can name its files until now. Their descriptors are about to be reused.
                self.outputs.clear();
            }
            // Other nodes are about to read what the ranks have stored.
            Some((step, Phase::Pausing { .. })) if step == progress.step => {
                self.rendezvous.file().release_stores()?
            }
            _ => {}
        }
        self.rendezvous.state_mut().progress = progress;
        self.publish()
    }

    fn fail(&mut self, failure: Failure) -> Result<(), RunError> {
        let reported = &mut self.rendezvous.state_mut().failure;
        if reported.as_ref().is_none_or(|first| failure.is_fatal && !first.is_fatal) {
            *reported = Some(failure);
        }
        self.publish()
    }

    fn publish(&self) -> Result<(), RunError> {
        Ok(self.rendezvous.publish()?)
    }

    /// Does this launcher's part of a step, or has the supervisor do it.
    fn take_part(&mut self, record: &Record) -> Result<(), RunError> {
        let step = record.step;
        self.current = Some((step, record.phase));
        if matches!(record.phase, Phase::Stopping { .. }) {
            send(&Order::Stop { step });
            return Ok(());
        }
        let ranks = record.ranks_of(self.rendezvous.own().id);
        if ranks.is_empty() {
            return Ok(());
        }
        match self.work(record, &ranks) {
            Ok(true) => {
                self.rendezvous.state_mut().progress = Progress { step, ..Progress::default() };
                self.publish()
            }
            Ok(false) => Ok(()),
            Err(error) => {
                let activity = match record.phase {
                    Phase::Clearing | Phase::Restoring | Phase::Sealing => "the rollback",
                    _ => "the checkpoint",
                };
                self.fail(Failure::new(format!("{activity} has failed: {error}")))
            }
        }
    }

    /// Returns whether the work is complete, instead of being left to the supervisor.
    fn work(&mut self, record: &Record, ranks: &[u32]) -> Result<bool, RunError> {
        let Record { step, run, attempt, restarts, .. } = *record;
        let is_first = ranks.contains(&0);
        if is_first {
            // No further checkpoint can be committed before this, which keeps the output in order.
            self.release_output(record)?;
        }
        let store = Store::new(&self.board, record);
        match record.phase {
            Phase::Running => {
                send(&Order::Run { step, run, attempt, restarts, ranks: ranks.into() });
                if is_first {
                    store.remove_obsolete()?;
                }
                return Ok(false);
            }
            Phase::Pausing { is_final } => {
                send(&Order::Pause { step, is_final });
                return Ok(false);
            }
            Phase::Clearing if is_first => store.clear()?,
            Phase::Restoring => store.restore(ranks)?,
            Phase::Sealing if is_first => store.seal()?,
            Phase::Listing(checkpoint) if is_first => {
                let replicas = store.list(checkpoint)?;
                if replicas == 1 && !std::mem::replace(&mut self.has_warned_of_single_node, true) {
                    let warning = "the cluster has only one node that is not a client, so the job's \
                                   checkpoints will not survive its failure; add members to protect them";
                    warn(warning.into());
                }
            }
            Phase::Saving(checkpoint) => {
                store.save(checkpoint, ranks, &std::mem::take(&mut self.outputs))?;
                send(&Order::Confirm { step });
                return Ok(false);
            }
            _ => {}
        }
        Ok(true)
    }

    /// Prints the output that belongs to the last checkpoint, unless another launcher has done so.
    fn release_output(&mut self, record: &Record) -> Result<(), RunError> {
        if self.released == record.checkpoint {
            return Ok(());
        }
        let store = Store::new(&self.board, record);
        let text = store.unreleased_output()?;
        if !text.is_empty() {
            let _printing = PRINTING.lock();
            if !store.claim_output()? {
                let text = String::from_utf8_lossy(&text);
                warn(format!(
                    "a launcher has failed while it printed this output, which may be missing:\n{text}"
                ));
            } else if let Err(source) = print(&text) {
                let error =
                    JobError::Io { operation: "write to", path: "the standard output".into(), source };
                self.released = record.checkpoint;
                return self.fail(Failure::fatal(error));
            }
            store.mark_output_printed()?;
        }
        self.released = record.checkpoint;
        Ok(())
    }

    fn end(mut self, record: &Record) -> Result<(), RunError> {
        self.rendezvous.state_mut().failure = None;
        // The host of rank 0 may be gone, and no step follows that would replace it.
        let first_host = record.hosts.first().copied();
        while first_host != Some(self.rendezvous.own().id)
            && self.rendezvous.members()?.iter().any(|report| Some(report.id) == first_host)
        {
            self.wait()?;
        }
        self.release_output(record)?;
        Store::new(&self.board, record).remove_obsolete()?;
        send(&Order::End(record.failure.clone().or(self.rendezvous.state_mut().failure.take())));
        self.rendezvous.leave()?;
        // A job's own nodes end with their launchers, and the others need a quorum to learn the result.
        while self.rendezvous.members()?.iter().any(|report| report.run == Some(record.run)) {
            thread::sleep(5 * POLL_INTERVAL_MIN);
        }
        Ok(())
    }
}
