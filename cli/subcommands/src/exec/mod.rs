//! `scifs exec`: executes a command so that its SciFS mappings take the fast path (userfaultfd). Programs that
//! call glibc get an `LD_PRELOAD` library, and all others a [`runtime`] that calls the library for them.

mod library;
mod process;
mod shm;

use std::env;
use std::ffi::{CStr, OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use scifs_client::attach::VERBOSE_VARIABLE;
use scifs_client::program::{self, ProgramKind};
use scifs_client::runtime::{self, COMMAND_VARIABLE, INTERCEPT_VARIABLE, Launch};
use scifs_client::sys::USER_MODE_ONLY_VARIABLE;
use scifs_command::{CliError, CommandError, installed};
use scifs_control::exit::Exit;

pub(super) use library::find as find_library;

/// Run a program with its SciFS mappings on the fast path
///
/// Shared mappings of SciFS files are served through userfaultfd instead of the page cache. This is faster,
/// and lets several nodes read a page concurrently even if the file is open for writing. It works for
/// programs in any language, including Go, static and musl executables, and for their children. If a privilege
/// is missing, the program falls back to FUSE, which is slower but equally coherent, and a warning names the
/// fix. The exit code is the program's.
///
/// pthread mutexes, condition variables, rwlocks, barriers and semaphores in those mappings work across
/// nodes. Every process that uses such an object must use glibc dynamically and run under scifs exec.
///
/// Example: scifs exec -- python3 job.py /dsm/data
#[derive(Debug, clap::Args)]
#[command(override_usage = "scifs exec [OPTIONS] [--] COMMAND [ARGUMENT]...")]
pub struct Args {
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
    /// Intercept the system calls of a program that is dynamically linked against glibc too
    ///
    /// Use this if the program, or one of its children, calls mmap(2) without going through glibc, as the Rust
    /// crate rustix does. Each system call then takes a few microseconds longer, as it does in Go, static and musl
    /// programs, which are recognized without this option.
    #[arg(long)]
    intercept: bool,
    /// For the preload library: execute this file instead of COMMAND, and add nothing to the environment
    #[arg(long, hide = true, allow_hyphen_values = true)]
    path: Option<PathBuf>,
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
/// Tells the preload library the directory of `--shm`.
const SHM: &str = "SCIFS_SHM";

/// Replaces this process with the command. Returns only on failure.
pub(super) fn run(args: &Args) -> Result<(), CliError> {
    let Some(name) = args.command.first() else { return Ok(()) };
    let path = match &args.path {
        Some(path) => process::c_string(path.as_os_str()),
        None => {
            let directories = env::var_os("PATH");
            program::find(
                &process::c_string(name),
                directories.as_deref().map(OsStr::as_bytes),
                CStr::to_owned,
            )
            .ok_or_else(|| ExecError::NotFound { name: name.clone() })?
        }
    };
    let kind = ProgramKind::inspect(&path);
    let display = PathBuf::from(OsStr::from_bytes(path.to_bytes()));
    let cannot_run = |source| ExecError::Run { path: display.clone(), source };
    let command = env::current_exe().map_err(cannot_run)?;
    if args.path.is_none() {
        export(args, &command)?;
    }
    // A program that ignores the library still passes it on, and cannot remove it for a child that uses musl.
    let wants_runtime = runtime::is_wanted(kind);
    if let Some(list) = env::var_os(PRELOAD) {
        if kind == ProgramKind::Foreign {
            process::set_variable(PRELOAD, replace_preload(&list, |_| None).as_deref());
        } else if wants_runtime {
            process::set_variable(PRELOAD, replace_preload(&list, hide_from_musl).as_deref());
        }
    }

    let slow_path_reason = match kind {
        ProgramKind::Privileged => {
            Some("it is set-user-ID, set-group-ID or has capabilities; call scifs_map".into())
        }
        ProgramKind::Foreign => Some("it is built for another architecture".into()),
        _ if wants_runtime => Some(run_in_runtime(&path, &args.command)),
        _ => None,
    };
    if let Some(reason) = slow_path_reason {
        runtime::warn_of_slow_path(&display, &reason);
    }
    Err(cannot_run(process::exec(&path, &args.command)).into())
}

/// Replaces this process with the runtime, or returns the reason why it cannot.
fn run_in_runtime(program: &CStr, arguments: &[OsString]) -> String {
    if runtime::is_traced() {
        return "a debugger has started it; attach the debugger after the program has started".into();
    }
    let part = installed::SPREAD_PROCESS;
    let executable = match part.find() {
        Ok(path) => path,
        Err(paths) => {
            return format!("{} is missing (tried {paths}); install it, or set {}", part.name, part.variable);
        }
    };
    let library = match library::find() {
        Ok(path) => path,
        Err(error) => return format!("scifs {error}"),
    };
    let error = match Launch::new(program, program, library.as_os_str(), runtime::own_environment()) {
        Ok(launch) => process::exec_with(&executable, arguments, &launch.environment),
        Err(errno) => errno.into(),
    };
    format!("{} cannot be started: {error}", executable.display())
}

/// Sets the variables through which the preload library and the runtime get their options.
fn export(args: &Args, command: &Path) -> Result<(), ExecError> {
    let set = |name, value: &OsStr| process::set_variable(name, Some(value));
    set(PRELOAD, &prepend_preload(&library::find()?, env::var_os(PRELOAD).as_deref()));
    set(COMMAND_VARIABLE, command.as_os_str());
    if args.verbose {
        set(VERBOSE_VARIABLE, "1".as_ref());
    }
    if let Some(path) = &args.shm {
        set(
            SHM,
            shm::prepare(path).map_err(|source| ExecError::Shm { path: path.clone(), source })?.as_os_str(),
        );
    }
    if args.intercept {
        set(INTERCEPT_VARIABLE, "1".as_ref());
    }
    if args.user_mode_only {
        set(USER_MODE_ONLY_VARIABLE, "1".as_ref());
    }
    Ok(())
}

/// Replaces or removes the preload library in an `LD_PRELOAD` value. Returns `None` if no library is left.
fn replace_preload(list: &OsStr, replace: fn(&Path) -> Option<PathBuf>) -> Option<OsString> {
    let own = library::find().ok();
    let libraries = env::split_paths(list).filter_map(|path| {
        let is_own = path.ends_with(library::NAME) || Some(&path) == own.as_ref();
        if is_own { replace(&path) } else { Some(path) }
    });
    env::join_paths(libraries).ok().filter(|libraries| !libraries.is_empty())
}

/// Returns a path under which only glibc's loader finds a library. A program that uses musl would not start
/// with a library built for glibc, but its loader skips one that does not exist, and does not expand `$LIB`.
fn hide_from_musl(library: &Path) -> Option<PathBuf> {
    const GLIBC_ROOT: &str = "/$LIB/../../../..";
    if library.starts_with(GLIBC_ROOT) {
        return Some(library.to_owned());
    }
    Some(Path::new(GLIBC_ROOT).join(library.strip_prefix("/").ok()?))
}

/// Prepends `library` to an existing `LD_PRELOAD` value, unless the value is exactly that library.
fn prepend_preload(library: &Path, existing: Option<&OsStr>) -> OsString {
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
        assert_eq!(
            replace_preload(OsStr::new("/a/libscifs_preload.so:x.so y.so"), |_| None).unwrap(),
            "x.so y.so"
        );
        assert_eq!(replace_preload(OsStr::new("/a/libscifs_preload.so"), |_| None), None);
    }
}
