//! End-to-end tests with real daemons and mounts, in one binary so that the crate is linked only once.

mod cli;
mod fuse_kernel;
mod mount;
mod node;
mod vm;
