//! Starts a watch on behalf of a process.

use rustix::io::Errno;
use scifs_abi as abi;

use super::ioctl::Caller;
use crate::fuse::state::MountState;
use crate::fuse::watch::{Filter, Viewer};
use crate::services::errno::namespace_errno;

/// Turns a handle of the control file into a watch. Returns the revision after which it reports changes.
pub(super) fn start(state: &MountState, caller: Caller, fh: u64, request: &abi::Watch) -> Result<u64, Errno> {
    // Without the key, a process could guess the number of a directory outside its bind mount.
    if !state.control_files.is_watch_key(request.key) {
        return Err(Errno::ACCESS);
    }
    if request.reserved != 0 || request.flags & !abi::WATCH_RECURSIVE != 0 {
        return Err(Errno::INVAL);
    }
    let services = state.incarnations.current()?;
    services.namespace.catch_up().map_err(namespace_errno)?;

    let viewer = Viewer::of_thread(caller.thread, caller.uid, caller.gid);
    let mut filter = services.namespace.read(|namespace| Filter::new(namespace, viewer, request))?;
    let history = state.watches.history(request.since)?;
    let directories = history.directories();
    services.namespace.read(|namespace| filter.protect_history(namespace, directories, history.newest));
    state.watches.insert(fh, filter, history.since)?;
    Ok(history.since)
}
