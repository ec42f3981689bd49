//! The daemon's side: tells the guard until when local processes may run.

use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;
use std::{io, thread};

use scifs_abi::packets;
use scios::Nanos;

pub(super) const INTERVAL_MAX: Duration = Duration::from_millis(100);

/// Sends the first deadline, and starts a thread that sends more until the guard exits or `lease_until`
/// returns `None`. The daemon may be stopped before that thread runs, and a guard without a deadline suspends
/// nothing.
pub fn start_heartbeat(
    guard: OwnedFd,
    failure_timeout: Duration,
    lease_until: impl Fn() -> Option<Nanos> + Send + 'static,
) -> io::Result<()> {
    let mut heartbeat = Heartbeat::new(failure_timeout);
    let mut send_deadline = move |lease_until| {
        let deadline = heartbeat.beat(Nanos::monotonic(), lease_until);
        packets::send(guard.as_fd(), &deadline.0.to_ne_bytes(), None, true)
    };
    let Some(first_lease) = lease_until() else { return Ok(()) };
    send_deadline(first_lease)?;
    thread::Builder::new().name("heartbeat".into()).spawn(move || {
        while lease_until().is_some_and(|lease_until| send_deadline(lease_until).is_ok()) {
            thread::sleep(INTERVAL_MAX.min(failure_timeout / 40));
        }
    })?;
    Ok(())
}

struct Heartbeat {
    failure_timeout: Duration,
    deadline: Nanos,
    last_beat: Nanos,
    /// How long the daemon has been running since it missed the deadline.
    suspended_for: Duration,
}

impl Heartbeat {
    fn new(failure_timeout: Duration) -> Self {
        Self { failure_timeout, deadline: Nanos::MAX, last_beat: Nanos::ZERO, suspended_for: Duration::ZERO }
    }

    /// Returns the deadline to send.
    ///
    /// A daemon that runs without a lease revokes mappings itself, and only has to show that it is running.
    /// After a missed deadline, processes wait for a new lease, so that they continue without errors. That
    /// wait is bounded because a partition can last indefinitely.
    fn beat(&mut self, now: Nanos, lease_until: Nanos) -> Nanos {
        // Half the time between the end of a lease and the earliest expulsion.
        let margin = self.failure_timeout / 10;
        if now >= self.deadline {
            if self.suspended_for.is_zero() {
                tracing::warn!("the daemon stalled beyond its lease; processes with mappings were suspended");
            }
            self.suspended_for += now.since(self.last_beat).min(margin);
        }
        self.last_beat = now;
        if now < self.deadline || now < lease_until || self.suspended_for > self.failure_timeout * 5 {
            self.deadline = lease_until.max(now + margin);
            self.suspended_for = Duration::ZERO;
        }
        self.deadline
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::*;

    fn is_suspended(heartbeat: &mut Heartbeat, now_ms: u64, lease_ms: u64) -> bool {
        let now = Nanos::from_millis(now_ms);
        heartbeat.beat(now, Nanos::from_millis(lease_ms)) <= now
    }

    #[test]
    fn guard_gets_a_deadline_even_if_the_thread_sends_none() {
        let (daemon, guard) = UnixDatagram::pair().unwrap();
        let caller = thread::current().id();
        let lease_until = move || (thread::current().id() == caller).then_some(Nanos::ZERO);
        start_heartbeat(daemon.into(), Duration::from_secs(1), lease_until).unwrap();
        assert!(matches!(packets::receive(guard.as_fd(), &mut [0; 8], false), Ok((8, _))));
    }

    #[test]
    fn running_daemon_suspends_nothing_when_its_lease_expires() {
        let mut heartbeat = Heartbeat::new(Duration::from_secs(1));
        assert!(!(0..9_000).step_by(25).any(|now| is_suspended(&mut heartbeat, now, 800)));
    }

    #[test]
    fn suspension_lasts_until_a_new_lease_or_five_timeouts_of_running() {
        let mut heartbeat = Heartbeat::new(Duration::from_secs(1));
        assert!(!is_suspended(&mut heartbeat, 0, 800));
        assert!(is_suspended(&mut heartbeat, 10_000, 800));
        assert!(is_suspended(&mut heartbeat, 20_000, 800), "a second stop does not count as running");
        assert!(!is_suspended(&mut heartbeat, 20_025, 20_800));
        let lifted = (30_000..40_000).step_by(100).find(|now| !is_suspended(&mut heartbeat, *now, 0));
        assert_eq!(lifted, Some(35_000));
    }
}
