//! Lets a simulator keep procedures suspended. It polls them itself, so nothing needs to wake them.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

pub(crate) type Procedure = Pin<Box<dyn Future<Output = ()>>>;

/// Suspends the caller until a condition holds.
pub(crate) async fn until(mut condition: impl FnMut() -> bool) {
    poll_fn(|_| if condition() { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// Suspends the caller once.
pub(crate) async fn pass() {
    let mut has_passed = false;
    until(|| std::mem::replace(&mut has_passed, true)).await;
}
