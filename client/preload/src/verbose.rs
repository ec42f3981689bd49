//! Implements `scifs exec --verbose`: logs each mapping of a SciFS file to standard error.

use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::OnceLock;

use scifs_client::Why;
use scifs_client::sys::Request;

/// Set by `scifs exec --verbose`.
const VARIABLE: &str = "SCIFS_VERBOSE";

pub(crate) fn log_mapping(file: BorrowedFd<'_>, request: &Request, result: &Result<usize, Why>) {
    static ENABLED: OnceLock<bool> = OnceLock::new();
    if !ENABLED.get_or_init(|| std::env::var_os(VARIABLE).is_some()) || !scifs_client::is_scifs_file(file) {
        return;
    }
    let path = std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap_or_default();
    let path = path.display();
    let bytes = request.length;
    let pid = std::process::id();
    let line = match result {
        Ok(address) => format!("scifs[{pid}]: {path}: {bytes} bytes at {address:#x} by userfaultfd\n"),
        Err(why) => format!("scifs[{pid}]: {path}: {bytes} bytes by the kernel, since {why}\n"),
    };
    // A single write keeps lines from different processes intact. Standard error may be closed.
    let _ = rustix::io::write(rustix::stdio::stderr(), line.as_bytes());
}
