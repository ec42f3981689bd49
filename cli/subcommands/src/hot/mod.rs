//! `scifs hot`: lists the most contended pages and suggests remedies.

mod names;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Access, AtFlags, CWD, accessat};
use serde::Serialize;
use serde_json::json;

use crate::paths;
use names::RowNames;
use scifs_command::nodes::{self, MountedNode};
use scifs_command::text::{count, file_name};
use scifs_command::{CliError, CommandError, print, print_json};
use scifs_control::exit::Exit;
use scifs_control::reports::hot::{ByteRanges, HotRow, Sharing};
use scifs_launcher::naming::Part;
use scifs_watch::SlowPath;

/// List the most contended pages, and the bytes that nodes write
///
/// Shows the pages that moved repeatedly between nodes in the last minute, so it also works just after a
/// program has exited. Sharing is true if several nodes change the same bytes, and false if they change
/// different bytes of one page. Loads are not observed. In a shared heap, such as that of a running
/// `scifs java`, it names the classes, fields, monitors and array elements instead of bytes. Also lists the
/// processes on the slow path. Omits files that you cannot read. Exits with status 32 if a member did not answer.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// A SciFS mountpoint, or any path below it
    mountpoint: PathBuf,
    /// Show at most this many rows
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    /// Clear the counters on all nodes, then measure for this long (1 to 60; only for the mount's owner)
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=60))]
    duration: Option<u64>,
    /// Print JSON, including each node's counts
    #[arg(long)]
    json: bool,
}

/// The number of nodes per row, and of byte ranges per node, in the text output.
const NODES_SHOWN_MAX: usize = 8;
const RANGES_SHOWN_MAX: usize = 4;

#[derive(Debug, thiserror::Error)]
#[error("the report is incomplete: no answer from {0}; see scifs status, and retry when it has settled")]
struct Incomplete(String);

impl CommandError for Incomplete {
    fn exit(&self) -> Exit {
        Exit::Failed
    }
}

#[derive(Debug, Serialize)]
struct Row {
    /// One of the file's names, or `None` if it was deleted.
    path: Option<String>,
    #[serde(flatten)]
    hot: HotRow,
    advice: &'static str,
    /// Present if the file is a heap.
    #[serde(skip_serializing_if = "Option::is_none")]
    names: Option<RowNames>,
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let MountedNode { mountpoint: root, node } = nodes::of_path(&args.mountpoint)?;
    let mut silent = Vec::new();
    if let Some(seconds) = args.duration {
        silent = node.hot(true)?.silent;
        std::thread::sleep(Duration::from_secs(seconds));
    }
    let report = node.hot(false)?;
    silent.extend(report.silent);
    silent.sort_unstable();
    silent.dedup();
    let total = report.rows.len() + report.rows_hidden;
    let mut rows = readable_rows(&root, report.rows);
    let hidden = total - rows.len();
    let omitted = rows.len().saturating_sub(args.limit.into());
    rows.truncate(args.limit.into());
    // Reading a page of a member that does not answer would block.
    if silent.is_empty() {
        names::add(&mut rows);
    }

    let slow_path = SlowPath::sample(&node)?;

    if args.json {
        let output = json!({
            "mountpoint": root.to_string_lossy(),
            "rows": rows,
            "rows_over_limit": omitted,
            "rows_hidden": hidden,
            "slow_path": slow_path.rows(),
            "silent": silent,
        });
        print_json(&output);
    } else {
        let mut lines = table(&rows);
        if total == 0 {
            lines.push("no contended pages".into());
        }
        if omitted > 0 {
            lines.push(format!("{} not shown; raise --limit", count(omitted as u64, "more row")));
        }
        if hidden > 0 {
            lines.push(format!("{} hidden: deleted or unreadable files", count(hidden as u64, "row")));
        }
        lines.extend(slow_path.text(args.limit.into()));
        print(&lines.join("\n"));
    }
    if silent.is_empty() { Ok(()) } else { Err(Incomplete(silent.join(", ")).into()) }
}

/// Keeps the rows of the files that this process may read. Without a path, that takes a capability.
fn readable_rows(root: &Path, rows: Vec<HotRow>) -> Vec<Row> {
    let is_privileged = scifs_command::is_privileged();
    let mut paths = paths::find(root, rows.iter().map(|row| row.inode).collect());
    paths.retain(|_, path| accessat(CWD, &*path, Access::READ_OK, AtFlags::EACCESS).is_ok());
    let readable = |hot: HotRow| {
        let path = paths.get(&hot.inode).map(|path| path.to_string_lossy().into_owned());
        (path.is_some() || is_privileged).then(|| Row { path, advice: advice(&hot), hot, names: None })
    };
    rows.into_iter().filter_map(readable).collect()
}

