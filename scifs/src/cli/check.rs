//! `scifs check`: lists the files that have unavailable pages.
//!
//! The daemon reports inode numbers. This process finds their paths by reading directories, so it reveals
//! only names that its user may list anyway.

use std::collections::BTreeMap;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::json;

use super::{CliError, CommandError, print, query};
use crate::daemon::DamageReport;
use crate::daemon::control::{ControlError, mounts};
use crate::exit::Exit;
use crate::namespace::{Inode, pages};

/// List the files that cannot be read completely because pages are unavailable
///
/// Checks the whole file system without reading or moving any data. Exits with status 32 if a file is damaged
/// or a member did not answer.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// A SciFS mountpoint, or any path below it
    mountpoint: PathBuf,
    /// Print JSON, including every byte range
    #[arg(long)]
    json: bool,
}

/// The number of byte ranges per file in the text output.
const RANGES_SHOWN_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error(
        "some data is unavailable; if a node is paused or disconnected, let it rejoin without restarting it; \
         if it has crashed, restore the listed files from a copy or delete them"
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
struct ByteRange {
    offset: u64,
    length: u64,
}

/// Asks the daemon that serves a path for its report, and returns that with the mountpoint.
fn request_report(path: &Path) -> Result<(PathBuf, DamageReport), CliError> {
    let mounted = mounts::containing(path).map_err(CliError::MountTable)?;
    let not_mounted = || CliError::NodeSelection(format!("{} is not on a SciFS mount", path.display()));
    let root = mounted.ok_or_else(not_mounted)?.mountpoint;
    let report = serde_json::from_value(query::request_node(Some(&root.to_string_lossy()), "check")?)
        .map_err(|error| ControlError::Request { request: "check".into(), reason: error.to_string() })?;
    Ok((root, report))
}

/// Returns the number of a file's pages that are known to be unavailable.
pub(super) fn unavailable_pages(path: &Path) -> u64 {
    let (Ok(file), Ok((_, report))) = (path.metadata(), request_report(path)) else { return 0 };
    let ranges = report.ranges.iter().filter(|(inode, ..)| *inode == file.ino());
    ranges.map(|(_, offset, end)| pages(end - offset)).sum()
}

pub(super) fn run(args: &Args) -> Result<(), CliError> {
    let (root, report) = request_report(&args.mountpoint)?;
    let mountpoint = root.to_string_lossy();
    let mut files = BTreeMap::new();
    for &(inode, offset, end) in &report.ranges {
        let file = files.entry(inode).or_insert_with(|| DamagedFile { inode, ..DamagedFile::default() });
        file.unavailable_pages += pages(end - offset);
        file.ranges.push(ByteRange { offset, length: end - offset });
    }
    find_paths(&root, &mut files);
    let mut files: Vec<_> = files.into_values().collect();
    files.sort_by(|a, b| a.path.cmp(&b.path));

    if args.json {
        let output = json!({
            "mountpoint": mountpoint,
            "unavailable_pages": report.unavailable_pages,
            "damaged_files": files,
            "truncated": report.truncated,
            "silent": report.silent,
        });
        print(&format!("{output:#}"));
    } else {
        let lines: Vec<_> = files.iter().map(describe).chain([summary(&report, files.len())]).collect();
        print(&lines.join("\n"));
    }
    if !report.silent.is_empty() {
        return Err(CheckError::Incomplete(report.silent.join(", ")).into());
    }
    if files.is_empty() { Ok(()) } else { Err(CheckError::Damaged.into()) }
}

/// Walks the tree until every file has a path. Skips unreadable directories and other file systems.
fn find_paths(root: &Path, files: &mut BTreeMap<Inode, DamagedFile>) {
    let (mut missing, mut pending, mut device) = (files.len(), vec![root.to_path_buf()], None);
    while missing > 0
        && let Some(dir) = pending.pop()
    {
        if !dir
            .symlink_metadata()
            .is_ok_and(|metadata| metadata.dev() == *device.get_or_insert(metadata.dev()))
        {
            continue;
        }
        for entry in dir.read_dir().into_iter().flatten().map_while(Result::ok) {
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push(entry.path());
            } else if let Some(file) = files.get_mut(&entry.ino()).filter(|file| file.path.is_none()) {
                file.path = Some(entry.path().to_string_lossy().into_owned());
                missing -= 1;
            }
        }
    }
}

fn describe(file: &DamagedFile) -> String {
    let name = match &file.path {
        // Other users choose these names, which must not control the terminal.
        Some(path) if path.contains(char::is_control) => format!("{path:?}"),
        Some(path) => path.clone(),
        None => format!("inode {} (no accessible path)", file.inode),
    };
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
    format!("{files}, {}{note}", count(report.unavailable_pages, "unavailable page"))
}

fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
