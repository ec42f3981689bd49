//! `scifs checkpoint` and `scifs restore`: save the file system in an image, and bring it back.

use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use indicatif::{HumanBytes, HumanDuration, ProgressBar, ProgressStyle};
use rustix::fs::StatVfsMountFlags;
use serde_json::json;

use super::leave::{POLL_INTERVAL, WAITING_TEMPLATE};
use super::report::count;
use super::{CliError, CommandError, print, query};
use scifs::checkpoint::image::{self, Image, ImageError, Progress, WriteOptions};
use scifs::checkpoint::source::CutError;
use scifs::daemon::control::{self, RemoteSource, mounts};
use scifs::exit::Exit;

/// Save the whole file system in an image, while programs keep running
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

const TEMPLATE: &str = "{msg} [{wide_bar}] {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left";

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

impl CommandError for ImageError {
    fn exit(&self) -> Exit {
        match self {
            Self::NotAnImage(_) | Self::Owner(_) | Self::Cut(CutError::Denied(_)) => Exit::Usage,
            _ => Exit::Failed,
        }
    }
}

pub(crate) fn checkpoint(args: &CheckpointArgs) -> Result<(), CliError> {
    let (source, start) = (RemoteSource::new(find_node(&args.mountpoint)?), Instant::now());
    let directory = std::path::absolute(&args.image).ok().and_then(|path| Some(path.parent()?.to_owned()));
    if directory.is_some_and(|directory| matches!(mounts::containing(&directory), Ok(Some(_)))) {
        return Err(CheckpointError::Volatile(args.image.clone()).into());
    }
    let options = WriteOptions { full: args.full, keep_unrelated: false };
    let summary =
        with_bar("writing", |on_progress| image::write(&source, &args.image, options, on_progress))?;
    let seconds = start.elapsed().as_secs_f64();
    print(&if args.json {
        let mut result = json!(summary);
        result["seconds"] = seconds.into();
        format!("{result:#}")
    } else {
        let (contents, written) =
            (contents(summary.inodes, summary.data_bytes), HumanBytes(summary.written_bytes));
        format!("saved {contents} in {}; wrote {written} in {seconds:.1} s", args.image.display())
    });
    Ok(())
}

pub(crate) fn restore(args: &RestoreArgs) -> Result<(), CliError> {
    let (socket, start) = (args.mountpoint.as_deref().map(find_node).transpose()?, Instant::now());
    let is_read_only = |path: &&String| {
        path.contains('/')
            && rustix::fs::statvfs(*path).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY))
    };
    if let Some(mountpoint) = args.mountpoint.as_ref().filter(is_read_only) {
        return Err(CheckpointError::ReadOnly(mountpoint.clone()).into());
    }
    let image = Image::open(&args.image)?;
    with_bar("verifying", |on_progress| image.verify(on_progress))?;
    if let Some(socket) = socket {
        let warning = with_bar("restoring", |on_progress| control::restore(&socket, &image, on_progress))
            .map_err(|reason| CheckpointError::Restore { image: args.image.clone(), reason })?;
        if let Some(warning) = warning {
            eprintln!("scifs: {warning}");
        }
    }
    let (summary, seconds) = (image.summary(), start.elapsed().as_secs_f64());
    print(&if args.json {
        let (time, inodes, data_bytes) = (summary.time, summary.inodes, summary.data_bytes);
        format!(
            "{:#}",
            json!({ "time": time, "inodes": inodes, "data_bytes": data_bytes, "seconds": seconds })
        )
    } else {
        let (verb, contents) =
            (if args.verify { "verified" } else { "restored" }, contents(summary.inodes, summary.data_bytes));
        format!("{verb} {contents} from the checkpoint of {} in {seconds:.1} s", age(summary.time))
    });
    Ok(())
}

/// Returns the control socket of a running node.
fn find_node(node: &str) -> Result<PathBuf, CliError> {
    if let Ok(Some(mounted)) = mounts::containing(Path::new(node))
        && node.contains('/')
        && Path::new(node).canonicalize().is_ok_and(|path| path != mounted.mountpoint)
    {
        return Err(
            CheckpointError::Subdirectory { path: node.into(), mountpoint: mounted.mountpoint }.into()
        );
    }
    let socket = query::resolve_socket(node)?;
    query::request_socket(&socket.to_string_lossy(), "leave-progress")?;
    Ok(socket)
}

pub(crate) fn contents(inodes: u64, data_bytes: u64) -> String {
    format!("{} and {} of data", count(inodes, "inode"), HumanBytes(data_bytes))
}

/// Formats a time, given in seconds since the Unix epoch, relative to the present.
pub(crate) fn age(time: u64) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("{} ago", HumanDuration(now.saturating_sub(std::time::Duration::from_secs(time))))
}

/// Runs `work` with a progress bar, which is drawn only on a terminal.
pub(crate) fn with_bar<T>(label: &'static str, work: impl FnOnce(&mut dyn FnMut(Progress)) -> T) -> T {
    let bar = ProgressBar::no_length();
    draw(&bar, label, Progress::default());
    if !bar.is_hidden() {
        bar.enable_steady_tick(POLL_INTERVAL);
    }
    let result = work(&mut |progress| draw(&bar, label, progress));
    bar.finish_and_clear();
    result
}

pub(crate) fn draw(bar: &ProgressBar, label: &'static str, progress: Progress) {
    if bar.length() != Some(progress.total) {
        if let Ok(style) =
            ProgressStyle::with_template(if progress.total == 0 { WAITING_TEMPLATE } else { TEMPLATE })
        {
            bar.set_style(style);
        }
        bar.set_length(progress.total);
        bar.set_message(label);
    }
    bar.set_position(progress.done);
}
