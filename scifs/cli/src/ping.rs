//! `scifs ping`: measures the round trips from a local node to the other members.

use scifs_command::{CliError, nodes, print, print_json};
use scios::node::RoundTrips;
use serde_json::json;

/// Measure the round-trip time from a local node to every other member
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Node name, mountpoint or control socket path (default: the only local node)
    node: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let round_trips = nodes::resolve_or_only(args.node.as_deref())?.ping()?;
    if args.json {
        print_json(&json!({ "round_trips": round_trips }));
    } else {
        print(&table(&round_trips));
    }
    Ok(())
}

fn table(round_trips: &[RoundTrips]) -> String {
    let mut lines = vec![format!("{:<20} {:>12} {:>12}", "member", "empty", "4 KiB page")];
    for RoundTrips { member, empty_us, page_us, error } in round_trips {
        lines.push(match error {
            Some(error) => format!("{member:<20} {error}"),
            None => format!("{member:<20} {empty_us:>9.1} µs {page_us:>9.1} µs"),
        });
    }
    lines.join("\n")
}
