//! Chooses the exit codes for the errors of the daemon's crate.

use scifs::checkpoint::image::ImageError;
use scifs::daemon::{StartError, StateError};
use scifs::fuse::MountError;
use scifs_command::CliError;
use scifs_control::exit::Exit;
use scifs_control::reports::checkpoint::CutError;
use scios::node::NodeError;
use scios::verbs::FabricError;

pub(crate) fn start_error(error: StartError) -> CliError {
    CliError::Reported { message: error.to_string(), exit: mount_exit(&error) }
}

pub(crate) fn image_error(error: ImageError) -> CliError {
    let exit = match error {
        ImageError::NotAnImage(_) | ImageError::Owner(_) | ImageError::Cut(CutError::Denied(_)) => {
            Exit::Usage
        }
        _ => Exit::Failed,
    };
    CliError::Reported { message: error.to_string(), exit }
}

fn node_exit(error: &NodeError) -> Exit {
    match error {
        NodeError::Name { .. }
        | NodeError::Fabric(FabricError::Address { .. } | FabricError::WildcardAddress { .. }) => Exit::Usage,
        NodeError::Join(_) | NodeError::Ended(_) => Exit::Failed,
        _ => Exit::System,
    }
}

fn mount_exit(error: &StartError) -> Exit {
    match error {
        StartError::Node(error) => node_exit(error),
        StartError::Mount(MountError::MountPoint { .. } | MountError::NotADirectory { .. }) => Exit::Usage,
        StartError::Mount(
            MountError::Refused { .. } | MountError::HelperRefused { .. } | MountError::Unmount { .. },
        ) => Exit::Failed,
        StartError::State(
            StateError::Io { .. } | StateError::Volatile(_) | StateError::InUse(_) | StateError::Owner(_),
        ) => Exit::Usage,
        StartError::Spill(_) => Exit::Usage,
        StartError::State(_) => Exit::Failed,
        _ => Exit::System,
    }
}
