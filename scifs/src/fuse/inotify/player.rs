//! Replays the backlog in order, and reports to watchers what could not be replayed.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{io, thread};

use rustix::io::Errno;

use super::backlog::Queued;
use super::caller::{Call, Caller};
use super::plan::{Plan, Planner};
use super::replay::{Action, Loss, Replay};
use super::script::REFUSED;
use super::{Inotify, MountPlace};
use crate::namespace::ROOT;
use crate::services::Services;

/// How long after its arrival a change may wait for a file to be closed. Programs such as cat(1) that happen
/// to read a new file thus do not cost its watchers an event.
const CLOSE_DELAY_MAX: Duration = Duration::from_millis(250);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(1);
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often a call is made whose plan lookups or further changes keep outdating.
const ATTEMPTS_MAX: u32 = 16;

/// Losses are reported when the backlog is empty, and after this many replays if it never is.
const BATCH: usize = 4096;

pub(super) struct Player<'a> {
    inotify: &'a Inotify,
    mount: &'a MountPlace,
    services: Arc<Services>,
}

enum Outcome {
    Exact,
    /// See [`Plan::is_inexact`].
    Inexact,
    /// A directory is gone or too deep.
    Unreachable,
}

impl Player<'_> {
    /// Replays changes until there are none, or the file system is gone. Blocks.
    pub(super) fn run(inotify: &Weak<Inotify>) {
        while let Some(inotify) = inotify.upgrade()
            && let Some(mount) = inotify.mount.get()
            && !inotify.backlog.lock().is_empty()
        {
            match inotify.incarnations.current() {
                Ok(services) if !services.is_isolated() => {
                    let player = Player { inotify: &inotify, mount, services };
                    player.replay_batch();
                    player.report_losses();
                }
                _ => thread::sleep(LEASE_POLL_INTERVAL),
            }
        }
    }

    fn is_cut_off(&self) -> bool {
        let current = self.inotify.incarnations.current();
        self.services.is_isolated() || !current.is_ok_and(|current| Arc::ptr_eq(&current, &self.services))
    }

    fn replay_batch(&self) {
        for _ in 0..BATCH {
            let Some(Queued { replay, arrived }) = self.inotify.backlog.lock().begin() else { return };
            match self.play(&replay, arrived + CLOSE_DELAY_MAX) {
                Ok(Outcome::Exact) => self.inotify.replayed.increment(),
                Ok(Outcome::Inexact) => {
                    self.inotify.inexact.increment();
                    self.inotify.replayed.increment();
                    self.touch_arrivals(&replay);
                }
                Ok(Outcome::Unreachable) => self.on_loss(&replay, &Errno::NOENT.into()),
                // The replay is repeated when the node is back.
                Err(_) if self.is_cut_off() => return,
                Err(error) => self.on_loss(&replay, &error),
            }
            self.inotify.backlog.lock().finish();
        }
    }

    /// Causes IN_ATTRIB under the names that a change has made, which is safe even while they are in use.
    fn touch_arrivals(&self, replay: &Replay) {
        for entry in replay.arrivals() {
            let present = self
                .services
                .namespace
                .read(|namespace| namespace.paths().inode_at(entry.parent, &entry.file.name));
            if present == Some(entry.file.inode)
                && let Err(error) =
                    self.play(&Replay { action: Action::SetAttributes, entry }, Instant::now())
            {
                self.on_loss(replay, &error);
            }
        }
    }

    fn on_loss(&self, replay: &Replay, error: &io::Error) {
        self.services.namespace.read(|namespace| {
            for entry in replay.entries() {
                // The watchers of a removed directory get IN_DELETE_SELF, which implies the rest.
                if entry.parent == ROOT || namespace.paths().first_entry(entry.parent).is_some() {
                    self.inotify.backlog.lock().add_loss(entry.parent, Loss::Any);
                    self.inotify.on_failure(error);
                }
            }
        });
    }

    fn report_losses(&self) {
        let losses = self.inotify.backlog.lock().take_losses();
        for (directory, loss) in losses {
            for replay in Replay::of_loss(directory, loss) {
                match self.play(&replay, Instant::now()) {
                    Ok(_) => {}
                    Err(_) if self.is_cut_off() => self.inotify.backlog.lock().add_loss(directory, loss),
                    // This usually has the same cause as the loss, of which the log has warned.
                    Err(error) => tracing::debug!(%error, directory, "failed to report a loss to inotify"),
                }
            }
        }
    }

    /// Makes the call for a replay. Until `deadline`, it waits for a file to be closed that is in the way.
    fn play(&self, replay: &Replay, deadline: Instant) -> io::Result<Outcome> {
        let mut attempts = 0;
        loop {
            // A name that processes look up all the time would outdate every plan that has it.
            let Some(plan) = self.prepare(replay, attempts >= ATTEMPTS_MAX / 2) else {
                return Ok(Outcome::Unreachable);
            };
            if plan.is_worth_waiting && Instant::now() < deadline {
                thread::sleep(CLOSE_POLL_INTERVAL);
                continue;
            }
            attempts += 1;
            match self.call(replay, plan.call) {
                Ok(()) => return Ok(if plan.is_inexact { Outcome::Inexact } else { Outcome::Exact }),
                Err(error) if attempts < ATTEMPTS_MAX && is_transient(&error) && !self.is_cut_off() => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Plans a replay, and sets its script. If `is_cautious`, every file that was looked up counts as in use.
    fn prepare(&self, replay: &Replay, is_cautious: bool) -> Option<Plan> {
        let is_cautious = is_cautious || self.may_be_mountpoint(replay);
        let is_in_use = |inode| is_cautious || (self.mount.is_open)(inode);
        self.services.namespace.read(|namespace| {
            // Under this lock, each lookup is either known to the plan or checked against its script.
            let mut backlog = self.inotify.backlog.lock();
            let mut plan = Planner::new(namespace.paths(), &mut backlog, &is_in_use).plan(replay)?;
            self.inotify.script.set_lines(std::mem::take(&mut plan.lines));
            Some(plan)
        })
    }

    /// Returns whether a file that has been looked up since the change has the name of a mountpoint. A bind
    /// mount uses a dentry without opening its file.
    fn may_be_mountpoint(&self, replay: &Replay) -> bool {
        replay.entries().any(|entry| {
            let exposure = self.inotify.backlog.lock().exposure(&entry.name());
            exposure.is_some_and(|exposure| !exposure.is_directory) && is_name_of_mountpoint(&entry.file.name)
        })
    }

    fn call(&self, replay: &Replay, mut call: Call) -> io::Result<()> {
        let Inotify { caller, script, .. } = self.inotify;
        let mut caller = caller.lock();
        let caller = match &mut *caller {
            Some(caller) => caller,
            absent => absent.insert(Caller::start(
                &self.mount.mountpoint,
                self.mount.device,
                script.recognition_flag(),
            )?),
        };
        if let Call::Modify(path) | Call::Close(path) = &call
            && !script.begin_writing(replay.entry.file.inode)
        {
            // A running program cannot be opened for writing, so this is the closest event.
            call = Call::SetAttributes(path.clone());
        }
        script.play(caller.thread, || caller.call(call))
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(REFUSED | Errno::STALE | Errno::NOENT | Errno::LOOP))
}

/// Returns whether a path in the daemon's mount table ends with `name`.
fn is_name_of_mountpoint(name: &[u8]) -> bool {
    let mut suffix = vec![b'/'];
    for byte in name {
        match byte {
            b' ' | b'\t' | b'\n' | b'\\' => suffix.extend(format!("\\{byte:03o}").bytes()),
            _ => suffix.push(*byte),
        }
    }
    let table = std::fs::read("/proc/self/mounts").unwrap_or_default();
    let mut mountpoints =
        table.split(|byte| *byte == b'\n').filter_map(|line| line.split(|byte| *byte == b' ').nth(1));
    mountpoints.any(|mountpoint| mountpoint.ends_with(&suffix))
}
