//! `scifs watch`: prints the changes to a file or directory. The crate `scifs-watch` is unrelated; it has the
//! displays of `scifs top` and `scifs dashboard`.

use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use scifs_client::Error;
use scifs_client::watch::{Event, Options, Watch};
use scifs_command::text::printable;
use scifs_command::{CliError, CommandError};
use scifs_control::exit::Exit;
use serde_json::json;

/// Print the changes to a file or directory, from all nodes
///
/// Each line has a revision, an event and a path. All nodes report the same changes in the same order, with
/// the same revisions. Only the names that you may list are reported. The events are:
///
/// create, remove, rename, exchange: as with the system calls. A file that moves into or out of the watched
/// directories is reported as created or removed.
///
/// attrib: the mode, owner, times or extended attributes were set, or the file was truncated.
///
/// write: the file was written and closed.
///
/// gap: events are missing because this command fell behind, or this node was cut off. List the files again.
///
/// The command runs until it is interrupted or the directory is removed.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// A directory or file on a SciFS mount
    path: PathBuf,
    /// Include subdirectories
    #[arg(short, long)]
    recursive: bool,
    /// Begin with the changes after this revision; 0 stands for the oldest that has not expired
    #[arg(long, value_name = "REVISION")]
    since: Option<u64>,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

#[derive(Debug, thiserror::Error)]
enum WatchError {
    #[error(transparent)]
    Watch(#[from] Error),
    #[error("cannot write to stdout: {0}")]
    Output(io::Error),
}

impl CommandError for WatchError {
    fn exit(&self) -> Exit {
        match self {
            Self::Watch(Error::Open { .. } | Error::NotOurs { .. } | Error::RevisionAhead { .. }) => {
                Exit::Usage
            }
            _ => Exit::Failed,
        }
    }
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    match print_events(args) {
        Err(WatchError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => Ok(result?),
    }
}

fn print_events(args: &Args) -> Result<(), WatchError> {
    let watch = Watch::open(&args.path, Options { recursive: args.recursive, since: args.since })?;
    // Scripts wait for this line before they list the files or cause a change.
    eprintln!("watching {} from revision {}", shown(&args.path), watch.since());
    loop {
        let event = match watch.next(None) {
            Ok(Some(event)) => event,
            Ok(None) | Err(Error::Interrupted) => continue,
            Err(error) => return Err(error.into()),
        };
        let line = if args.json { json_line(&event) } else { text_line(&event) };
        writeln!(io::stdout(), "{line}").map_err(WatchError::Output)?;
        if event.is_last {
            return Ok(());
        }
    }
}

fn shown(path: &Path) -> String {
    path.to_str().map_or_else(|| format!("{path:?}"), printable)
}

fn text_line(event: &Event) -> String {
    let mut line = format!("{} {} {}", event.revision, event.kind.name(), shown(&event.path));
    if let Some(new_path) = &event.new_path {
        line += &format!(" -> {}", shown(new_path));
    }
    line
}

fn json_line(event: &Event) -> String {
    let mut line = json!({
        "revision": event.revision,
        "event": event.kind.name(),
        "inode": event.inode,
        "is_directory": event.is_directory,
    });
    for (key, path) in [("path", Some(&event.path)), ("new_path", event.new_path.as_ref())] {
        let Some(path) = path else { continue };
        line[key] = path.to_string_lossy().into();
        // A JSON string cannot represent every name.
        if path.to_str().is_none() {
            line[format!("{key}_bytes")] = path.as_os_str().as_bytes().into();
        }
    }
    line.to_string()
}
