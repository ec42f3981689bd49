//! End-to-end tests of the `scifs` command, using real processes and mounts.

mod bad_input;
mod barriers;
mod check;
mod checkpoint;
mod containers;
mod dev;
mod exec;
mod files;
mod heap;
mod hot;
mod java;
mod lazy;
mod leaving;
mod libscifs;
mod manual;
mod mounting;
mod nbd;
pub(crate) mod programs;
mod pthreads;
mod recover;
mod restart;
mod security;
mod segment;
mod services;
pub(crate) mod support;
mod syscalls;
mod unprivileged;
