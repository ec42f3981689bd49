//! Invariant violations specific to the lock protocol.

use scifs::sync::locks::{Owner, Range, WaiterId};
use thiserror::Error;

#[derive(Debug, Error)]
pub(super) enum Violation {
    #[error("{0:?} and {1:?} both hold {3:?} of file {2}")]
    Exclusion(Owner, Owner, u64, Range),
    #[error("{1:?} overtook the earlier waiter {0:?} on file {2}")]
    Overtaken(Owner, Owner, u64),
    #[error("{0:?} got EDEADLK without a deadlock")]
    FalseDeadlock(WaiterId),
    #[error("{0:?} got EDEADLK after the deadlock had been resolved")]
    StaleDeadlock(WaiterId),
    #[error("{0:?} succeeded while its node had no lease")]
    NoLease(WaiterId),
}
