//! Reports mappings of SciFS files on standard error: all with `scifs exec --verbose`, and otherwise the first
//! that takes the slow path.

use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::OnceLock;

use scifs_client::Why;
use scifs_client::attach::{Report, VERBOSE_VARIABLE};

pub(crate) fn report_mapping(file: BorrowedFd<'_>, bytes: usize, outcome: Result<usize, Why>) {
    static IS_VERBOSE: OnceLock<bool> = OnceLock::new();
    let is_verbose = *IS_VERBOSE.get_or_init(|| std::env::var_os(VERBOSE_VARIABLE).is_some());
    if outcome.is_ok() && !is_verbose {
        return;
    }
    let path = std::fs::read_link(format!("/proc/thread-self/fd/{}", file.as_raw_fd()));
    let path = path.unwrap_or_else(|_| "a file".into());
    let report = Report { pid: std::process::id(), path: &path, bytes, outcome };
    if is_verbose {
        // A single write keeps lines from different processes intact. Standard error may be closed.
        let _ = rustix::io::write(rustix::stdio::stderr(), report.to_string().as_bytes());
    } else {
        report.warn_once();
    }
}
