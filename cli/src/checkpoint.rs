//! `scifs checkpoint` and `scifs restore`: save the file system in an image, and bring it back.

use std::path::{Path, PathBuf};
use std::time::Instant;

use indicatif::HumanBytes;
use rustix::fs::StatVfsMountFlags;
use serde_json::json;

use crate::errors::image_error;
use scifs::checkpoint::image::{self, Image, WriteOptions};
use scifs::daemon::control::{self, RemoteSource};
use scifs_command::{CliError, CommandError, nodes, print, print_json};
use scifs_control::exit::Exit;
use scifs_control::reports::checkpoint::Summary;
use scifs_control::{Client, mounts};
use scifs_subcommands::progress::{age, contents, with_bar};
use serde::Serialize;

/// Save the whole file system in an image, while programs run
///
/// The image holds all files as they were at one instant. If it exists, only the changes are written, and its
/// previous checkpoint stays usable until the new one is complete. Only its owner can read it.
///
/// Run it as root, or as the user of the local daemon if that user can read all files.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example:\n  scifs checkpoint /dsm /var/backups/dsm.img\n  scifs restore /var/backups/dsm.img /dsm"
)]
pub(crate) struct CheckpointArgs {
    /// Mountpoint, name or control socket path of a local node
    mountpoint: String,
    /// The image to create or update
    image: PathBuf,
    /// Read all pages and compare them with the image, which repairs corrupt pages in it
    #[arg(long)]
    full: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Bring back the files of an image, at their original addresses
///
/// The cluster may have any number of nodes. Refuses if the image is damaged or does not fit, or if one of
/// its top-level names or addresses is in use. The files appear only once they are complete.
///
/// Run it as root, or as the user of the local daemon if all files in the image belong to that user.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// An image from scifs checkpoint, or the checkpoint.img of a state= directory
    image: PathBuf,
    /// Mountpoint, name or control socket path of a local node
    #[arg(required_unless_present = "verify")]
    mountpoint: Option<String>,
    /// Only check the image's checksums
    #[arg(long, conflicts_with = "mountpoint")]
    verify: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, thiserror::Error)]
enum CheckpointError {
    #[error("{0} is on SciFS, and would end with its cluster; choose a path on a disk")]
    Volatile(PathBuf),
    #[error("an image covers the whole file system, not the path {path}; specify {mountpoint}")]
    Subdirectory { path: String, mountpoint: PathBuf },
    #[error("{0} is mounted read-only; restore through another node")]
    ReadOnly(String),
    #[error("cannot restore {image}: {reason}")]
    Restore { image: PathBuf, reason: String },
}

impl CommandError for CheckpointError {
    fn exit(&self) -> Exit {
        if matches!(self, Self::Restore { .. }) { Exit::Failed } else { Exit::Usage }
    }
}

/// The output of `scifs checkpoint --json`.
#[derive(Serialize)]
struct Saved {
    #[serde(flatten)]
    summary: Summary,
    seconds: f64,
}

pub(crate) fn checkpoint(args: &CheckpointArgs) -> Result<(), CliError> {
    let source = RemoteSource::new(find_node(&args.mountpoint)?.socket());
    let start = Instant::now();
    if let Ok(path) = std::path::absolute(&args.image)
        && let Some(directory) = path.parent()
        && let Ok(Some(_)) = mounts::containing(directory)
    {
        return Err(CheckpointError::Volatile(args.image.clone()).into());
    }
    let options = WriteOptions { full: args.full, keep_unrelated: false };
    let summary = with_bar("writing", |on_progress| image::write(&source, &args.image, options, on_progress))
        .map_err(image_error)?;
    let seconds = start.elapsed().as_secs_f64();
    if args.json {
        print_json(&Saved { summary, seconds });
    } else {
        let contents = contents(summary.inodes, summary.data_bytes);
        let written = HumanBytes(summary.written_bytes);
        print(&format!("saved {contents} in {}; wrote {written} in {seconds:.1} s", args.image.display()));
    }
    Ok(())
}

pub(crate) fn restore(args: &RestoreArgs) -> Result<(), CliError> {
    let node = args.mountpoint.as_deref().map(find_node).transpose()?;
    let start = Instant::now();
    if let Some(mountpoint) = &args.mountpoint
        && is_read_only_mount(mountpoint)
    {
        return Err(CheckpointError::ReadOnly(mountpoint.clone()).into());
    }
    let image = Image::open(&args.image).map_err(image_error)?;
    with_bar("verifying", |on_progress| image.verify(on_progress)).map_err(image_error)?;
    if let Some(node) = node {
        let warning = with_bar("restoring", |on_progress| control::restore(&node, &image, on_progress))
            .map_err(|reason| CheckpointError::Restore { image: args.image.clone(), reason })?;
        if let Some(warning) = warning {
            eprintln!("scifs: {warning}");
        }
    }
    let Summary { time, inodes, data_bytes, .. } = image.summary();
    let seconds = start.elapsed().as_secs_f64();
    if args.json {
        print_json(&json!({ "time": time, "inodes": inodes, "data_bytes": data_bytes, "seconds": seconds }));
    } else {
        let verb = if args.verify { "verified" } else { "restored" };
        let contents = contents(inodes, data_bytes);
        print(&format!("{verb} {contents} from the checkpoint of {} in {seconds:.1} s", age(time)));
    }
    Ok(())
}

/// Returns whether a node argument is a path on a read-only mount.
fn is_read_only_mount(node: &str) -> bool {
    node.contains('/')
        && rustix::fs::statvfs(node).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Resolves a node argument, and checks that the node is ready.
fn find_node(argument: &str) -> Result<Client, CliError> {
    if let Ok(Some(mounted)) = mounts::containing(Path::new(argument))
        && argument.contains('/')
        && Path::new(argument).canonicalize().is_ok_and(|path| path != mounted.mountpoint)
    {
        let error = CheckpointError::Subdirectory { path: argument.into(), mountpoint: mounted.mountpoint };
        return Err(error.into());
    }
    let node = nodes::resolve(argument)?;
    // This is the cheapest request that a starting node refuses.
    node.leave_progress()?;
    Ok(node)
}
