//! Tests of TCP-specific behavior on real sockets: the handshake, framing and system calls.
//! `tests/src/conformance` covers the contract common to all backends.

mod basics;
mod hostile;
mod lanes;
mod node;
mod poll_hook;
