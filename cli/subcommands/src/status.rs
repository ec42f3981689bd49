//! `scifs status`: shows the user's jobs, or the state of a local node and its view of the cluster.

use scifs_command::text::{bytes, count};
use scifs_command::{CliError, nodes, print, print_json};
use scifs_control::VERSION;
use scifs_control::reports::checkpoint::StateStatus;
use scifs_control::reports::damage::DamageDetail;
use scifs_control::reports::departure::LeaveProgress;
use scifs_control::reports::status::{MountStatus, ReplicationTotals, Status};
use scifs_jobs::watch::{self, RunningJob};
use scios::memory::SpillStatus;
use scios::metrics::{Snapshot, Value};
use scios::node::{MemberStatus, NodeStatus};
use serde::Serialize;

use crate::progress::{age, contents};

/// The name of the FUSE request latency histogram.
const REQUESTS: &str = "scifs_fuse_request_ns";

/// Show your jobs, or a local node's cluster, memory and statistics
///
/// For each of your jobs on this host, measures for a second what its hosts are doing, and whether it gains from
/// them. If you also run a node that belongs to no job, shows that node, and only names the jobs.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID, node name, mountpoint or control socket path (default: your jobs, or the only local node)
    #[arg(value_name = "JOB|NODE")]
    node: Option<String>,
    /// Print JSON, including all metrics of a node
    #[arg(long)]
    json: bool,
}

/// The output of the command. Field names are part of `--json`.
#[derive(Default, Serialize)]
struct Report {
    #[serde(flatten)]
    status: Status,
    /// Unknown while the node is rejoining, as is `silent`.
    unavailable_pages: Option<u64>,
    /// The members that did not report their unavailable pages.
    silent: Option<Vec<String>>,
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let jobs = match &args.node {
        Some(id) => watch::job_with_id(id).into_iter().collect(),
        None => watch::running_jobs(),
    };
    // What a script learns about a permanent node must not depend on whether a job happens to run.
    let shows_jobs = !jobs.is_empty() && (args.node.is_some() || !has_node_besides(&jobs));
    if shows_jobs {
        return scifs_watch::status::print_jobs(&jobs, args.json);
    }
    for RunningJob { id, .. } in &jobs {
        eprintln!("scifs: you also have a job on this host; show it with: scifs status {id}");
    }
    let node = nodes::resolve_or_observe(args.node.as_deref())?;
    let mut report = Report { status: node.status()?, ..Report::default() };
    // This request involves the other members, and fails while the node is rejoining.
    if let Ok(damage) = node.damage(DamageDetail::Count) {
        report.unavailable_pages = Some(damage.unavailable_pages);
        report.silent = Some(damage.silent);
    }
    if args.json {
        print_json(&report);
    } else {
        print(&describe(&report));
    }
    Ok(())
}

fn has_node_besides(jobs: &[RunningJob]) -> bool {
    nodes::running().iter().any(|node| jobs.iter().all(|job| job.node.socket() != node.socket()))
}

fn describe(report: &Report) -> String {
    let status = &report.status;
    let mut lines = describe_node(&status.node);
    if let Some(other) = status.other_version() {
        lines.push(format!("the node runs scifs {other}, but this command is {VERSION}"));
    }
    // Release 0.1 reports neither a version nor these features, which would then appear to be on.
    if status.version.is_some() {
        lines.extend(describe_features(&status.node));
    }
    lines.extend(describe_spill(&status.node));
    lines.push(describe_damage(report));
    // Without a quorum, no failed member is expelled, so the totals still count its replicas.
    if status.node.no_quorum.is_none() {
        lines.extend(status.replication.and_then(describe_replication));
    }
    lines.extend(status.state.iter().flat_map(describe_state));
    lines.extend(status.leaving.as_ref().map(describe_departure));
    lines.extend(status.mount.as_ref().map(describe_mount));
    lines.extend(fuse_requests(&status.metrics).map(|requests| format!("requests {requests}")));
    lines.push(String::new());
    lines.push(member_row(["no", "name", "address", "memory", "free", "load", "role"]));
    lines.extend(status.node.members.iter().map(describe_member));
    lines.join("\n")
}