fn advice(row: &HotRow) -> &'static str {
    match (row.sharing, row.lazy, row.diffs > 0) {
        (Sharing::False, false, _) => {
            "Nodes write different bytes of one page. Pad each node's data to a multiple of 4096 bytes, or \
             use consistency=lazy. If they also read each other's bytes, exchange data less often."
        }
        (Sharing::False, true, true) => {
            "Nodes write different bytes of one lazy page, so every release sends a diff. Synchronize less \
             often, or pad each node's data to a multiple of 4096 bytes."
        }
        (Sharing::False, true, false) => {
            "The file is lazy, but this page moves whole, as it does if it holds a lock or is written with \
             write(2). Keep locks on pages of their own, and store through a mapping."
        }
        (Sharing::True, _, false) => {
            "Nodes write the same bytes. Batch the updates, or accumulate them on a page per node and \
             combine the results at the end. Move unrelated data to another page."
        }
        (Sharing::True, _, true) => {
            "Nodes write the same bytes of a lazy page. Batch the updates, or accumulate them per node. A \
             lock or barrier must order them: atomic instructions on lazy pages are not atomic across nodes."
        }
        (Sharing::OneWriter, _, false) => {
            "One node writes and the others fetch the page again. Write in batches, wait on a futex or \
             barrier instead of polling, and move read-only data to another page. Readers should open the \
             file read-only or use scifs exec."
        }
        (Sharing::OneWriter, _, true) => {
            "One node writes a lazy page of which others have copies, so every release sends a diff. Write \
             in batches, and move data that the others read to another page."
        }
        (Sharing::Unknown, ..) => {
            "The samples show too few changes. If the program does not use these pages, readahead moves \
             them: give each node its own range to sweep. If they hold a lock, take it less often. If they \
             are only read, open the file read-only or use scifs exec."
        }
    }
}

/// Formats the rows, followed by each distinct piece of advice.
fn table(rows: &[Row]) -> Vec<String> {
    let line = |[number, transfers, diffs, rate, idle, sharing, offset, pages, file]: [&str; 9]| {
        format!("{number:>3} {transfers:>10} {diffs:>8} {rate:>8} {idle:>4}  ")
            + &format!("{sharing:<10} {offset:>12} {pages:>5}  {file}")
    };
    let header = line(["#", "TRANSFERS", "DIFFS", "PER SEC", "IDLE", "SHARING", "OFFSET", "PAGES", "FILE"]);
    let mut lines = Vec::from_iter((!rows.is_empty()).then_some(header));
    let mut all_advice = Vec::<(&str, Vec<String>)>::new();
    for (number, Row { path, hot, advice, names }) in (1u32..).zip(rows) {
        lines.push(line([
            &number.to_string(),
            &hot.transfers.to_string(),
            &hot.diffs.to_string(),
            &format!("{:.0}", hot.per_second),
            &format!("{}s", hot.idle_seconds),
            hot.sharing.name(),
            &hot.offset.to_string(),
            &hot.pages.to_string(),
            &file_name(path.as_deref(), hot.inode),
        ]));
        lines.extend(details(hot, names.as_ref()).iter().map(|detail| format!("      {detail}")));
        match all_advice.iter_mut().find(|(text, _)| text == advice) {
            Some((_, numbers)) => numbers.push(format!("#{number}")),
            None => all_advice.push((advice, vec![format!("#{number}")])),
        }
    }
    for (advice, numbers) in all_advice {
        // One sentence per line.
        lines.push(format!("\nAdvice for {}:\n  {}", numbers.join(", "), advice.replace(". ", ".\n  ")));
    }
    lines
}

/// Describes what each node writes, starting with the writers.
fn details(row: &HotRow, names: Option<&RowNames>) -> Vec<String> {
    let (writers, others): (Vec<_>, Vec<_>) =
        row.nodes.iter().partition(|(_, node)| !node.writes.ranges.is_empty());
    let describe = |bytes: &ByteRanges, parts: Option<&Vec<Part>>| match parts.zip(names) {
        Some((parts, names)) if !parts.is_empty() => list(parts, &names.suspects.parts),
        _ => format!("bytes {}", ranges(bytes)),
    };
    let has_writers = !writers.is_empty();
    let writers = writers.iter().map(|(name, node)| {
        format!("{name} writes {}", describe(&node.writes, names.and_then(|names| names.writes.get(*name))))
    });
    let others = others
        .iter()
        .map(|(name, node)| format!("{name} fetched {}, no writes seen", count(node.received, "page")));
    let mut lines = abbreviate(writers.chain(others).collect(), NODES_SHOWN_MAX);
    if !row.overlap.ranges.is_empty() {
        lines.push(format!(
            "several nodes write {}",
            describe(&row.overlap, names.map(|names| &names.overlap))
        ));
    }
    if let Some(names) = names
        && !has_writers
        && !names.contents.is_empty()
    {
        lines.push(format!("holds {}", list(&names.contents, &[])));
    }
    lines
}

/// Mentions each name once, even if several objects have it, and starts with the suspects.
fn list(parts: &[Part], suspects: &[Part]) -> String {
    let first = parts.iter().filter(|part| suspects.contains(part));
    let mut names: Vec<_> = first.chain(parts).map(Part::to_string).collect();
    let mut seen = HashSet::new();
    names.retain(|name| seen.insert(name.clone()));
    abbreviate(names, RANGES_SHOWN_MAX).join(", ")
}

fn ranges(bytes: &ByteRanges) -> String {
    let all = bytes.ranges.iter().map(|range| match range.length {
        1 => range.offset.to_string(),
        length => format!("{}-{}", range.offset, range.offset + length - 1),
    });
    abbreviate(all.collect(), RANGES_SHOWN_MAX).join(", ")
}

fn abbreviate(mut items: Vec<String>, max: usize) -> Vec<String> {
    if items.len() > max {
        items.truncate(max);
        items.push("and more (see --json)".into());
    }
    items
}
