//! `scifs node`: runs a cluster member without a mount. It donates memory and may be a voter.

use std::io::Write;
use std::sync::Arc;

use scifs::daemon::control::RunningNode;
use scifs::daemon::{Donor, Startup};
use scifs_control::notify;
use scifs_control::options::Options;
use scios::node::Node;

use super::errors::start_error;
use super::help;
use super::supervisor::{Supervisor, node_config};
use scifs_command::CliError;

/// Run a node that donates memory without mounting
///
/// Runs in the foreground until stopped by Ctrl-C, SIGTERM or `scifs leave NAME`. Creates a new cluster
/// unless a member to join is given.
#[derive(Debug, clap::Args)]
#[command(after_help = help::NODE_OPTIONS)]
pub(crate) struct Args {
    /// Member to join, as HOST[:PORT] (same as -o join=)
    member: Option<String>,
    /// Comma-separated options; may be repeated
    #[arg(short, value_name = "OPTIONS")]
    options: Vec<String>,
    /// Enable debug logging to stderr
    #[arg(short)]
    debug: bool,
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let options = Options::load(&args.options, args.member.as_deref())?;
    let config = node_config(&options)?;
    scios::logging::init(args.debug)?;
    let startup = Startup::new(|_| {});
    let mut supervisor = Supervisor::start(&config.name, &startup)?;
    let donor =
        Donor::start(config, options.state, options.spill_dir.as_deref(), &startup).map_err(start_error)?;
    let running = Arc::new(RunningNode::Donor(donor));
    supervisor.serve(&running, options.metrics.as_ref())?;
    announce(running.donor().node());
    supervisor.wait();
    notify::stopping();
    supervisor.leave(running, None)
}

/// Reports readiness to systemd and on stdout. Scripts wait for this line.
fn announce(node: &Node) {
    let status = node.status();
    let line = format!(
        "{} is member {} of {} and listens on {}; stop it with: scifs leave {}",
        status.name,
        status.number.unwrap_or_default(),
        status.members.len(),
        status.address,
        status.name,
    );
    notify::ready(&line);
    // Keep running even if stdout is closed.
    let _ = writeln!(std::io::stdout(), "scifs: {line}");
}