fn describe_node(node: &NodeStatus) -> Vec<String> {
    let NodeStatus { name, address, fabric, cluster, epoch, standing, memory, .. } = node;
    let number = or_unknown(node.number);
    let secret = or_unknown(node.secret_file.as_ref());
    let quorum = if let Some(reason) = &node.expelled {
        format!("EXPELLED: {reason}")
    } else if let Some(problem) = &node.no_quorum {
        format!("NO QUORUM: {problem}")
    } else {
        format!("the quorum tolerates {}", count(node.failures_tolerated as u64, "failure"))
    };
    let lanes = match node.lanes {
        0 => "the main connection".into(),
        lanes => count(lanes as u64, "lane"),
    };
    let protection = match (node.encrypt, fabric.as_str()) {
        (true, _) => "encrypted",
        (false, "tcp") => "NOT ENCRYPTED (encrypt=off)",
        (false, _) => "NOT ENCRYPTED (only TCP can be)",
    };
    let withheld = match memory.withheld_bytes {
        0 => String::new(),
        withheld => format!(", {} for which the host has no room", bytes(withheld)),
    };
    vec![
        format!("{name} (member {number}) at {address} over {fabric}, authenticated by {secret}"),
        format!("cluster {cluster}, view {epoch}, {standing}"),
        quorum,
        format!("pages travel on {lanes}, {protection}"),
        format!(
            "memory {}: {} used ({} for metadata), {} free{withheld}",
            bytes(memory.budget_bytes),
            bytes(node.used_bytes),
            bytes(memory.metadata_bytes),
            bytes(memory.free_bytes),
        ),
    ]
}

fn describe_features(node: &NodeStatus) -> [String; 2] {
    [
        match &node.no_huge_folios {
            None => "huge folios on".into(),
            Some(reason) => format!("huge folios off: {reason}"),
        },
        match &node.no_priority {
            None => "priority for page faults on".into(),
            Some(reason) => format!("priority for page faults off: {reason}"),
        },
    ]
}

/// Lists the spill files of this node and of the other members.
fn describe_spill(node: &NodeStatus) -> Vec<String> {
    let line = |name: &str, spill: SpillStatus| {
        format!("spill on {name}: {} used, {} free", bytes(spill.used_bytes), bytes(spill.free_bytes))
    };
    let mut lines = Vec::from_iter(node.spill.map(|spill| line(&node.name, spill)));
    for member in &node.members {
        // A member without a spill file announces zeros.
        if let Some(spill) = member.spill
            && spill != SpillStatus::default()
            && member.id != node.id
        {
            lines.push(line(&member.name, spill));
        }
    }
    lines
}

fn describe_damage(report: &Report) -> String {
    let mut text = format!("unavailable pages {}", or_unknown(report.unavailable_pages));
    if let Some(silent) = &report.silent
        && !silent.is_empty()
    {
        text += &format!(" or more (no answer from {})", silent.join(", "));
    }
    if report.unavailable_pages.is_some_and(|pages| pages > 0) {
        let absent = report.status.node.absent.join(", ");
        text += &format!("; list the damaged files with: {}", check_command(&report.status));
        text += &format!("\nfailed members that have not returned their pages: {absent}");
    }
    text
}

/// Returns the command that lists the damaged files of a node's cluster.
pub(crate) fn check_command(status: &Status) -> String {
    match &status.mount {
        Some(mount) => format!("scifs check {}", mount.mountpoint.display()),
        None => "scifs check MOUNTPOINT".into(),
    }
}

fn describe_replication(totals: ReplicationTotals) -> Option<String> {
    let ReplicationTotals { files, under_replicated_files, under_replicated_bytes, unflushed_files } = totals;
    if files == 0 {
        return None;
    }
    if under_replicated_files == 0 && unflushed_files > 0 {
        return Some(format!(
            "replicated files {files}, {unflushed_files} with writes that a crash would lose; if that lasts \
             after the writers have stopped, add a node or free memory"
        ));
    }
    if under_replicated_files == 0 {
        return Some(format!("replicated files {files}, none under-replicated"));
    }
    Some(format!(
        "replicated files {files}, UNDER-REPLICATED {under_replicated_files} ({}); if that lasts, add a node \
         or free memory",
        bytes(under_replicated_bytes)
    ))
}

