//! The checkpoints of a simulated node with `state=`. An image is the number of changes that it contains.

use std::time::Duration;

use scifs_control::reports::checkpoint::{Progress, StateStatus};
use scios::Nanos;

const CHECKPOINT_TIME: Duration = Duration::from_millis(40);

#[derive(Default)]
pub(super) struct Disk {
    pub(super) is_full: bool,
    image: u64,
    is_requested: bool,
    /// When the running checkpoint ends, and the changes in its cut.
    running: Option<(Nanos, u64)>,
    has_failed: bool,
    is_stopped: bool,
}

impl Disk {
    pub(super) fn image(&self) -> u64 {
        self.image
    }

    pub(super) fn request(&mut self) {
        self.is_requested = !self.is_stopped;
    }

    pub(super) fn stop(&mut self) {
        self.is_stopped = true;
        self.is_requested = false;
    }

    pub(super) fn status(&self) -> StateStatus {
        StateStatus {
            progress: (self.is_requested || self.running.is_some()).then(Progress::default),
            error: self.has_failed.then(|| "the disk is full".into()),
            ..StateStatus::default()
        }
    }

    pub(super) fn on_tick(&mut self, now: Nanos, changes: u64) {
        if let Some((_, cut)) = self.running.take_if(|(end, _)| now >= *end) {
            self.has_failed = self.is_full;
            if !self.has_failed {
                self.image = cut;
            }
        }
        if self.running.is_none() && std::mem::take(&mut self.is_requested) {
            self.running = Some((now + CHECKPOINT_TIME, changes));
        }
    }
}
