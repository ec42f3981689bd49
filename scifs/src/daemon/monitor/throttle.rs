//! Limits recurring work to a fixed share of one CPU, however long it takes.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use super::limits::PAUSE_FACTOR;

#[derive(Debug, Default)]
pub(super) struct Throttle {
    paused_until: Option<Instant>,
}

impl Throttle {
    pub(super) fn pause_left(&self) -> Duration {
        self.paused_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    /// Runs `work`, unless the pause after the previous run still lasts.
    pub(super) fn run(&mut self, work: impl FnOnce()) {
        if self.paused_until.is_none_or(|until| Instant::now() >= until) {
            let before = cpu_time();
            work();
            self.paused_until = Some(Instant::now() + cpu_time().saturating_sub(before) * PAUSE_FACTOR);
        }
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expensive_work_is_not_repeated_at_once() {
        let mut throttle = Throttle::default();
        let mut runs = 0;
        for _ in 0..2 {
            throttle.run(|| {
                let end = cpu_time() + Duration::from_millis(300);
                while cpu_time() < end {}
                runs += 1;
            });
        }
        assert_eq!(runs, 1);
    }
}
