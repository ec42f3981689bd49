//! Limits of the gateway.

use std::time::Duration;

/// The unused tickets and the connections of a node together. Each connection has a thread.
pub(super) const SEATS_MAX: usize = 2048;

/// How many of them one user of one member may have.
pub(super) const SEATS_PER_USER_MAX: usize = 1024;

/// How long an unused ticket is valid.
pub(super) const TICKET_LIFETIME: Duration = Duration::from_secs(60);

/// How long a node waits for the ticket of another member.
pub(super) const TICKET_TIMEOUT: Duration = Duration::from_secs(10);

/// The threads that issue tickets to other members, and the requests that may wait for them.
pub(super) const TICKET_THREADS_MAX: usize = 4;
pub(super) const TICKET_REQUESTS_MAX: usize = 1024;

/// How long each address of a member is tried, if its name has several.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection starts no further request while the pager works on this many, or on this much data. They span
/// two extents, so that the lookups of their homes overlap.
pub(super) const PENDING_REQUESTS_MAX: usize = 16;
pub(super) const PENDING_BYTES_MAX: u64 = 4 << 20;

/// A connection ends if the machine of its process ignores this many probes. The first one is sent after an
/// interval of silence.
pub(super) const KEEPALIVE_PROBES: u32 = 6;
pub(super) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
