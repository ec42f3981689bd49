//! `scifs exec`: executes a command with an `LD_PRELOAD` library that moves its SciFS mappings to the fast
//! path (userfaultfd).

mod library;
mod program;
mod shm;

use std::env;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use program::ProgramKind;
use scifs::exit::Exit;
use scifs_command::{CliError, CommandError};

pub(super) use library::find as find_library;

/// Run a program with its SciFS mappings on the fast path
///
/// Shared mappings of SciFS files are served through userfaultfd instead of the page cache. This is faster,
/// and lets several nodes read a page concurrently even if the file is open for writing. It works for
/// dynamically linked programs and their children. Static or setuid programs, and users without access to
/// userfaultfd, fall back to FUSE, which is slower but equally coherent. The exit code is the program's.
///
/// pthread mutexes, condition variables, rwlocks, barriers and semaphores in those mappings work across
/// nodes. Every process that uses such an object must be dynamically linked and run under scifs exec.
///
/// Example: scifs exec -- python3 job.py /dsm/data
#[derive(Debug, clap::Args)]
#[command(override_usage = "scifs exec [OPTIONS] [--] COMMAND [ARGUMENT]...")]
pub(super) struct Args {
    /// Report on stderr which path each mapping uses, and why
    #[arg(short, long)]
    verbose: bool,
    /// Keep the objects of shm_open and sem_open in this directory on a SciFS mount, instead of /dev/shm
    ///
    /// Programs on all nodes then share them by name. The directory is created if its parent exists.
    #[arg(long, value_name = "DIR")]
    shm: Option<PathBuf>,
    /// Use the fast path without privileges, at the cost of EFAULT from system calls on mapped memory
    ///
    /// If the user may not create a full userfaultfd, use one that handles only the program's own loads and
    /// stores. A system call such as read or write then fails with EFAULT if its buffer is in a page that is
    /// not currently mapped. If the daemon does not run as root, children inherit mappings only from fork(3),
    /// not from a raw clone(2). Sets SCIFS_USER_MODE_ONLY=1, which libscifs honors too.
    #[arg(long)]
    user_mode_only: bool,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ExecError {
    #[error(
        "cannot find {name} (tried {paths}); build it with `cargo build -p scifs-preload`, install it \
         with `cargo xtask install`, or set SCIFS_PRELOAD to its path"
    )]
    NoLibrary { name: &'static str, paths: String },
    #[error(
        "cannot preload {path} because the path contains a space, colon or dollar sign; \
         copy the library elsewhere and set SCIFS_PRELOAD to its path"
    )]
    BadPath { path: PathBuf },
    #[error("command {name:?} not found in PATH; install it or give its full path")]
    NotFound { name: OsString },
    #[error("cannot run {path}: {source}")]
    Run { path: PathBuf, source: io::Error },
    #[error("cannot use {path} for --shm: {source}; pass a directory on a SciFS mount, such as /dsm/shm")]
    Shm { path: PathBuf, source: io::Error },
}

impl CommandError for ExecError {
    fn exit(&self) -> Exit {
        match self {
            Self::NoLibrary { .. } | Self::BadPath { .. } | Self::Run { .. } => Exit::System,
            Self::NotFound { .. } | Self::Shm { .. } => Exit::Usage,
        }
    }
}

const PRELOAD: &str = "LD_PRELOAD";
/// Enables diagnostics in the preload library.
const VERBOSE: &str = "SCIFS_VERBOSE";
/// Tells the preload library the directory of `--shm`.
const SHM: &str = "SCIFS_SHM";

/// Replaces this process with the command. Returns only on failure.
pub(super) fn run(args: &Args) -> Result<(), CliError> {
    let Some((name, arguments)) = args.command.split_first() else { return Ok(()) };
    let library = library::find()?;
    let path = program::find(name, env::var_os("PATH").as_deref())
        .ok_or_else(|| ExecError::NotFound { name: name.clone() })?;
    let program = ProgramKind::inspect(&path);
    if args.verbose
        && let Some(fallback_reason) = program.fallback_reason()
    {
        eprintln!("scifs: {} {fallback_reason}", path.display());
    }
    let mut command = Command::new(&path);
    command.arg0(name).args(arguments);
    if program.tolerates_preload() {
        command.env(PRELOAD, prepend_preload(&library, env::var_os(PRELOAD).as_deref()));
    }
    if args.verbose {
        command.env(VERBOSE, "1");
    }
    if let Some(path) = &args.shm {
        command.env(SHM, shm::prepare(path).map_err(|source| ExecError::Shm { path: path.clone(), source })?);
    }
    if args.user_mode_only {
        command.env(scifs_client::sys::USER_MODE_ONLY_VARIABLE, "1");
    }
    let source = command.exec();
    Err(ExecError::Run { path, source }.into())
}

/// Prepends `library` to an existing `LD_PRELOAD` value, unless the value is exactly that library.
fn prepend_preload(library: &std::path::Path, existing: Option<&OsStr>) -> OsString {
    let mut list = library.as_os_str().to_owned();
    if let Some(existing) =
        existing.filter(|existing| !existing.is_empty() && *existing != library.as_os_str())
    {
        list.push(":");
        list.push(existing);
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preserves_existing_preloads() {
        let library = std::path::Path::new("/a/b.so");
        assert_eq!(prepend_preload(library, None), "/a/b.so");
        assert_eq!(prepend_preload(library, Some(OsStr::new("/a/b.so"))), "/a/b.so");
        assert_eq!(prepend_preload(library, Some(OsStr::new("x.so y.so"))), "/a/b.so:x.so y.so");
    }
}
