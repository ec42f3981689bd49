//! End-to-end tests of `scifs node`: cluster membership and startup errors.

mod bad_input;
mod cluster;