fn describe_state(state: &StateStatus) -> Vec<String> {
    let StateStatus { image, last, progress, error } = state;
    let mut lines = vec![match last {
        Some(last) => {
            let contents = contents(last.inodes, last.data_bytes);
            format!("last checkpoint {} in {image}: {contents}", age(last.time))
        }
        None => format!("no checkpoint yet in {image}"),
    }];
    if let Some(progress) = progress {
        lines.push(format!("writing a checkpoint: {} of {}", bytes(progress.done), bytes(progress.total)));
    }
    if let Some(error) = error {
        lines.push(format!("CHECKPOINT FAILED: {error}"));
    }
    lines
}

fn describe_departure(progress: &LeaveProgress) -> String {
    match &progress.blocker {
        Some(blocker) => format!("WAITING TO LEAVE: {blocker}, or discard its data with scifs leave --force"),
        None => {
            format!("leaving: {} of {} handed over", bytes(progress.moved_bytes), bytes(progress.total_bytes))
        }
    }
}

fn describe_mount(mount: &MountStatus) -> String {
    let files = &mount.files;
    format!(
        "mounted on {}, known files {}, open files {}, open handles {}, waiting {}, cache {}",
        mount.mountpoint.display(),
        files.known_files,
        files.open_files,
        files.open_handles,
        files.waiting,
        files.cache,
    )
}

/// Returns the total number of FUSE requests, if the node has a mount.
fn fuse_requests(metrics: &Snapshot) -> Option<u64> {
    let family = metrics.families.iter().find(|family| family.name == REQUESTS)?;
    let mut total = 0;
    for series in &family.series {
        if let Value::Histogram(latencies) = &series.value {
            total += latencies.count;
        }
    }
    Some(total)
}

fn describe_member(member: &MemberStatus) -> String {
    let role = if member.leads {
        "leader"
    } else if member.votes {
        "voter"
    } else if member.is_client {
        "client"
    } else {
        ""
    };
    let free = or_unknown(member.free_bytes.map(bytes));
    let load = or_unknown(member.load_per_mille.map(|load| format!("{}%", load / 10)));
    let number = member.number.to_string();
    member_row([&number, &member.name, &member.address, &bytes(member.memory_bytes), &free, &load, role])
}

fn member_row([number, name, address, memory, free, load, role]: [&str; 7]) -> String {
    format!("{number:>3}  {name:<20} {address:<24} {memory:>10} {free:>10} {load:>5}  {role}")
}

fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "?".into(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_what_is_under_replicated() {
        let show = |files, under_replicated_files, under_replicated_bytes| {
            let mut report = Report::default();
            report.status.replication = Some(ReplicationTotals {
                files,
                under_replicated_files,
                under_replicated_bytes,
                unflushed_files: 0,
            });
            describe(&report)
        };
        assert!(!show(0, 0, 0).contains("replicated"));
        assert!(show(3, 0, 0).contains("replicated files 3, none under-replicated"));
        assert!(show(3, 2, 4 << 20).contains("UNDER-REPLICATED 2 (4.0 MiB)"));
    }

    #[test]
    fn does_not_call_a_file_safe_whose_writes_are_not_on_the_replicas() {
        let totals = ReplicationTotals {
            files: 3,
            under_replicated_files: 0,
            under_replicated_bytes: 0,
            unflushed_files: 1,
        };
        let line = describe_replication(totals).unwrap();
        assert!(line.contains("1 with writes that a crash would lose") && !line.contains("none"), "{line}");
    }

    #[test]
    fn does_not_call_files_replicated_without_a_quorum() {
        let mut report = Report::default();
        report.status.replication = Some(ReplicationTotals { files: 3, ..ReplicationTotals::default() });
        report.status.node.no_quorum = Some("two of three voters are silent".into());
        assert!(!describe(&report).contains("replicated"));
    }

    #[test]
    fn marks_what_a_rejoining_node_does_not_know() {
        let text = describe(&Report::default());
        assert!(text.contains("(member ?)") && text.contains("unavailable pages ?"), "{text}");
    }
}
