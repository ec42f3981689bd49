//! The size limits and timeouts of a cut.

use std::time::Duration;

/// How long the members may stay frozen in each attempt. Only a busy or deadlocked cluster needs a second
/// one.
pub(super) const FREEZE_TIMEOUTS: [Duration; 4] =
    [Duration::from_millis(200), Duration::from_millis(800), Duration::from_secs(3), FREEZE_TIMEOUT_MAX];
pub(super) const FREEZE_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// The protection rounds before a freeze end when no member had more writable pages than the target.
pub(super) const PROTECT_ROUNDS_MAX: usize = 8;
pub(super) const PROTECT_PAGES_TARGET: u64 = 256;

/// How long the coordinator waits for an earlier cut to end, and the members for each other to settle.
pub(super) const BEGIN_TIMEOUT: Duration = Duration::from_secs(2);
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(5);

/// The time limit for one step. Protecting the pages of a large member is the slowest.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(50);
pub(super) const END_TIMEOUT: Duration = Duration::from_secs(1);

/// A member ends a cut after this time without a request. The coordinator sends one in each interval.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(70);
pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(10);

/// The threads that perform a member's steps, and the steps that may wait for them.
pub(super) const THREADS: usize = 4;
pub(super) const QUEUED_STEPS_MAX: usize = 64;

/// Extents in one message, which takes at most 260 bytes for each.
pub(super) const EXTENTS_MAX: usize = 2048;

/// The size and number of concurrent reads. Together they fill half of a send queue, which page faults share.
pub(super) const READ_PAGES_MAX: u8 = 128;
pub(super) const READS_IN_FLIGHT: usize = 4;

/// The earlier cuts that a coordinator can use as a base.
pub(super) const BASES_MAX: usize = 4;
