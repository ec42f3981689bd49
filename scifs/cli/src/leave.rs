//! `scifs leave`: removes a local node from its cluster without losing data. `scifs umount` shares the steps.

use std::path::Path;
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use serde_json::Value;

use super::process::Process;
use super::{CliError, CommandError, query};
use scifs::daemon::control::{self, ExitWatch};
use scifs::daemon::{Blocker, LeaveOutcome, LeaveProgress};
use scifs::exit::Exit;

/// Tell a local node to unmount, hand over its pages, leave its cluster and exit
///
/// Refuses if data would be lost, for example because the other members lack the memory for its pages.
/// Stopping the last node ends the cluster, and discards all files unless the node has state=.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Node name, mountpoint or control socket path
    node: String,
    /// Leave even if some pages cannot be handed over, and lose them
    #[arg(short, long)]
    force: bool,
}

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long a node may take to start leaving, and to exit after it has left.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) const WAITING_TEMPLATE: &str = "{spinner} {elapsed:>4} {wide_msg}";
const MOVING_TEMPLATE: &str = "handing over [{wide_bar}] {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left";

#[derive(Debug, thiserror::Error)]
enum LeaveError {
    #[error("refusing to stop {node}: {blocker}, or use --force to lose the data")]
    Refused { node: String, blocker: Blocker },
    #[error("cannot check whether {node} can leave safely: {reason}; retry, or use --force")]
    CheckFailed { node: String, reason: String },
    #[error(
        "{node} is unmounted, but stays in the cluster until its pages are safe: {blocker}, or discard its \
         data with: scifs leave --force {node}"
    )]
    Blocked { node: String, blocker: Blocker },
    #[error("{node} is still in use or mounted elsewhere; its node will leave after the last user")]
    StillInUse { node: String },
    #[error("{node} exited before it had handed over its pages; check its log")]
    Died { node: String },
}

impl CommandError for LeaveError {
    fn exit(&self) -> Exit {
        Exit::Failed
    }
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let node = LocalNode::connect(&query::resolve_socket(&args.node)?, &args.node)?;
    node.stop(args.force, || node.request("leave").map(drop))
}

/// A connection to a node that is about to leave.
pub(crate) struct LocalNode {
    /// The name or path by which the user refers to the node.
    label: String,
    socket: String,
    process: Option<Process>,
    exit: ExitWatch,
    /// Drawn only on a terminal, and cleared on drop.
    bar: ProgressBar,
}

impl LocalNode {
    pub(crate) fn connect(socket: &Path, label: &str) -> Result<Self, CliError> {
        let process = control::pid_of(socket).and_then(Process::from_pid);
        let socket = socket.display().to_string();
        let exit = ExitWatch::start(&socket)?;
        Ok(Self { label: label.into(), socket, process, exit, bar: ProgressBar::no_length() })
    }

    pub(crate) fn request(&self, request: &str) -> Result<Value, CliError> {
        query::request_socket(&self.socket, request)
    }

    /// Checks that the node can leave, starts its departure with `trigger` and waits for the result.
    pub(crate) fn stop(
        &self,
        force: bool,
        trigger: impl FnOnce() -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let outcome = self.start_and_follow(force, || {
            if force {
                // In this order, a failed unmount does not affect a later departure.
                return trigger().and_then(|()| self.request("leave-force").map(drop));
            }
            self.check().and_then(|()| trigger())
        });
        outcome.map(drop)
    }

    /// Starts the node's departure with `start` and waits for the result.
    pub(crate) fn start_and_follow(
        &self,
        force: bool,
        start: impl FnOnce() -> Result<(), CliError>,
    ) -> Result<LeaveOutcome, CliError> {
        // Requests also fail if the node has left in the meantime.
        if let Err(error) = start() {
            return self.exit.wait(POLL_INTERVAL).map_or(Err(error), |outcome| self.on_exit(outcome));
        }
        self.follow(force)
    }

    fn check(&self) -> Result<(), CliError> {
        let (start, node) = (Instant::now(), self.label.clone());
        loop {
            let elapsed_ms = start.elapsed().as_millis() as u64;
            let failed = |reason| LeaveError::CheckFailed { node: node.clone(), reason };
            let reply =
                self.request(&format!("leave-check {elapsed_ms}")).map_err(|e| failed(e.to_string()))?;
            let progress: LeaveProgress = serde_json::from_value(reply).map_err(|e| failed(e.to_string()))?;
            draw(&self.bar, &progress);
            match progress.blocker {
                None => return Ok(()),
                Some(_) if elapsed_ms < progress.grace_ms => std::thread::sleep(CHECK_INTERVAL),
                Some(blocker) => return Err(LeaveError::Refused { node, blocker }.into()),
            }
        }
    }

    /// Shows the progress until the node exits or, unless `force` is set, needs the operator's help.
    pub(crate) fn follow(&self, force: bool) -> Result<LeaveOutcome, CliError> {
        let (mut last_active, node) = (Instant::now(), self.label.clone());
        loop {
            let reply = self.request("leave-progress");
            if let Some(outcome) = self.exit.wait(POLL_INTERVAL) {
                return self.on_exit(outcome);
            }
            let Ok(progress) = serde_json::from_value::<LeaveProgress>(reply?) else {
                if last_active.elapsed() > IDLE_TIMEOUT {
                    return Err(LeaveError::StillInUse { node }.into());
                }
                continue;
            };
            draw(&self.bar, &progress);
            match progress.blocker.filter(|_| !force) {
                None => last_active = Instant::now(),
                Some(_) if last_active.elapsed() < Duration::from_millis(progress.grace_ms) => {}
                Some(blocker) => return Err(LeaveError::Blocked { node, blocker }.into()),
            }
        }
    }

    fn on_exit(&self, outcome: Value) -> Result<LeaveOutcome, CliError> {
        self.bar.finish_and_clear();
        if let Some(process) = self.process {
            process.wait(IDLE_TIMEOUT);
        }
        let outcome =
            serde_json::from_value(outcome).map_err(|_| LeaveError::Died { node: self.label.clone() })?;
        match outcome {
            LeaveOutcome::Graceful | LeaveOutcome::Ended => {}
            LeaveOutcome::TimedOut => return Err(CliError::LeaveTimeout),
            LeaveOutcome::Forced { lost_bytes } => {
                eprintln!(
                    "scifs: forced {} to leave; up to {} of data was lost",
                    self.label,
                    HumanBytes(lost_bytes)
                );
            }
        }
        Ok(outcome)
    }
}

pub(crate) fn draw(bar: &ProgressBar, progress: &LeaveProgress) {
    if let Some(checkpoint) = progress.checkpoint {
        return super::checkpoint::draw(bar, "writing a checkpoint", checkpoint);
    }
    let is_moving = progress.blocker.is_none() && progress.moved_bytes < progress.total_bytes;
    if let Ok(style) =
        ProgressStyle::with_template(if is_moving { MOVING_TEMPLATE } else { WAITING_TEMPLATE })
    {
        bar.set_style(style);
    }
    if !is_moving {
        bar.reset_eta();
    }
    bar.update(|state| {
        state.set_len(progress.total_bytes);
        state.set_pos(progress.moved_bytes);
    });
    bar.set_message(match &progress.blocker {
        Some(blocker) => format!("waiting: {blocker}"),
        None => "leaving the cluster".into(),
    });
}
