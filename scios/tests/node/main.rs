//! Tests of complete nodes over loopback TCP.

mod membership_hooks;
mod rejoin;
