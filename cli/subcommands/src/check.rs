//! `scifs check`: lists the files that have unavailable pages or have rolled back.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;
use serde_json::json;

use crate::paths;
use scifs_command::nodes::{self, MountedNode};
use scifs_command::text::{count, file_name};
use scifs_command::{CliError, CommandError, print, print_json};
use scifs_control::Client;
use scifs_control::exit::Exit;
use scifs_control::files::{Inode, pages};
use scifs_control::reports::damage::{DamageDetail, DamageReport, MemberScrub};

/// List the files that have unavailable pages or have rolled back
///
/// Checks the whole file system. Nodes with spill= read their spill files, and repair damaged pages from
/// intact copies. If another user has mounted the file system, that step is left out, and only the files that
/// you may read are listed.
///
/// Exits with status 32 if a file is damaged or a member did not answer. A file that has rolled back is
/// readable and has all synced data, so it does not count as damaged.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// A SciFS mountpoint, or any path below it
    mountpoint: PathBuf,
    /// Print JSON, including every byte range
    #[arg(long)]
    json: bool,
}

/// The number of byte ranges per file in the text output.
const RANGES_SHOWN_MAX: usize = 8;

const SCRUB_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(
        "some data is unavailable; if a node is paused or disconnected, let it rejoin without restarting it; \
         otherwise restore the listed files from a copy or delete them"
    )]
    Damaged,
    #[error("the check is incomplete: no answer from {0}; see scifs status, and retry when it has settled")]
    Incomplete(String),
}

impl CommandError for CheckError {
    fn exit(&self) -> Exit {
        Exit::Failed
    }
}

#[derive(Debug, Default, Serialize)]
struct DamagedFile {
    /// One of the file's names, or `None` if this user cannot list any.
    path: Option<String>,
    inode: Inode,
    unavailable_pages: u64,
    ranges: Vec<ByteRange>,
}

#[derive(Debug, Serialize)]
struct RolledBackFile {
    path: Option<String>,
    inode: Inode,
}

#[derive(Debug, Serialize)]
struct ByteRange {
    offset: u64,
    length: u64,
}

/// Returns the number of a file's pages that are known to be unavailable.
pub(crate) fn unavailable_pages(path: &Path) -> u64 {
    let Ok(file) = path.metadata() else { return 0 };
    let Ok(mounted) = nodes::of_path(path) else { return 0 };
    let Ok(report) = mounted.node.damage(DamageDetail::Ranges) else { return 0 };
    let ranges = report.ranges.iter().filter(|(inode, ..)| *inode == file.ino());
    ranges.map(|(_, offset, end)| pages(end - offset)).sum()
}

/// Has all members scrub their spill files, and waits for them. Gives up as soon as some do not answer,
/// because the repairs of the others would wait for those, and returns their names.
fn scrub(node: &Client) -> Result<Vec<String>, CliError> {
    let mut members = node.scrub(true)?;
    let ticket = |member: &MemberScrub| Some((member.id.clone(), member.progress?.requested));
    let tickets: BTreeMap<String, u64> = members.iter().filter_map(ticket).collect();
    loop {
        let mut silent = Vec::new();
        let mut is_running = false;
        for member in members {
            let ticket = tickets.get(&member.id).copied().unwrap_or(0);
            // A member that has rejoined counts from zero, and has forgotten the request.
            match member.progress.filter(|progress| progress.requested >= ticket) {
                Some(progress) => is_running |= progress.completed < ticket,
                None => silent.push(member.name),
            }
        }
        if !is_running || !silent.is_empty() {
            return Ok(silent);
        }
        std::thread::sleep(SCRUB_POLL_INTERVAL);
        members = node.scrub(false)?;
    }
}

