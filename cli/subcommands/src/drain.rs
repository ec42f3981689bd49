//! `scifs drain`: makes any member of the cluster hand over its data and exit.

use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar};
use scios::node::MemberStatus;
use serde_json::json;

use super::leave::{CHECK_INTERVAL, draw};
use super::progress::POLL_INTERVAL;
use scifs_command::nodes::host_of_default_name;
use scifs_command::{CliError, CommandError, nodes, print, print_json};
use scifs_control::exit::Exit;
use scifs_control::reports::departure::{Blocker, DrainState, DrainStep, LeaveOutcome};
use scifs_control::{Client, ExitWatch, NodeExit};

/// Move all data off a node, so that it can be switched off
///
/// The node may be on any machine. It unmounts, hands its pages and replicas over to the other members,
/// leaves the cluster and exits. Programs on other nodes keep running. Those that still use its own mount get
/// errors.
///
/// Refuses if data would be lost, and then changes nothing. Interrupting the command does not stop a drain
/// that has started. Run it as root or as the user of the local daemon.
#[derive(Debug, clap::Args)]
pub struct Args {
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
    let local = nodes::resolve(&args.mountpoint)?;
    let status = local.status()?.node;
    let member = find_member(&status.members, &args.node)?;
    let exit = if status.number == Some(member.number) { Some(local.watch_exit()?) } else { None };
    let drain = Drain { local, member, exit, bar: ProgressBar::no_length() };
    let result = drain.check().and_then(|bytes| drain.follow(bytes));
    drain.bar.finish_and_clear();
    let bytes = result?;
    let MemberStatus { name, number, .. } = member;
    if args.json {
        print_json(&json!({ "name": name, "number": number, "handed_over_bytes": bytes }));
    } else {
        let bytes = HumanBytes(bytes);
        print(&format!("{name} has handed over {bytes} and left the cluster; it can be switched off"));
    }
    Ok(())
}

/// Finds a member. A name takes precedence over a number, and that over a host.
fn find_member<'a>(members: &'a [MemberStatus], node: &str) -> Result<&'a MemberStatus, DrainError> {
    if let Some(member) = members.iter().find(|member| member.name == node) {
        return Ok(member);
    }
    if let Some(member) = members.iter().find(|member| node.parse() == Ok(member.number)) {
        return Ok(member);
    }
    let on_host = members.iter().filter(|member| host_of_default_name(&member.name) == Some(node));
    if let [member] = on_host.collect::<Vec<_>>()[..] {
        return Ok(member);
    }
    let members = members.iter().map(|member| format!("{} ({})", member.name, member.number));
    Err(DrainError::Unknown { node: node.into(), members: members.collect() })
}

struct Drain<'a> {
    local: Client,
    member: &'a MemberStatus,
    /// Present if the local node is the one to drain, which cannot answer after it has left.
    exit: Option<ExitWatch>,
    bar: ProgressBar,
}

impl Drain<'_> {
    fn step(&self, step: DrainStep) -> Result<DrainState, CliError> {
        let state = self.local.drain(self.member.number, step);
        match self.exit.as_ref().and_then(|exit| exit.wait(POLL_INTERVAL)) {
            None => Ok(state?),
            Some(NodeExit::Died | NodeExit::Left(LeaveOutcome::Forced { .. })) => Ok(DrainState::Failed),
            Some(NodeExit::Left(_)) => Ok(DrainState::Left),
        }
    }

    /// Waits briefly until nothing blocks the drain. Returns the bytes to hand over.
    fn check(&self) -> Result<u64, CliError> {
        let start = Instant::now();
        let node = self.member.name.clone();
        loop {
            match self.step(DrainStep::Check)? {
                DrainState::Member(progress) => {
                    let progress = progress.unwrap_or_default();
                    draw(&self.bar, &progress);
                    let Some(blocker) = progress.blocker else { return Ok(progress.total_bytes) };
                    if start.elapsed() >= Duration::from_millis(progress.grace_ms) {
                        return Err(DrainError::Refused { node, blocker }.into());
                    }
                    std::thread::sleep(CHECK_INTERVAL);
                }
                DrainState::Silent(_) if start.elapsed() < CONNECT_TIMEOUT => {
                    std::thread::sleep(POLL_INTERVAL);
                }
                DrainState::Silent(reason) => return Err(DrainError::Silent { node, reason }.into()),
                DrainState::Left => return Ok(0),
                DrainState::Failed => return Err(DrainError::Failed { node }.into()),
            }
        }
    }

    /// Starts the drain, and shows its progress until it ends or needs the operator's help.
    fn follow(&self, mut bytes: u64) -> Result<u64, CliError> {
        // The first step is repeated until the member has unmounted, because a request may get lost.
        let mut step = DrainStep::Start;
        let mut last_active = Instant::now();
        let node = self.member.name.clone();
        loop {
            let state = self.step(step)?;
            let idle = last_active.elapsed();
            match state {
                DrainState::Left => return Ok(bytes),
                DrainState::Failed => return Err(DrainError::Failed { node }.into()),
                DrainState::Silent(_) | DrainState::Member(None) if idle <= IDLE_TIMEOUT => {}
                DrainState::Silent(reason) => return Err(DrainError::Silent { node, reason }.into()),
                DrainState::Member(None) => {
                    return Err(DrainError::Silent { node, reason: "it has not unmounted".into() }.into());
                }
                DrainState::Member(Some(progress)) => {
                    draw(&self.bar, &progress);
                    step = DrainStep::Progress;
                    bytes = bytes.max(progress.total_bytes);
                    match progress.blocker {
                        None => last_active = Instant::now(),
                        Some(_) if idle < Duration::from_millis(progress.grace_ms) => {}
                        Some(blocker) => return Err(DrainError::Blocked { node, blocker }.into()),
                    }
                }
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
