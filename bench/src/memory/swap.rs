//! A temporary swap file.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use scifs_harness::MemoryGroup;
use tempfile::NamedTempFile;

use crate::error::{BenchError, io_error};
use crate::testbed::output_of;

/// Waits for the end of its standard input, which comes however the benchmark ends.
const JANITOR: &str = r#"trap '' HUP INT TERM; cat; swapoff "$0" 2>/dev/null; rm "$0""#;
/// The highest priority makes the kernel prefer the file to the machine's own swap space.
const ENABLE: &str = r#"fallocate --length "$1" "$0" && mkswap "$0" && swapon --priority 32767 "$0""#;

/// The kernel can swap to this file until it is dropped, or its owner is killed.
pub(super) struct SwapFile {
    janitor: Child,
}

impl SwapFile {
    pub(super) fn create(dir: &Path, bytes: u64) -> Result<Self, BenchError> {
        let file = NamedTempFile::with_prefix_in("scifs-bench-swap-", dir);
        let mut path = file.map_err(io_error("create a swap file"))?.into_temp_path();
        let mut shell = Command::new("sh");
        shell.args(["-c", JANITOR]).arg(&path).stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0);
        let swap = Self { janitor: shell.spawn().map_err(|source| BenchError::spawn(&shell, source))? };
        path.disable_cleanup(true);
        output_of(Command::new("sh").args(["-c", ENABLE]).arg(&path).arg(bytes.to_string())).map_err(
            |error| BenchError::Failed(format!("{error}; choose another --swap-dir, or use --no-swap")),
        )?;
        Ok(swap)
    }
}

impl Drop for SwapFile {
    fn drop(&mut self) {
        // This closes the janitor's standard input first.
        let _ = self.janitor.wait();
    }
}

/// Lets the processes of a group swap, which a new group forbids.
pub(super) fn allow(group: &MemoryGroup) -> Result<(), BenchError> {
    let version_2 = group.directory().join("memory.swap.max");
    let result = if version_2.exists() {
        fs::write(version_2, "max")
    } else {
        fs::write(group.directory().join("memory.swappiness"), "60")
    };
    result.map_err(io_error("let a cgroup swap"))
}
