//! The main loop of a mounted node: start up, wait for a stop request, unmount and leave the cluster.

use std::sync::Arc;
use std::time::Duration;

use scifs::daemon::control::RunningNode;
use scifs::daemon::{Mount, Startup, StopReason};
use scifs_control::mounts::MountRecord;
use scifs_control::notify;
use scifs_jobs::watch::Meter;

use super::Plan;
use super::guard::Guard;
use crate::errors::start_error;
use crate::supervisor::Supervisor;
use scifs_command::CliError;

/// How long to wait for open files to be closed after detaching the mount.
const UNMOUNT_WAIT: Duration = Duration::from_secs(5);

/// Mounts and calls `ready`, then blocks until the node has unmounted and left the cluster.
pub(super) fn run(
    plan: Plan,
    startup: &Arc<Startup>,
    ready: impl FnOnce(&str) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let name = plan.mount.node.name.clone();
    let mut supervisor = Supervisor::start(&name, startup)?;
    let guard = Guard::start(plan.auto_unmount.then_some(&plan.mount.mountpoint))?;
    let failure_timeout = plan.mount.node.failure_timeout;
    // Written first, so that `scifs status MOUNTPOINT` can tell what a starting node is waiting for.
    let mountpoint_record = MountRecord::write_mountpoint(&plan.mount.mountpoint, supervisor.socket());
    let mount = Arc::new(Mount::start(plan.mount, startup).map_err(start_error)?);
    guard.watch(&mount, failure_timeout);
    let record = MountRecord::write(mount.mountpoint(), supervisor.socket());
    if let Err(error) = record.as_ref().and(mountpoint_record.as_ref()) {
        tracing::warn!(%error, "cannot record the mountpoint; refer to this node by name in commands");
    }
    let meter = Meter::new(supervisor.socket(), mount.node().status().address);
    mount.donor().monitor().report_job_with(move || meter.note());
    let observers = supervisor.admit_observers(mount.mountpoint());
    watch_unmount(&mount, &supervisor)?;
    let running = Arc::new(RunningNode::Mounted(Arc::clone(&mount)));
    let announced = supervisor.serve(&running, plan.metrics.as_ref()).and_then(|()| {
        let line = ready_message(&mount, &name);
        notify::ready(&line);
        ready(&line)
    });
    let reason = if announced.is_ok() { supervisor.wait() } else { StopReason::Requested };
    notify::stopping();
    if !matches!(reason, StopReason::Unmounted) {
        if let Err(error) = mount.unmount() {
            tracing::warn!(%error, "cannot unmount");
        }
        if !supervisor.wait_until_unmounted(UNMOUNT_WAIT) {
            tracing::warn!("files are still open; further operations on them will fail");
        }
    }
    drop(observers);
    drop(record);
    let ended = supervisor.leave(running, mountpoint_record.ok());
    announced.and(ended)
}

/// Spawns a thread that sends [`StopReason::Unmounted`] when the file system is unmounted.
fn watch_unmount(mount: &Arc<Mount>, supervisor: &Supervisor) -> Result<(), CliError> {
    let mount = Arc::clone(mount);
    let stop = supervisor.stop_sender();
    let wait = move || {
        mount.wait();
        // The receiver is gone if the node has already shut down for another reason.
        let _ = stop.send(StopReason::Unmounted);
    };
    std::thread::Builder::new().name("unmounted".into()).spawn(wait).map(drop).map_err(CliError::Signals)
}

fn ready_message(mount: &Mount, name: &str) -> String {
    let status = mount.node().status();
    format!(
        "{name} is member {} of {}, listens on {} and serves {}; stop it with: scifs umount {}",
        status.number.unwrap_or_default(),
        status.members.len(),
        status.address,
        mount.mountpoint().display(),
        mount.mountpoint().display(),
    )
}
