//! `scifs drain`: makes any member of the cluster hand over its data and exit.

use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar};
use serde_json::{Value, json};

use super::leave::{CHECK_INTERVAL, POLL_INTERVAL, draw};
use super::supervisor::host_of_default_name;
use super::{CliError, CommandError, print, query};
use scifs::daemon::control::ExitWatch;
use scifs::daemon::{Blocker, DrainState, DrainStep, LeaveOutcome};
use scifs::exit::Exit;

/// Move all data off a node, so that it can be switched off
///
/// The node may be on any machine. It unmounts, hands its pages and replicas over to the other members,
/// leaves the cluster and exits. Programs on other nodes keep running. Those that still use its own mount get
/// errors.
///
/// Refuses if data would be lost, and then changes nothing. Interrupting the command does not stop a drain
/// that has started. Run it as root or as the user of the local daemon.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Mountpoint, name or control socket path of a local node
    mountpoint: String,
    /// Name or number of the member to drain, as listed by scifs status, or the host of a default name
    node: String,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// How long a member may take to accept a connection before the drain is refused.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a member may take to unmount, or stay silent during its handover.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
enum DrainError {
    #[error("the cluster has no member {node:?}; its members are: {}", members.join(", "))]
    Unknown { node: String, members: Vec<String> },
    #[error("refusing to drain {node}: {blocker}")]
    Refused { node: String, blocker: Blocker },
    #[error("{node} is unmounted, but keeps serving its pages and exits once they are safe: {blocker}")]
    Blocked { node: String, blocker: Blocker },
    #[error("{node} does not respond ({reason}); restore the connection and retry")]
    Silent { node: String, reason: String },
    #[error("{node} failed before it had handed over its data; do not switch it off, and run scifs check")]
    Failed { node: String },
}

impl CommandError for DrainError {
    fn exit(&self) -> Exit {
        if matches!(self, Self::Unknown { .. }) { Exit::Usage } else { Exit::Failed }
    }
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let socket = query::resolve_socket(&args.mountpoint)?.display().to_string();
    let status = query::request_socket(&socket, "status")?;
    let (name, number) = find_member(&status, &args.node)?;
    let exit = (status["number"] == number).then(|| ExitWatch::start(&socket)).transpose()?;
    let drain = Drain { socket, name, number, exit, bar: ProgressBar::no_length() };
    let result = drain.check().and_then(|bytes| drain.follow(bytes));
    drain.bar.finish_and_clear();
    let (name, bytes) = (drain.name, result?);
    print(&if args.json {
        format!("{:#}", json!({ "name": name, "number": number, "handed_over_bytes": bytes }))
    } else {
        format!("{name} has handed over {} and left the cluster; it can be switched off", HumanBytes(bytes))
    });
    Ok(())
}

/// Returns the name and number of a member. A name takes precedence over a number, and that over a host.
fn find_member(status: &Value, node: &str) -> Result<(String, u64), DrainError> {
    let members = status["members"].as_array().into_iter().flatten();
    let members: Vec<_> =
        members.filter_map(|member| Some((member["name"].as_str()?, member["number"].as_u64()?))).collect();
    let by_number = || members.iter().find(|(_, number)| node.parse() == Ok(*number));
    let on_host = members.iter().filter(|(name, _)| host_of_default_name(name) == Some(node));
    let by_host = || on_host.clone().next().filter(|_| on_host.count() == 1);
    let found = members.iter().find(|(name, _)| *name == node).or_else(by_number).or_else(by_host);
    found.map(|&(name, number)| (name.into(), number)).ok_or_else(|| DrainError::Unknown {
        node: node.into(),
        members: members.iter().map(|(name, number)| format!("{name} ({number})")).collect(),
    })
}

struct Drain {
    socket: String,
    name: String,
    number: u64,
    /// Present if the local node is the one to drain, which cannot answer after it has left.
    exit: Option<ExitWatch>,
    bar: ProgressBar,
}

impl Drain {
    fn step(&self, step: DrainStep) -> Result<DrainState, CliError> {
        let reply = query::request_socket(&self.socket, &format!("drain {}", json!((self.number, step))));
        if let Some(outcome) = self.exit.as_ref().and_then(|exit| exit.wait(POLL_INTERVAL)) {
            return Ok(match serde_json::from_value(outcome) {
                Ok(LeaveOutcome::Graceful | LeaveOutcome::Ended | LeaveOutcome::TimedOut) => DrainState::Left,
                _ => DrainState::Failed,
            });
        }
        serde_json::from_value(reply?).map_err(|error| CliError::Refused(error.to_string()))
    }

    /// Waits briefly until nothing blocks the drain. Returns the bytes to hand over.
    fn check(&self) -> Result<u64, CliError> {
        let (start, node) = (Instant::now(), self.name.clone());
        loop {
            match self.step(DrainStep::Check)? {
                DrainState::Member(progress) => {
                    let progress = progress.unwrap_or_default();
                    draw(&self.bar, &progress);
                    match progress.blocker {
                        None => return Ok(progress.total_bytes),
                        Some(_) if start.elapsed() < Duration::from_millis(progress.grace_ms) => {}
                        Some(blocker) => return Err(DrainError::Refused { node, blocker }.into()),
                    }
                    std::thread::sleep(CHECK_INTERVAL);
                }
                DrainState::Silent(_) if start.elapsed() < CONNECT_TIMEOUT => {
                    std::thread::sleep(POLL_INTERVAL)
                }
                DrainState::Silent(reason) => return Err(DrainError::Silent { node, reason }.into()),
                DrainState::Left => return Ok(0),
                DrainState::Failed => return Err(DrainError::Failed { node }.into()),
            }
        }
    }

    /// Starts the drain, and shows its progress until it ends or needs the operator's help.
    fn follow(&self, mut bytes: u64) -> Result<u64, CliError> {
        let (mut step, mut last_active, node) = (DrainStep::Start, Instant::now(), self.name.clone());
        loop {
            let reason = match self.step(step)? {
                DrainState::Left => return Ok(bytes),
                DrainState::Failed => return Err(DrainError::Failed { node }.into()),
                DrainState::Silent(reason) => Some(reason),
                DrainState::Member(None) => Some("it has not unmounted".into()),
                DrainState::Member(Some(progress)) => {
                    draw(&self.bar, &progress);
                    (step, bytes) = (DrainStep::Progress, bytes.max(progress.total_bytes));
                    match progress.blocker {
                        None => last_active = Instant::now(),
                        Some(_) if last_active.elapsed() < Duration::from_millis(progress.grace_ms) => {}
                        Some(blocker) => return Err(DrainError::Blocked { node, blocker }.into()),
                    }
                    None
                }
            };
            if let Some(reason) = reason.filter(|_| last_active.elapsed() > IDLE_TIMEOUT) {
                return Err(DrainError::Silent { node, reason }.into());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