fn has_spilled_pages(node: &Client) -> Result<bool, CliError> {
    let status = node.status()?.node;
    let mut spills = status.members.iter().filter_map(|member| member.spill).chain(status.spill);
    Ok(spills.any(|spill| spill.used_bytes > 0))
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let MountedNode { mountpoint: root, node } = nodes::of_path(&args.mountpoint)?;
    let mut unscrubbed = Vec::new();
    if !node.is_observer() {
        unscrubbed = scrub(&node)?;
    } else if has_spilled_pages(&node)? {
        eprintln!(
            "scifs: spill files are not verified; for that, run this command as the user who mounted it"
        );
    }
    let mut report = node.damage(DamageDetail::Ranges)?;
    report.silent.extend(unscrubbed);
    report.silent.sort_unstable();
    report.silent.dedup();
    let mountpoint = root.to_string_lossy();
    let inodes = report.ranges.iter().map(|(inode, ..)| inode).chain(&report.rolled_back);
    let paths = paths::find(&root, inodes.copied().collect());
    let path_of = |inode| paths.get(&inode).map(|path| path.to_string_lossy().into_owned());
    let mut rolled_back: Vec<_> =
        report.rolled_back.iter().map(|&inode| RolledBackFile { path: path_of(inode), inode }).collect();
    rolled_back.sort_by(|a, b| a.path.cmp(&b.path));
    let mut files = BTreeMap::new();
    for &(inode, offset, end) in &report.ranges {
        let file = files.entry(inode).or_insert_with(|| DamagedFile {
            path: path_of(inode),
            inode,
            ..DamagedFile::default()
        });
        file.unavailable_pages += pages(end - offset);
        file.ranges.push(ByteRange { offset, length: end - offset });
    }
    let mut files: Vec<_> = files.into_values().collect();
    files.sort_by(|a, b| a.path.cmp(&b.path));

    if args.json {
        let output = json!({
            "mountpoint": mountpoint,
            "unavailable_pages": report.unavailable_pages,
            "damaged_files": files,
            "rolled_back_files": rolled_back,
            "pages_hidden": report.pages_hidden,
            "truncated": report.truncated,
            "silent": report.silent,
        });
        print_json(&output);
    } else {
        let mut lines: Vec<_> = files.iter().map(describe).collect();
        for file in &rolled_back {
            let name = file_name(file.path.as_deref(), file.inode);
            lines.push(format!("{name}: rolled back; writes that were not synced may be missing"));
        }
        lines.push(summary(&report, files.len()));
        print(&lines.join("\n"));
    }
    if !report.silent.is_empty() {
        return Err(CheckError::Incomplete(report.silent.join(", ")).into());
    }
    if files.is_empty() && report.pages_hidden == 0 { Ok(()) } else { Err(CheckError::Damaged.into()) }
}

fn describe(file: &DamagedFile) -> String {
    let name = file_name(file.path.as_deref(), file.inode);
    let shown = file.ranges.iter().take(RANGES_SHOWN_MAX);
    let mut ranges: Vec<_> =
        shown.map(|ByteRange { offset, length }| format!("{offset}-{}", offset + length - 1)).collect();
    if file.ranges.len() > RANGES_SHOWN_MAX {
        ranges.push(format!("and {} more (see --json)", file.ranges.len() - RANGES_SHOWN_MAX));
    }
    format!("{name}: {}, bytes {}", count(file.unavailable_pages, "unavailable page"), ranges.join(", "))
}

fn summary(report: &DamageReport, files: usize) -> String {
    let files = count(files as u64, "damaged file");
    let note = match (report.silent.is_empty(), report.truncated) {
        (false, _) => " (incomplete)",
        (_, true) => " (the list is truncated; check again after repairing these files)",
        _ => "",
    };
    let mut text = format!("{files}, {}{note}", count(report.unavailable_pages, "unavailable page"));
    if report.pages_hidden > 0 {
        text += &format!("; {} in files that you cannot read", report.pages_hidden);
    }
    if !report.rolled_back.is_empty() {
        let files = count(report.rolled_back.len() as u64, "file");
        text += &format!("; {files} rolled back (to accept one: setfattr -n user.scifs.torn -v 0 FILE)");
    }
    text
}
