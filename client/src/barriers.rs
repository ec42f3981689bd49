//! The descriptors through which this process participates in named barriers.
//!
//! Each is a private open file description of a mount's control file. If it is released before the process
//! has left its barriers, the daemon reports the process as dead to the other parties.

use std::sync::{Arc, Once};

use rustix::io::Errno;

use crate::descriptor::Descriptor;
use crate::registry::{registry, sessions};
use crate::{control, sys};

static EXIT_HANDLER: Once = Once::new();

/// Returns the descriptor for the mount with this device number, and opens it on first use.
pub(crate) fn descriptor(device: u64) -> Result<Arc<Descriptor>, Errno> {
    let find = || {
        let files = &mut registry().barrier_files;
        files.retain(|file| file.get().is_ok());
        files.iter().find(|file| file.device() == device).cloned()
    };
    if let Some(file) = find() {
        return Ok(file);
    }
    // Prevents a fork until the descriptor is registered. A child's duplicate would hide this process's
    // death.
    let _no_fork = sessions();
    if let Some(file) = find() {
        return Ok(file);
    }
    EXIT_HANDLER.call_once(|| sys::on_successful_exit(leave_all));
    let file = Arc::new(Descriptor::new(control::open(device)?)?);
    registry().barrier_files.push(Arc::clone(&file));
    Ok(file)
}

/// Leaves the barriers of a mount unless the process still maps one of its files or waits at one of them.
pub(crate) fn leave_if_unmapped(device: u64) {
    let mut registry = registry();
    // A panic that unwinds through a mapping is a failure.
    if std::thread::panicking() || registry.mappings.values().any(|mapping| mapping.file.device() == device) {
        return;
    }
    let is_unused = |file: &mut Arc<Descriptor>| file.device() == device && Arc::strong_count(file) == 1;
    let unused = registry.barrier_files.extract_if(.., is_unused).next();
    drop(registry);
    unused.iter().for_each(|file| leave(file));
}

fn leave_all() {
    if !sys::is_vfork_child() {
        let files = registry().barrier_files.clone();
        files.iter().for_each(|file| leave(file));
    }
}

fn leave(file: &Descriptor) {
    // After a timeout or a signal, the daemon completes the request on its own.
    let _ = file.get().and_then(sys::ioctl::leave);
}

/// Closes an inherited descriptor in a forked child, even if a thread of the parent was using it.
pub(crate) fn close_in_child(file: Arc<Descriptor>) {
    if let Some(number) = file.get().ok().and(file.number()) {
        sys::close_inherited(number);
    }
    std::mem::forget(file);
}
