//! `scifs node`: runs a cluster member without a mount. It donates memory and may be a voter.

use std::io::Write;
use std::sync::Arc;

use serde_json::Value;

use super::supervisor::{RunningNode, Supervisor, node_config};
use super::{CliError, help};
use scifs::checkpoint::cut::ClusterSource;
use scifs::daemon::monitor::Monitor;
use scifs::daemon::notify;
use scifs::daemon::{
    DamageDetail, DamageReport, Departure, Donor, HotReport, MemberScrub, ResizeError, Startup,
};
use scifs::namespace::replicas::ReplicationTotals;
use scifs::options::Options;
use scios::node::Node;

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

impl RunningNode for Donor {
    fn node(&self) -> &Node {
        Donor::node(self)
    }

    fn damage(&self, detail: DamageDetail) -> Option<DamageReport> {
        Donor::damage(self, detail)
    }

    fn scrub(&self, start: bool) -> Option<Vec<MemberScrub>> {
        Donor::scrub(self, start)
    }

    fn hot(&self, reset: bool) -> Option<HotReport> {
        Donor::hot(self, reset)
    }

    fn monitor(&self) -> &Monitor {
        Donor::monitor(self)
    }

    fn replication(&self) -> Option<ReplicationTotals> {
        Donor::replication(self)
    }

    fn resize(&self, bytes: u64) -> Result<(), ResizeError> {
        Donor::resize(self, bytes)
    }

    fn cut_source(&self) -> ClusterSource {
        Donor::cut_source(self)
    }

    fn departure(&self) -> &Departure {
        Donor::departure(self)
    }

    fn mount_status(&self) -> Option<Value> {
        None
    }
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let options = Options::load(&args.options, args.member.as_deref())?;
    let config = node_config(&options)?;
    scios::logging::init(args.debug)?;
    let startup = Startup::new(|_| {});
    let mut supervisor = Supervisor::start(&config.name, &startup)?;
    let donor = Arc::new(Donor::start(config, options.state, options.spill_dir.as_deref(), &startup)?);
    supervisor.serve(&donor, options.metrics.as_ref())?;
    announce(Donor::node(&donor));
    supervisor.wait();
    notify::stopping();
    supervisor.leave(donor, None)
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
