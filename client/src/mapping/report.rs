//! Tells the user which path a mapping takes.

use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::Why;

/// Set by `scifs exec --verbose`.
pub const VERBOSE_VARIABLE: &str = "SCIFS_VERBOSE";

/// A new mapping of a SciFS file. It is displayed as a line of `scifs exec --verbose`.
#[derive(Clone, Copy, Debug)]
pub struct Report<'a> {
    pub pid: u32,
    pub path: &'a Path,
    pub bytes: usize,
    /// The address on the fast path, or the reason for the FUSE path.
    pub outcome: Result<usize, Why>,
}

impl Report<'_> {
    /// Returns the warning for a mapping on the FUSE path.
    pub fn warning(&self) -> Option<String> {
        let Self { pid, path, outcome, .. } = self;
        let why = outcome.err()?;
        Some(format!("scifs[{pid}]: warning: {} is mapped on the slow path, since {why}\n", path.display()))
    }

    /// Prints the warning, unless this process or the one that it was forked from has printed one.
    pub fn warn_once(&self) {
        static HAS_WARNED: AtomicBool = AtomicBool::new(false);
        if let Some(warning) = self.warning()
            && !HAS_WARNED.swap(true, Ordering::Relaxed)
        {
            // A single write keeps lines from different processes intact. Standard error may be closed.
            let _ = rustix::io::write(rustix::stdio::stderr(), warning.as_bytes());
        }
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pid, path, bytes, outcome } = self;
        write!(f, "scifs[{pid}]: {}: {bytes} bytes ", path.display())?;
        match outcome {
            Ok(address) => writeln!(f, "at {address:#x} by userfaultfd"),
            Err(why) => writeln!(f, "by the kernel, since {why}"),
        }
    }
}
