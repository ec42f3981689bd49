//! The time limits of operations that may have to wait for a silent member. None of them ends before that member
//! has been removed, so an outage that the cluster tolerates causes no errors.

use std::time::Duration;

use super::limits::{MEMBER_WAIT_MIN, STALL_TIMEOUT_DIVISOR};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    failure_timeout: Duration,
}

impl Patience {
    pub(super) fn new(isolation_timeout: Duration) -> Self {
        Self { failure_timeout: isolation_timeout / STALL_TIMEOUT_DIVISOR }
    }

    /// Returns how long to wait for members that are slow or silent.
    pub(crate) fn for_members(self) -> Duration {
        MEMBER_WAIT_MIN.max(3 * self.failure_timeout)
    }

    /// Returns how long to wait for an operation of the pager. It exceeds all of the pager's own limits.
    pub(crate) fn for_operations(self) -> Duration {
        2 * self.for_members()
    }
}
