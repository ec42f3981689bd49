//! Tests that run several pagers in one process, connected over TCP. Each has a simulated page cache, so the
//! tests can mix reads and writes with loads and stores through mappings.

mod basics;
mod cluster;
mod handover;
mod kernel;
mod lazy;
mod membership;
mod memory;
mod nic;
mod oracle;
mod processes;
mod transfers;
