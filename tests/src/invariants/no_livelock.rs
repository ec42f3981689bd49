//! Virtual time advances. Without this check, a message storm hangs a simulation instead of failing it.

use std::time::Duration;

use scios::Nanos;

use super::{Event, Invariant};
use crate::cluster::World;

const WINDOW: Duration = Duration::from_secs(1);
/// Far more than any healthy simulated cluster processes in one window.
const STEPS_MAX: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct NoLivelock {
    window_end: Nanos,
    steps: u64,
}

impl Invariant for NoLivelock {
    fn name(&self) -> &'static str {
        "no_livelock"
    }

    fn check(&mut self, world: &World, event: &Event<'_>) -> Result<(), String> {
        if !matches!(event, Event::Step) {
            return Ok(());
        }
        let now = world.net.now();
        if now >= self.window_end {
            *self = Self { window_end: now + WINDOW, steps: 0 };
        }
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return Err(format!("more than {STEPS_MAX} events within {WINDOW:?}:\n{}", world.describe()));
        }
        Ok(())
    }
}
