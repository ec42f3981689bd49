//! `scifs completions`: generates shell completion scripts.

use clap_complete::Shell;

use super::command;
use scifs_command::{CliError, print};

/// Print a shell completion script
///
/// Example: scifs completions bash > /etc/bash_completion.d/scifs
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The shell that will read the script
    shell: Shell,
}

pub(crate) fn run(args: &Args) -> Result<(), CliError> {
    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut command(), "scifs", &mut text);
    print(&String::from_utf8_lossy(&text));
    Ok(())
}
