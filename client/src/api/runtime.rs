//! How `scifs exec` starts its *runtime*, which runs the programs that would bypass the preload library.
//!
//! The runtime is `scifs-spread-rank`. It replaces the calling process, has the program's arguments, and is itself
//! a program for glibc with the library preloaded. The program's own variables for the dynamic loader must not affect
//! it, and so are *hidden* under other names meanwhile.

use std::env;
use std::ffi::{CStr, OsStr};
use std::fmt::Display;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, FdFlags};

use super::program::ProgramKind;
use crate::sys::{TARGET_VARIABLE, duplicate_at_high_number};

/// The environment variable with the path of the `scifs` command.
pub const COMMAND_VARIABLE: &str = "SCIFS_EXEC";
/// Set by `scifs exec --intercept`.
pub const INTERCEPT_VARIABLE: &str = "SCIFS_INTERCEPT";
const PRELOAD_VARIABLE: &str = "LD_PRELOAD";
const HIDDEN_PREFIX: &[u8] = b"SCIFS_PROGRAM_";

/// Returns whether a program should run in the runtime.
pub fn is_wanted(kind: ProgramKind) -> bool {
    kind.needs_runtime() || (kind == ProgramKind::Dynamic && env::var_os(INTERCEPT_VARIABLE).is_some())
}

/// What the runtime needs, apart from the program's arguments.
#[derive(Debug)]
pub struct Launch {
    /// The runtime inherits this descriptor, because the program's name may soon mean another file, or none.
    pub file: OwnedFd,
    pub environment: Vec<Vec<u8>>,
}

impl Launch {
    /// Takes the path of a program, the name by which it was called, the preload library, and its environment.
    pub fn new(path: &CStr, name: &CStr, library: &OsStr, environment: Vec<Vec<u8>>) -> Result<Self, Errno> {
        let file = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let file = duplicate_at_high_number(file.as_fd())?;
        rustix::io::fcntl_setfd(&file, FdFlags::empty())?;
        let target =
            [format!("{TARGET_VARIABLE}={}:", file.as_raw_fd()).as_bytes(), name.to_bytes()].concat();
        let preload = [PRELOAD_VARIABLE.as_bytes(), b"=", library.as_bytes()].concat();
        let environment = [target, preload].into_iter().chain(environment.into_iter().map(hide)).collect();
        Ok(Self { file, environment })
    }

    /// Returns whether an environment is that of a launch.
    pub fn has_made(environment: &[Vec<u8>]) -> bool {
        environment.iter().any(|entry| value_of(entry, TARGET_VARIABLE).is_some())
    }
}

/// What the runtime learns from a [`Launch`].
#[derive(Debug)]
pub struct Target {
    pub file: RawFd,
    pub name: PathBuf,
    pub library: PathBuf,
}

impl Target {
    /// Returns `None` unless this process is the runtime.
    pub fn inherited() -> Option<Self> {
        let target = env::var_os(TARGET_VARIABLE)?;
        let mut parts = target.as_bytes().splitn(2, |byte| *byte == b':');
        Some(Self {
            file: str::from_utf8(parts.next()?).ok()?.parse().ok()?,
            name: OsStr::from_bytes(parts.next()?).into(),
            library: env::var_os(PRELOAD_VARIABLE)?.into(),
        })
    }
}

/// Returns the entries of this process's environment.
pub fn own_environment() -> Vec<Vec<u8>> {
    env::vars_os().map(|(name, value)| [name.as_bytes(), b"=", value.as_bytes()].concat()).collect()
}

/// Returns the environment that a [`Launch`] has been given, in the runtime.
pub fn program_environment() -> Vec<Vec<u8>> {
    let is_own =
        |entry: &[u8]| [TARGET_VARIABLE, PRELOAD_VARIABLE].iter().any(|own| value_of(entry, own).is_some());
    own_environment().into_iter().filter(|entry| !is_own(entry)).map(reveal).collect()
}

/// Returns the value of an entry of the environment if it has this name.
pub fn value_of<'a>(entry: &'a [u8], name: &str) -> Option<&'a [u8]> {
    entry.strip_prefix(name.as_bytes())?.strip_prefix(b"=")
}

/// Renames an entry of the environment if it would affect the runtime, or would look as if it had been renamed.
pub fn hide(entry: Vec<u8>) -> Vec<u8> {
    let prefixes = [b"LD_", TARGET_VARIABLE.as_bytes(), HIDDEN_PREFIX];
    if prefixes.iter().any(|prefix| entry.starts_with(prefix)) {
        [HIDDEN_PREFIX, &entry].concat()
    } else {
        entry
    }
}

/// Undoes [`hide`].
pub fn reveal(entry: Vec<u8>) -> Vec<u8> {
    entry.strip_prefix(HIDDEN_PREFIX).map(Vec::from).unwrap_or(entry)
}

/// Says why a program runs without both the library and the runtime.
pub fn warn_of_slow_path(program: &Path, reason: &dyn Display) {
    let line = format!("scifs: warning: {} maps files on the slow path, since {reason}\n", program.display());
    // A single write keeps lines from different processes intact. Standard error may be closed.
    let _ = rustix::io::write(rustix::stdio::stderr(), line.as_bytes());
}

/// Returns whether a debugger is attached to the calling thread. It does not allocate.
pub fn is_traced() -> bool {
    const FIELD: &[u8] = b"\nTracerPid:\t";
    let mut status = [0; 512];
    let file = rustix::fs::open(c"/proc/thread-self/status", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty());
    let length = file.and_then(|file| rustix::io::read(file, &mut status)).unwrap_or(0);
    status[..length].windows(FIELD.len() + 1).any(|text| text.starts_with(FIELD) && !text.ends_with(b"0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_entry_is_revealed_as_it_was_before_it_was_hidden() {
        for entry in ["LD_PRELOAD=a", "SCIFS_PROGRAM_LD_PRELOAD=a", "SCIFS_RUNTIME_TARGET=3:a", "HOME=/"] {
            let hidden = hide(entry.into());
            assert!(
                !hidden.starts_with(b"LD_") && !Launch::has_made(std::slice::from_ref(&hidden)),
                "{entry}"
            );
            assert_eq!(reveal(hidden), entry.as_bytes());
        }
    }
}
