//! `scifs leave`: gracefully removes a local node, with or without a mount, from its cluster.

use super::{CliError, query};

/// Tell a local node to unmount, leave its cluster gracefully and exit
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Node name, mountpoint or control socket path
    node: String,
}

pub(super) fn run(args: &Args) -> Result<(), CliError> {
    let response = query::request_node(Some(&args.node), "leave")?;
    CliError::check_leave(response["orderly"] != true, response["lost"] == true)
}
