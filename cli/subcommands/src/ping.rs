//! `scifs ping`: measures the round trips or the bandwidth between a local node and the other members.

use scifs_command::{CliError, nodes, print, print_json, text};
use scifs_control::Client;
use scios::node::{Bandwidth, RoundTrips};
use serde_json::json;

/// Measure the round-trip time or bandwidth to every other member
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Node name, mountpoint or control socket path (default: the only local node)
    node: Option<String>,
    /// Measure how fast each member can send to this node, instead of the round-trip time
    ///
    /// One member after the other sends messages of 64 KiB for a second. They travel as pages do: over TCP or
    /// RDMA, on all lanes that both nodes have, and encrypted if pages are. No file is involved, so reading
    /// one is slower. The measurement competes with running programs. For the other direction, run it on the
    /// member.
    ///
    /// If the result is far below the speed of the link, try more lanes= on both nodes, and check the MTU.
    #[arg(long)]
    bandwidth: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let client = nodes::resolve_or_only(args.node.as_deref())?;
    if args.bandwidth {
        return measure_bandwidth(&client, args);
    }
    let round_trips = client.ping()?;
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

fn measure_bandwidth(client: &Client, args: &Args) -> Result<(), CliError> {
    let node = client.status()?.node;
    let others = node.members.iter().filter(|member| member.id != node.id);
    let results = others.map(|member| client.bandwidth(&member.name));
    if args.json {
        let results: Vec<_> = results.collect::<Result<_, _>>()?;
        print_json(&json!({ "fabric": node.fabric, "encrypt": node.encrypt, "bandwidth": results }));
        return Ok(());
    }
    print(&format!("{:<20} {:>5} {:>14}", "from member", "lanes", "bandwidth"));
    // Each member takes a second, so its row appears as soon as it is known.
    for result in results {
        print(&bandwidth_row(&result?));
    }
    Ok(())
}

fn bandwidth_row(Bandwidth { member, lanes, bytes_per_second, error, .. }: &Bandwidth) -> String {
    if let Some(error) = error {
        return format!("{member:<20} {error}");
    }
    let gigabits = *bytes_per_second as f64 * 8.0 / 1e9;
    format!("{member:<20} {lanes:>5} {:>12}/s  ({gigabits:.2} Gb/s)", text::bytes(*bytes_per_second))
}
