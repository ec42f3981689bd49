//! `scifs leave`: removes a local node from its cluster without losing data. `scifs umount` shares the steps.

use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar, ProgressStyle};

use scifs_command::{CliError, CommandError, Process, nodes};
use scifs_control::exit::Exit;
use scifs_control::reports::departure::{Blocker, LeaveOutcome, LeaveProgress};
use scifs_control::reports::status::Status;
use scifs_control::{Client, ExitWatch, NodeExit};
use scifs_jobs::watch;

use crate::progress::{POLL_INTERVAL, WAITING_TEMPLATE};

/// Tell a local node to unmount, hand over its pages and exit
///
/// Refuses if data would be lost, for example because the other members lack the memory for its pages.
/// Stopping the last node ends the cluster, and discards all files unless the node has state=.
///
/// On a host of scifs spread --hosts, this gives the host back. The job's processes, threads and memory move to
/// its other hosts, and the job goes on.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Node name, mountpoint, control socket path or job ID (default: your job on this host)
    node: Option<String>,
    /// Leave even if some pages cannot be handed over, and lose them
    #[arg(short, long)]
    force: bool,
}

pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long a node may take to start leaving, and to exit after it has left.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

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
    #[error("you have no job on this host; name the node that is to leave")]
    NoJob,
    #[error("a job does not discard its memory; leave without --force, or end the job")]
    ForcedJob,
    #[error("only a job with --hosts can give a host back; end the job instead")]
    OtherJob,
}

impl CommandError for LeaveError {
    fn exit(&self) -> Exit {
        match self {
            Self::NoJob | Self::ForcedJob => Exit::Usage,
            _ => Exit::Failed,
        }
    }
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let (node, label) = match &args.node {
        Some(name) => match watch::job_with_id(name) {
            Some(job) => (job.node, job.id),
            None => (nodes::resolve(name)?, name.clone()),
        },
        None => {
            let job = watch::default_job("leave")?.ok_or(LeaveError::NoJob)?;
            (job.node, job.id)
        }
    };
    if scifs_jobs::is_node_of_hosts(&node) {
        return if args.force { Err(LeaveError::ForcedJob.into()) } else { scifs_jobs::leave_job(&node) };
    }
    if watch::running_jobs().iter().any(|job| job.id == label) {
        return Err(LeaveError::OtherJob.into());
    }
    LeavingNode::connect(&node, &label)?.stop(args.force, || Ok(node.leave()?))
}

/// A local node that is about to leave.
#[derive(Debug)]
pub struct LeavingNode {
    /// The name or path by which the user refers to the node.
    label: String,
    node: Client,
    process: Option<Process>,
    exit: ExitWatch,
    /// Drawn only on a terminal, and cleared on drop.
    bar: ProgressBar,
}

impl LeavingNode {
    pub fn connect(node: &Client, label: &str) -> Result<Self, CliError> {
        Ok(Self {
            label: label.into(),
            node: node.clone(),
            process: node.pid().and_then(Process::from_pid),
            exit: node.watch_exit()?,
            bar: ProgressBar::no_length(),
        })
    }

    /// Checks that the node can leave, starts its departure with `trigger` and waits for the result.
    pub(crate) fn stop(
        &self,
        force: bool,
        trigger: impl FnOnce() -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let status = self.node.status();
        let outcome = self.start_and_follow(force, || {
            if !force {
                self.check()?;
            }
            trigger()?;
            // In this order, a failed unmount does not affect a later departure.
            if force {
                self.node.force_leave()?;
            }
            Ok(())
        })?;
        if let Ok(status) = status
            && outcome == LeaveOutcome::Graceful
        {
            self.warn_if_last_with_state(&status);
        }
        Ok(())
    }

    /// Warns if `status`, which precedes the departure, shows that only this node saved the files.
    fn warn_if_last_with_state(&self, status: &Status) {
        let mut others = status.node.members.iter().filter(|member| member.name != status.node.name);
        if status.state.is_none() || others.any(|member| member.has_state) {
            return;
        }
        let advice = match status.other_version() {
            None => format!("the last node will refuse to stop; start {} again", self.label),
            // This node could not rejoin, and the last node of release 0.1 stops without saving.
            Some(_) => {
                "the cluster runs another version of scifs; save the files with scifs checkpoint".into()
            }
        };
        eprintln!(
            "scifs: warning: no remaining member has state=, so later changes are not saved, and {advice} \
             before you stop the cluster"
        );
    }

    /// Starts the node's departure with `start` and waits for the result.
    pub(crate) fn start_and_follow(
        &self,
        force: bool,
        start: impl FnOnce() -> Result<(), CliError>,
    ) -> Result<LeaveOutcome, CliError> {
        match start() {
            Ok(()) => self.follow(force),
            // Requests also fail if the node has left in the meantime.
            Err(_) if let Some(exit @ NodeExit::Left(_)) = self.exit.wait(POLL_INTERVAL) => {
                self.on_exit(exit)
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until nothing blocks the departure, but only for as long as a blocker may clear by itself.
    fn check(&self) -> Result<(), LeaveError> {
        let start = Instant::now();
        let node = self.label.clone();
        loop {
            let elapsed = start.elapsed();
            let progress = match self.node.check_leave(elapsed) {
                Ok(progress) => progress,
                Err(error) => return Err(LeaveError::CheckFailed { node, reason: error.to_string() }),
            };
            draw(&self.bar, &progress);
            let Some(blocker) = progress.blocker else { return Ok(()) };
            if elapsed >= Duration::from_millis(progress.grace_ms) {
                return Err(LeaveError::Refused { node, blocker });
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
    }

    /// Shows the progress until the node exits or, unless `force` is set, needs the operator's help.
    pub fn follow(&self, force: bool) -> Result<LeaveOutcome, CliError> {
        let mut last_active = Instant::now();
        let node = self.label.clone();
        loop {
            // An error matters only if the node has not exited.
            let progress = self.node.leave_progress();
            if let Some(exit) = self.exit.wait(POLL_INTERVAL) {
                return self.on_exit(exit);
            }
            let Some(progress) = progress? else {
                if last_active.elapsed() > IDLE_TIMEOUT {
                    return Err(LeaveError::StillInUse { node }.into());
                }
                continue;
            };
            draw(&self.bar, &progress);
            match progress.blocker {
                Some(blocker) if !force => {
                    if last_active.elapsed() >= Duration::from_millis(progress.grace_ms) {
                        return Err(LeaveError::Blocked { node, blocker }.into());
                    }
                }
                _ => last_active = Instant::now(),
            }
        }
    }

    fn on_exit(&self, exit: NodeExit) -> Result<LeaveOutcome, CliError> {
        self.bar.finish_and_clear();
        if let Some(process) = self.process {
            process.wait(IDLE_TIMEOUT);
        }
        let NodeExit::Left(outcome) = exit else {
            return Err(LeaveError::Died { node: self.label.clone() }.into());
        };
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
        return crate::progress::draw(bar, "writing a checkpoint", checkpoint);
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
