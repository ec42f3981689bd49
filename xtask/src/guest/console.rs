//! Extracts diagnostics from a guest's console log.

use std::fs;
use std::path::Path;

use super::machine::Machine;

/// The number of lines shown on failure. A kernel panic has about forty.
const TAIL_LINES: usize = 50;
/// Kernel messages that indicate a failure of the guest rather than of the command.
const KERNEL_ERRORS: [&str; 6] = [
    "Out of memory: Killed process",
    "BUG: ",
    "Oops: ",
    "WARNING: CPU",
    "general protection fault",
    "blocked for more",
];

/// Returns the last lines of the console and of QEMU's own log.
pub(super) fn tail(machine: &Machine) -> String {
    let mut lines = Vec::new();
    for log in [&machine.console_log, &machine.qemu_log] {
        let text = text_of(log);
        let all: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
        let skipped = all.len().saturating_sub(TAIL_LINES);
        lines.extend(all.iter().skip(skipped).map(|line| format!("  | {}", line.trim_end())));
    }
    lines.join("\n")
}

/// Returns the first kernel error in the log, if any.
pub(super) fn kernel_error(log: &Path) -> Option<String> {
    let text = text_of(log);
    let is_error = |line: &&str| KERNEL_ERRORS.iter().any(|kernel_error| line.contains(kernel_error));
    text.lines().find(is_error).map(|line| line.trim_end().to_owned())
}

fn text_of(log: &Path) -> String {
    String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned()
}
