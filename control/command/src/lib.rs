//! What the subcommands of `scifs` share. The command line, the displays and the Java launcher build on it.

mod error;
pub mod installed;
pub mod nodes;
mod process;
pub mod text;

use std::io::{self, Write};

use rustix::rand::{GetRandomFlags, getrandom};
use rustix::thread::{CapabilitySet, capabilities};
use scifs_control::exit::Exit;
use serde::Serialize;

pub use error::{CliError, CommandError};
pub use process::Process;

/// Prints command output. Ignores a broken pipe (as with `| head`) and exits on any other error.
pub fn print(text: &str) {
    let mut output = io::stdout();
    let written = writeln!(output, "{}", text.trim_end()).and_then(|()| output.flush());
    if let Err(error) = written
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        eprintln!("scifs: cannot write to stdout: {error}");
        std::process::exit(Exit::Failed.code().into());
    }
}

/// Prints the output of `--json`, indented and with its keys sorted.
pub fn print_json(output: &impl Serialize) {
    print(&format!("{:#}", serde_json::json!(output)));
}

/// Returns whether this process may read all files.
pub fn is_privileged() -> bool {
    let reads_all = CapabilitySet::DAC_OVERRIDE | CapabilitySet::DAC_READ_SEARCH;
    capabilities(None).is_ok_and(|sets| sets.effective.intersects(reads_all))
}

/// Returns bytes that are fit for secrets.
pub fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    // getrandom(2) never returns a short count for up to 256 bytes.
    rustix::io::retry_on_intr(|| getrandom(&mut bytes, GetRandomFlags::empty()))?;
    Ok(bytes)
}
