//! What the operator and the programs do to a simulated cluster.

use std::rc::Rc;

use scifs::daemon::departure::{Engine, Host};
use scifs::replication::ReplicationError;
use scifs_control::reports::shutdown::ShutdownStep;
use scios::cluster::Standing;

use super::daemon::{Daemon, Life};
use super::{BrokenPromise, Sim};
use crate::model::jobs::Work;
use crate::procedures::until;

#[derive(Clone, Copy, Debug)]
enum Action {
    /// A plain `umount`, or a signal.
    Unmount,
    /// `scifs umount`, which asks first.
    CheckAndUnmount,
    UnmountAll,
    Drain,
    Shutdown,
    Force,
    Crash,
    BreakConnection,
    FillDisk,
    ToggleMemory,
    Restart,
}

impl Sim {
    /// Does something to a random node.
    pub(super) fn operate(&mut self) {
        let shared = Rc::clone(&self.shared);
        let engine = Rc::clone(shared.random.borrow_mut().pick(&shared.engines.borrow()));
        let daemon = engine.host().clone();
        let may_fail = self.has_victim && shared.is_healthy();
        let has_left = !daemon.is_running() && !shared.view.borrow().contains(daemon.id);
        let choice = shared.random.borrow_mut().below(100);
        let action = match choice {
            0..40 if has_left => Action::Restart,
            _ if !daemon.is_member() => return,
            0..20 => Action::Unmount,
            20..30 => Action::CheckAndUnmount,
            30..36 => Action::UnmountAll,
            36..44 => Action::Drain,
            44..50 => Action::Shutdown,
            50..58 if may_fail => Action::Force,
            58..72 if may_fail => Action::Crash,
            50..80 => Action::BreakConnection,
            80..94 => Action::FillDisk,
            _ => Action::ToggleMemory,
        };
        shared.trace(format_args!("{action:?} on node {}", daemon.node));
        match action {
            Action::Unmount => _ = daemon.request_stop(),
            Action::CheckAndUnmount => self.spawn(&daemon, async move {
                if engine.check(shared.now.get()).await.blocker.is_none() {
                    engine.host().request_stop();
                }
            }),
            Action::UnmountAll => self.unmount_all(),
            Action::Drain => self.spawn(&daemon, async move {
                if engine.check_drain(shared.now.get()).await.blocker.is_none() {
                    engine.start_drain();
                }
            }),
            Action::Shutdown => self.spawn(&daemon, shut_down(daemon.clone())),
            Action::Force => {
                shared.victim.set(Some(daemon.id));
                engine.force();
                daemon.request_stop();
            }
            Action::Crash => {
                shared.count("crashes");
                shared.victim.set(Some(daemon.id));
                daemon.process.life.set(Life::Exited);
                self.membership.crash(daemon.id);
            }
            Action::BreakConnection => daemon.cluster.report_message_loss(daemon.cluster.view().departures),
            Action::FillDisk => {
                if let Some(disk) = &daemon.process.disk {
                    disk.borrow_mut().is_full = true;
                }
            }
            Action::ToggleMemory => shared.is_memory_short.set(!shared.is_memory_short.get()),
            Action::Restart => {
                self.membership.setup.starts_clients = daemon.is_client;
                self.membership.restart(daemon.node);
                self.start(daemon.node, self.state_percent);
            }
        }
    }

    pub(super) fn unmount_all(&self) {
        for engine in self.shared.engines.borrow().iter() {
            engine.host().request_stop();
        }
    }

    /// Frees memory and disk space, as the messages of blocked nodes ask for.
    pub(super) fn make_room(&self) {
        self.shared.is_memory_short.set(false);
        for engine in self.shared.engines.borrow().iter() {
            if let Some(disk) = &engine.host().process.disk {
                disk.borrow_mut().is_full = false;
            }
        }
    }
}

/// The daemon's main thread.
pub(super) async fn stop_when_asked(engine: Rc<Engine<Daemon>>) {
    let daemon = engine.host();
    let shared = &daemon.shared;
    until(|| daemon.life() == Life::Unmounting && !daemon.is_busy()).await;
    daemon.delay().await;
    daemon.process.life.set(Life::Leaving);
    let changes = shared.changes.get();
    let on_attempt = || {
        daemon.process.attempted_at.set(daemon.now());
        if daemon.cluster.status().standing == Standing::Leaving {
            shared.has_stale_removal.set(true);
        }
    };
    on_attempt();
    let outcome = engine.run(on_attempt).await;
    daemon.process.life.set(Life::Exited);
    shared.trace(format_args!("node {} exits: {outcome:?}", daemon.node));
    shared.check_exit(daemon, outcome, changes);
}

async fn shut_down(daemon: Daemon) {
    if let Ok(report) = daemon.run_on_all(ShutdownStep::Status).await.require_replies() {
        daemon.shared.count("shutdowns");
        daemon.run_on_all(report.stop_step()).await;
    }
}

/// Calls `fsync` on the replicated file.
pub(super) async fn sync(daemon: Daemon) {
    let shared = &daemon.shared;
    let written = shared.pages.borrow().oracle().last_writes.clone();
    let outcome = daemon.run_job(Work::Sync).await;
    daemon.process.is_syncing.set(false);
    let is_complete =
        written.iter().all(|(page, last)| shared.pages.borrow().oracle().is_flushed(*page, last.value));
    match outcome {
        _ if !shared.is_healthy() => {}
        Ok(()) if is_complete => shared.count("syncs"),
        Ok(()) => shared.report(BrokenPromise::SyncIncomplete),
        Err(ReplicationError::TooFewNodes) => {}
        Err(error) => shared.report(BrokenPromise::SyncFailed(error)),
    }
}
