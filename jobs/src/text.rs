//! Words that the messages of all jobs share.

use std::io::{self, Write};

/// Identifies a local process in a message that other hosts may print.
pub fn describe_process(pid: u32) -> String {
    format!("pid {pid} on {}", rustix::system::uname().nodename().to_string_lossy())
}

pub(crate) fn signal_name(signal: i32) -> String {
    signal_hook::low_level::signal_name(signal).map_or_else(|| format!("signal {signal}"), Into::into)
}

/// Prints a line with one write, because the ranks share their standard error.
pub(crate) fn complain(message: &str) {
    // A closed standard error must not prevent the cleanup.
    let _ = io::stderr().write_all(format!("scifs: {message}\n").as_bytes());
}
