//! Fixtures for fault-injection tests: local daemons and client processes that can be stopped or killed.
//! Every wait has a timeout.

pub mod cluster;
pub mod toucher;
