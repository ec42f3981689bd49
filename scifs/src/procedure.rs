//! Support for the engines that are written as procedures: replication and departure.
//!
//! These protocols are long sequences of requests, with loops and early exits. They are written as `async`
//! functions, from which the compiler generates the state machines. Such an engine has no threads, clocks or
//! I/O. Each of its effects is a method of a `Host` trait, and the method's result is the next input.
//!
//! No runtime is involved. The daemon's hosts block the calling thread until they have the result. A
//! simulator's host suspends the procedure instead, and so decides how all procedures interleave.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

/// Runs a procedure until it ends or its host suspends it.
pub fn poll_once<T>(procedure: impl Future<Output = T>) -> Poll<T> {
    pin!(procedure).poll(&mut Context::from_waker(Waker::noop()))
}

/// Runs a procedure to its end, on a host that blocks.
pub(crate) fn run_blocking<T>(procedure: impl Future<Output = T>) -> T {
    match poll_once(procedure) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("a host that blocks never suspends a procedure"),
    }
}

/// Tests whether a host enables a variant of the calling engine's `Mutation` enum. Always `false` without the
/// `mutations` feature.
macro_rules! mutant {
    ($host:expr, $name:ident) => {{
        let _host = &$host;
        #[cfg(feature = "mutations")]
        let is_mutant = _host.mutation() == Some(super::Mutation::$name);
        #[cfg(not(feature = "mutations"))]
        let is_mutant = false;
        is_mutant
    }};
}
pub(crate) use mutant;
