//! Timestamps. State machines take the current time as an argument, so tests can run them in virtual time.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::simulation;

/// Nanoseconds since an arbitrary origin. Monotonic on one node, but not comparable between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Nanos(pub u64);

impl Nanos {
    pub const ZERO: Self = Self(0);
    pub const MAX: Self = Self(u64::MAX);

    pub const fn from_millis(ms: u64) -> Self {
        Self(ms.saturating_mul(1_000_000))
    }

    /// Returns the time elapsed since `earlier`, saturating at zero.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Returns the time since a reading of [`Self::monotonic`].
    pub fn elapsed(self) -> Duration {
        Self::monotonic().since(self)
    }

    /// Reads `CLOCK_BOOTTIME`, which advances during suspend, so that a suspended node's leases expire.
    /// A [simulation](crate::simulation) supplies its own clock.
    pub fn monotonic() -> Self {
        if let Some(now) = simulation::with_scheduler(|scheduler| scheduler.now()) {
            return now;
        }
        let t = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        Self((t.tv_sec as u64).saturating_mul(1_000_000_000).saturating_add(t.tv_nsec as u64))
            + crate::failpoint::skipped_time()
    }
}

impl Add<Duration> for Nanos {
    type Output = Self;
    fn add(self, d: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Nanos {
    type Output = Self;
    fn sub(self, d: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl fmt::Display for Nanos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}s", self.0 / 1_000_000_000, self.0 % 1_000_000_000 / 1000)
    }
}
